# Deletes the pods of the active gateway, with 100 idle connections through SNAT. The report lists
# those that work while the gateway is away, and after its return.

export TRAFFIC='north-south:vm3>outside'

delete_with_connections() {
  start_connections
  output_is download=100/100 connections open download=100
  stop_pods node-a
  eventually 120 'node-b hosts the ports' hosts_all_ports node-b
  record survived_park "\"$(connections check 20)\""
  wait_for_new_pods node-a
  record survived_return "\"$(connections check 20)\""
  stop_connections
}

flush_standby
measure delete_with_connections
