# Cordons, reboots and uncordons the active gateway.

export TRAFFIC='north-south:vm3>outside east-west:vm2>vm3'

cordon_and_reboot() {
  cordon node-a
  reboot_node node-a
  uncordon node-a
  wait_for_recovery
}

measure cordon_and_reboot
