# shellcheck shell=bash
# What the ways have in common. $DAEMONSETS is the way's: its two DaemonSets begin with it, and their pods carry it.
pods() { k get pods -l "app.kubernetes.io/instance=$DAEMONSETS" "$@"; }
pods_of() { pods -o json | jq -r --arg component "$1" '.items[].metadata | select(.labels["app.kubernetes.io/component"] == $component).name'; }
no_pods() { ! pods "$@" --no-headers 2>/dev/null | grep .; }
# Those that nobody told to end.
staying_pods() { pods -o json | jq -r '.items[].metadata | select(.deletionTimestamp == null).name' | sort; }

# A roll, the way a person does it with any DaemonSet: over when every old pod is gone, every node works again and the gateways are what they were.
rolled() { # OLD COMPONENT…
  local old=$1 component
  shift
  for component in "$@"; do pods_of "$component"; done | sort >"$LAB/roll/pods"
  [ -z "$(comm -12 "$LAB/roll/pods" <(sort <<<"$old"))" ] || { pods -o wide; return 1; }
}
roll() { # COMPONENT…
  local component old
  old=$(for component in "$@"; do pods_of "$component"; done)
  [ -n "$old" ] || fail "there are no pods of $*"
  for component in "$@"; do k rollout restart "ds/$DAEMONSETS-$component" >/dev/null; done
  for component in "$@"; do k rollout status "ds/$DAEMONSETS-$component" --timeout=900s >/dev/null || fail "the roll of $component did not finish"; done
  eventually 120 'every old pod is gone' rolled "$old" "$@"
  works_again
}
works_again() {
  eventually 300 'every node works again' healthy
  # shellcheck disable=SC2086 # a list
  eventually 180 "the gateways are $GATEWAYS again" gateways_stand $GATEWAYS
}
# An image is rolled out that does not work, and put back: at how many nodes the roll stood then, and what was said of it.
roll_out_for() { # SECONDS IMAGE
  change_image "$2"
  sleep "$1"
  note stopped_at_nodes "$(pods -o json | jq --arg image "$2" '[.items[] | select(any(.spec.containers[]; .image == $image))] | group_by(.metadata.labels["app.kubernetes.io/component"]) | map(map(.spec.nodeName) | unique | length) | max // 0')"
  note condition "$(image_trouble | jq -Rs 'rtrimstr("\n")')"
}
