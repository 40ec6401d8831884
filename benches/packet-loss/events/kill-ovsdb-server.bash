# Kills ovsdb-server on node-a.

measure_kill node-a ovsdb-server
