# `kubectl rollout restart` of the sidecar example, with 100 idle connections through SNAT.

export TRAFFIC='north-south:vm3>outside east-west:vm1>vm2'

restart_with_connections() {
  start_connections
  output_is download=100/100 connections open download=100
  restart_example
  record survived_return "\"$(connections check 20)\""
  stop_connections
}

use_static_arp
flush_standby
measure restart_with_connections
