# Removes both labels from the active gateway at once.

remove_both_labels() { kubectl label node "$1" "$CHASSIS_LABEL-" "$GATEWAY_LABEL-"; }

measure_leave remove_both_labels
