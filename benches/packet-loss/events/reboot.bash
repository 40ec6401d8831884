# Reboots node-b while the other nodes have traffic. It must recover with the same system-id.

export TRAFFIC='east-west:vm1>vm3 north-south:vm3>outside'

reboot_and_recover() {
  local id
  id=$(system_id node-b)
  reboot_node node-b
  wait_for_recovery
  eventually 120 "vm1 reaches vm2" can_reach vm1 vm2
  output_is "$id" system_id node-b || fail "the system-id of node-b changed"
}

measure reboot_and_recover
