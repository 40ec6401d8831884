# shellcheck shell=bash
# An image whose ovs-vswitchd ends as soon as it has taken over is rolled out, and put back after $BAD_DAEMON_S seconds. Kubernetes chooses
# the node that gets it first, so which traffic is that node's is known only then.
TRAFFIC='from-its-node:vm1>vm2 to-its-node:vm3>vm1 others:vm2>vm3 north-south:vm3>outside'
BAD=${LAB_IMAGE%:*}:bad-daemon
guest-exec "ctr -a /tmp/nodes/node-a/containerd.sock -n k8s.io images ls -q" | grep -q "$BAD" ||
  fail "the nodes do not have $BAD: start the lab by make roll"
# Nodes whose ovs pods are all of the bad image.
taken_over() {
  pods -o json | jq -r --arg bad "$BAD" '[.items[] | select(.metadata.labels["app.kubernetes.io/component"] == "ovs") |
    {node: .spec.nodeName, bad: any(.spec.containers[]; .image == $bad)}] | group_by(.node)[] | select(all(.bad))[0].node'
}
bad_daemon() {
  local node nodes
  roll_out_for "${BAD_DAEMON_S:-120}" "$BAD"
  nodes=$(taken_over)
  note taken_over "$(jq -Rn '[inputs | select(. != "")]' <<<"$nodes")"
  # The traffic was named as if it were node-a: one turn for each node that it is further on.
  for node in $LAB_NODES; do
    [ -n "$nodes" ] && [ "$node" != "${nodes%%$'\n'*}" ] || break
    guest-exec 'cd /tmp/roll && mv from-its-node spare && mv others from-its-node && mv to-its-node others && mv spare to-its-node'
  done
  change_image "$LAB_IMAGE"
  works_again
}
measure bad_daemon
