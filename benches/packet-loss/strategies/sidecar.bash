# The example in manifests/sidecar. EXAMPLE_FILTER is a sed script for its manifests.

source "$REPO/benches/packet-loss/strategies/ovn-chassis.bash"

EXAMPLE=sidecar
EXAMPLE_FILTER=''

get_pods() { k get pods -l app=chassis "$@"; }

# The certificates of the lab's databases do not contain their IP addresses.
install_controller() { install-chart --set ovsdbVerify=chain; }

# adapt_manifests FILE...: prints them with the lab's image, databases and upstream router.
adapt_manifests() {
  local file
  for file in "$@"; do
    echo ---
    sed -E -e "s|registry.example/ovn-chassis:[0-9.]+|$LAB_IMAGE|" \
      -e "s/(ssl|tcp):[a-z0-9.-]+:6641/$(lab_remotes 6641)/" \
      -e "s/(ssl|tcp):[a-z0-9.-]+:6642/$(lab_remotes 6642)/" \
      -e "s/# (.*probe: \{address:) [0-9.]+/\1 $UPSTREAM_ROUTER/" -e "$EXAMPLE_FILTER" "$file"
  done
}

print_example() { adapt_manifests "$REPO/manifests/$EXAMPLE"/*.yaml; }

install_daemons() {
  install_controller
  kubectl label --overwrite nodes --all "$CHASSIS_LABEL=true"
  print_example | kubectl apply -f -
}

uninstall_daemons() { print_example | kubectl delete --timeout=120s -f -; }

# This includes minReadySeconds. The next rollout would replace all younger pods at once.
wait_for_example() {
  k rollout status daemonset/chassis --timeout=900s
  wait_for_recovery
}

restart_example() {
  wait_for_example
  k rollout restart daemonset/chassis
  wait_for_example
}
