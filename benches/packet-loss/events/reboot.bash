# shellcheck shell=bash
# node-b is switched off and on while two others talk to each other: it works again by itself, under the same system-id.
TRAFFIC='east-west:vm1>vm3 north-south:vm3>outside'
reboot() {
  local id
  id=$(system_id node-b)
  reboot_node node-b
  works_again
  eventually 120 'vm1 reaches vm2 again' reaches vm1 vm2
  [ "$(system_id node-b)" = "$id" ] || fail "node-b was $id and is $(system_id node-b)"
}
measure reboot
