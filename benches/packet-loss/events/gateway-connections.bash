# Parks the active gateway and unparks it again, with 1,000 idle connections through SNAT. The report
# lists those on which the remote end still reaches the workload after each move.

export TRAFFIC='north-south:vm3>outside'

park_with_connections() {
  start_connections
  output_is download=1000/1000 connections open download=1000
  park node-a
  record survived_park "\"$(connections check 60)\""
  unpark node-a
  record survived_return "\"$(connections check 60)\""
  stop_connections
}

# Entries from an earlier run must not save a connection of the baseline. A transfer has to cope with
# them, as it does in production.
if [ "$STRATEGY" = no-transfer ]; then
  flush_standby
fi
measure park_with_connections
