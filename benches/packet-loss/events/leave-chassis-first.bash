# Removes the labels from the active gateway in the wrong order.

remove_chassis_label_first() {
  kubectl label node "$1" "$CHASSIS_LABEL-"
  sleep 3
  kubectl label node "$1" "$GATEWAY_LABEL-"
}

measure_leave remove_chassis_label_first
