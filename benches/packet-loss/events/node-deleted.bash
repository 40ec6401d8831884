# Deletes the Node object of the active gateway.

delete_node() {
  # `rejoin` recreates the Node from this file.
  kubectl get node "$1" -o json | jq '{apiVersion, kind, metadata: (.metadata | {name, labels}),
    spec: (.spec | del(.podCIDR, .podCIDRs))}' >"$LAB/bench/node.json"
  kubectl delete node "$1" --wait=false
}

measure_leave delete_node
