# shellcheck shell=bash
# The product goes back to an earlier version and forward again: the controller's image changes, and the nodes follow by a roll. Each node
# keeps its registration.
[ "$way" = ours ] || return 0 # the others have no program of ours
older=${LAB_IMAGE%:*}:older
runs_image() { pods -o json | jq -e --arg image "$1" '[.items[].spec.containers[].image] | length >= 9 and all(. == $image)'; }
becomes() { # IMAGE
  product_image "$1"
  eventually 900 "every node runs $1" runs_image "$1"
  works_again
}
there_and_back() {
  local before after
  before=$(sbctl --bare --columns=_uuid,name list Chassis | sort)
  becomes "$older"
  becomes "$LAB_IMAGE"
  after=$(sbctl --bare --columns=_uuid,name list Chassis | sort)
  [ "$before" = "$after" ] || fail "the registrations were $before and are $after"
}
measure there_and_back
