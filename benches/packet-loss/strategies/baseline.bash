# shellcheck shell=bash
# The daemons in DaemonSets of their own, as they are before anybody knows of the product. What differs is the hooks: `guide` and `plain`.
DAEMONSETS=baseline

install_way() {
  kubectl label --overwrite nodes --all openstack.c5c3.io/chassis=true >/dev/null
  sed "s|image: IMAGE|image: $LAB_IMAGE|" "$ROLL/baseline-daemonsets.yaml" | kubectl create --dry-run=client -o json -f - | jq -c "$HOOKS" | k apply -f - >/dev/null
  eventually 480 'three nodes are ready' healthy
}
remove_way() {
  k delete ds/baseline-ovn-controller ds/baseline-ovs --timeout=120s >/dev/null
  eventually 120 'the pods are gone' no_pods
}
healthy() {
  local component have
  for component in ovs ovn-controller; do
    have=$(k get "ds/baseline-$component" -o jsonpath='{.status.numberReady} {.status.updatedNumberScheduled} {.status.currentNumberScheduled}')
    [ "$have" = '3 3 3' ] || { pods -o wide; return 1; }
  done
}
# By hand, in the guide's order: the flag goes, and when the Southbound shows that, the rows go.
OPTIONS=ovn-cms-options
announce() { guest-exec -n "$1" "ovs-vsctl --timeout=20 set open . external_ids:$OPTIONS=enable-chassis-as-gw"; }
withdraw() { guest-exec -n "$1" "ovs-vsctl --timeout=20 remove open . external_ids $OPTIONS"; }
gateway_off() { # NODE
  withdraw "$1"
  eventually 60 "$1 announces itself no more" is_silent "$1"
  nbctl lrp-del-gateway-chassis "$PORT" "$(system_id "$1")"
  eventually 60 'another gateway has the port' bound_elsewhere "$1"
}
# What the guide's operator makes of a node that leaves before it was evacuated: its pods end, then its registration goes. The rows in the
# Northbound stay.
left() { # NODE ID
  eventually 400 "the daemons of $1 are gone" no_daemons "$1"
  sbctl --if-exists chassis-del "$2"
}
no_daemons() { no_pods --field-selector "spec.nodeName=$1" && ! process_of "$1" ovn-controller | grep .; }
rest() { kubectl cordon "$1" >/dev/null; }
wake() { kubectl uncordon "$1" >/dev/null; }
change_image() {
  k set image ds/baseline-ovs "ovsdb-server=$1" "ovs-vswitchd=$1" >/dev/null
  k set image ds/baseline-ovn-controller "ovn-controller=$1" >/dev/null
}
image_trouble() { pods --no-headers | awk '$3 != "Running" || $2 + 0 != substr($2, index($2, "/") + 1) {print $1, $2, $3}'; }
