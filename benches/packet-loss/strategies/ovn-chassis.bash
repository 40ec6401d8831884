# shellcheck shell=bash
# The product: its DaemonSets, its labels, nothing by hand.
DAEMONSETS=$CHASSIS

healthy() {
  local have
  have=$(k get ovnchassis "$CHASSIS" -o jsonpath='{.status.numberReady} {.status.desiredNumberScheduled} {.status.conditions[?(@.type=="Ready")].status}')
  [ "$have" = '3 3 True' ] || { echo "ready: $have"; return 1; }
}
install_way() {
  kubectl label --overwrite nodes --all openstack.c5c3.io/chassis=true >/dev/null
  kubectl apply -k "$ROLL/../../manifests/sample" >/dev/null
  eventually 480 'three nodes are ready' healthy
}
remove_way() {
  k delete ovnchassis "$CHASSIS" --timeout=120s >/dev/null
  eventually 120 'the pods are gone' no_pods
}
announce() { kubectl label --overwrite node "$1" openstack.c5c3.io/gateway=true >/dev/null; }
withdraw() { kubectl label node "$1" openstack.c5c3.io/gateway- >/dev/null; }
job() { echo "job/$CHASSIS-$1-$(printf '%s' "$2" | sha256sum | cut -c1-8)"; }
# The label goes; over when the evacuation's Job says so. One process waits that was there before: each that starts beside the emulator takes
# from the nodes the moments that are measured.
gateway_off() { # NODE
  local jobs watcher
  exec {jobs}< <(exec timeout 300 kubectl -n "$NAMESPACE" get jobs --watch -o jsonpath='job/{.metadata.name} {.status.conditions[?(@.type=="Complete")].status}{"\n"}')
  watcher=$!
  withdraw "$1"
  grep -qx "$(job evacuate "$1") True" <&"$jobs" || fail "the evacuation of $1 did not finish"
  kill "$watcher" 2>/dev/null || true
  exec {jobs}<&-
}
left() { eventually 400 "$1 is deregistered" is_deregistered "$2"; } # NODE ID
is_deregistered() { ! sbctl --bare --columns=_uuid find Chassis "name=$1" | grep .; }
# How a person restarts a node: the cordon moves its gateway traffic away, and its end brings it back.
rest() { # NODE
  k patch ovnchassis "$CHASSIS" --type=merge -p '{"spec": {"drain": {"onCordon": "MoveGateways"}}}' >/dev/null
  kubectl cordon "$1" >/dev/null
  in_phase "$1" Parked
}
wake() { kubectl uncordon "$1" >/dev/null; in_phase "$1" Active; }
in_phase() { k wait "ocn/$1" --for=jsonpath='{.status.drain.phase}'="$2" --timeout=360s >/dev/null; }
change_image() { k patch ovnchassis "$CHASSIS" --type=merge -p '{"spec": {"image": {"repository": "'"${1%:*}"'", "tag": "'"${1##*:}"'"}}}' >/dev/null; }
product_image() {
  k patch ovnchassis "$CHASSIS" --type=merge -p '{"spec": {"image": null}}' >/dev/null
  kubectl -n ovn-chassis-system set image deployment/ovn-chassis-controller "*=$1" >/dev/null
  kubectl -n ovn-chassis-system rollout status deployment/ovn-chassis-controller --timeout=300s >/dev/null
}
image_trouble() { k get ovnchassis "$CHASSIS" -o jsonpath='{range .status.conditions[?(@.type=="MaintenanceReady")]}{.type} {.status} {.reason}: {.message}{"\n"}{end}'; }
