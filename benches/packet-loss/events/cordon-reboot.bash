# shellcheck shell=bash
# The active gateway's node is cordoned, switched off and on, and uncordoned.
TRAFFIC='north-south:vm3>outside east-west:vm2>vm3'
cordon_reboot() {
  rest node-a
  reboot_node node-a
  wake node-a
  works_again
}
measure cordon_reboot
