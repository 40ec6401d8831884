# The same as delete-pods, while the compute node cannot reach the Southbound database for three
# minutes.

export TRAFFIC='east-west:vm3>vm2 ping-only:vm3>outside'

delete_pods_in_outage() {
  trap 'set_southbound node-c accept' EXIT
  set_southbound node-c drop
  stop_pods node-c
  sleep 180
  set_southbound node-c accept
  wait_for_new_pods node-c
}

measure delete_pods_in_outage
