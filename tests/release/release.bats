#!/usr/bin/env bats
# Checks what tests/release/build has published, and installs it on a single node, which pulls the
# image from the registry.
#
# lab: LAB_NODES=node-a

source "$BATS_TEST_DIRNAME/../e2e/sidecar.bash"
source "$BATS_TEST_DIRNAME/helpers.bash"

setup_file() { serve_release; }

@test "the signature of the checksums verifies no other file" {
  run as_user "cosign verify-blob --key cosign.pub --bundle SHA256SUMS.sigstore.json install.yaml"
  assert_matches 'another file does not verify' '^1 .*(signature|verif)' "$status ${lines[-1]}"
}

@test "the CLI and the image name their commit" {
  commit=$(git -C "$REPO" rev-parse HEAD)

  assert_output_matches 'the CLI' "^ovn-chassis $VERSION \(commit $commit" \
    as_user 'ovn-chassis --version'
  assert_output_matches 'the labels' "^$VERSION $commit" as_user "skopeo inspect docker://$IMAGE |
    jq -r '.Labels | .\"org.opencontainers.image.version\" + \" \" + .\"org.opencontainers.image.revision\"'"
}

@test "the SBOM lists Debian packages and crates, and the archive has their notices" {
  for package in ovn-host openvswitch-switch tokio; do
    jq -e --arg name $package 'any(.packages[]; .name == $name)' "$OUTPUT"/*-linux-amd64.spdx.json
  done
  # Debian changes it without notice. The docs and the changelog name it.
  assert_output_matches 'the version of Open vSwitch' '^4\.0\.' jq -r \
    '.packages[] | select(.name == "openvswitch-switch").versionInfo' "$OUTPUT"/*-linux-amd64.spdx.json

  assert_output_matches 'the notices' 'licenses/NOTICES-crates.txt' \
    tar -tzf "$OUTPUT/ovn-chassis-$VERSION-linux-amd64.tar.gz"
}

@test "the commands of the README install the release" {
  mkdir -p "$OUTPUT/manifests/sidecar"
  LAB_IMAGE=$IMAGE EXAMPLE_FILTER=/probe:/d print_example >"$OUTPUT/manifests/sidecar/edited.yaml"
  cp "$LAB/ovn-pki/client.crt" "$OUTPUT/tls.crt"
  cp "$LAB/ovn-pki/client.key" "$OUTPUT/tls.key"
  cp "$LAB/ovn-pki/node-client.crt" "$OUTPUT/node.crt"
  cp "$LAB/ovn-pki/node-client.key" "$OUTPUT/node.key"
  cp "$LAB/ovn-pki/ca.crt" "$OUTPUT/"

  # The README names this option for certificates like those of the lab's databases.
  run_block README.md bash 'helm upgrade --install' 's/--create-namespace/& --set ovsdbVerify=chain/'

  eventually 360 'the node is ready' nodes_ready 1
  as_user 'ovn-chassis status'
  assert_output 'the node runs the published image' "$IMAGE" pod_field node-a '.spec.containers[0].image'
  for text in '^==== tokio ' 'Apache License' 'LESSER GENERAL PUBLIC' 'Name: Open Virtual Network'; do
    assert_output_matches 'the image has its license notices' "$text" k exec daemonset/chassis \
      -c ovn-controller -- sh -c 'cat /usr/local/share/doc/ovn-chassis/* /usr/share/doc/ovn-host/copyright'
  done
}

@test "the CLI works with the resolvers and the proxy settings of a workstation" {
  echo 'hosts: myhostname' >"$BATS_TEST_TMPDIR/nsswitch.conf"
  sed "s|//$LAB_HOST|//localhost|" "$LAB/pki/admin.kubeconfig" >"$BATS_TEST_TMPDIR/kubeconfig"
  as_user "unshare -m sh -ec 'mount --bind $BATS_TEST_TMPDIR/nsswitch.conf /etc/nsswitch.conf
    ovn-chassis status --kubeconfig $BATS_TEST_TMPDIR/kubeconfig'"

  as_user "HTTPS_PROXY=http://127.0.0.1:1 NO_PROXY=$LAB_HOST/24 ovn-chassis status"
  run as_user 'HTTPS_PROXY=http://127.0.0.1:1 NO_PROXY=example.org ovn-chassis status'
  assert_matches 'the proxy is used' '^1 .*cannot reach the API server' "$status ${lines[-1]}"
}

@test "the guide drains the only node" {
  eventually 60 'node-a is a gateway' output_is true node_status node-a gateway
  id=$(system_id node-a)
  nbctl lr-add lr0 -- lrp-add lr0 lrp0 00:00:00:00:ff:01 192.0.2.1/24 \
    -- lrp-set-gateway-chassis lrp0 "$id" 1

  drain_by_guide node-a

  assert_output 'no node is left' ' 0' chassis_field '{.status.nodes} {.status.desiredNumberScheduled}'
  assert_output 'no row is left' 0 count_rows "$id"
  eventually 10 'maintenance is idle' \
    output_matches '^True MaintenanceIdle' chassis_condition MaintenanceReady
}

@test "install.yaml installs the release without Helm" {
  helm uninstall ovn-chassis -n ovn-chassis-system --wait

  # Helm has kept the CRDs and the policies, so this is the guide's case of an earlier installation.
  as_user 'kubectl apply --server-side --force-conflicts -f install.yaml'

  patch_chassis '{"drain": {"transferConnections": false}}'
  eventually 180 'the new controller sees a change' spec_is_observed
  assert_output 'the controller runs the published image' "$IMAGE" kubectl get deployment \
    -n ovn-chassis-system -o jsonpath='{.items[0].spec.template.spec.containers[0].image}'
}

@test "everything is removed as documented" {
  run_block docs/install.md bash 'kubectl delete -f install.yaml'

  assert_output 'no CRD, policy, role or namespace is left' '' as_user \
    'kubectl get crd,validatingadmissionpolicy,clusterrole,namespace -o name | sed -n /chassis/p'
  run as_user 'ovn-chassis status'
  assert_matches 'the CLI says so' '^1 .*not installed' "$status ${lines[-1]}"
}

@test "pinning resolves tags, and changes nothing if one is missing" {
  cd "$BATS_TEST_TMPDIR"
  git init -q actions/checkout
  git=(git -C actions/checkout -c user.name=test -c user.email=test@example.org)
  "${git[@]}" commit -q --allow-empty -m first
  "${git[@]}" tag -a -m v4 v4
  export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=url.$PWD/.insteadOf GIT_CONFIG_VALUE_0=https://github.com/
  mkdir -p .github/workflows
  echo "ARG BASE=$IMAGE" >Dockerfile
  echo '      - uses: actions/checkout@v5' >.github/workflows/ci.yaml

  run as_user "$REPO/release/pin $PWD"
  assert_matches 'the missing tag is named' '^1 .*no tag v5' "$status ${lines[-1]}"
  assert_output 'nothing is pinned' "ARG BASE=$IMAGE" cat Dockerfile

  sed -i s/v5/v4/ .github/workflows/ci.yaml
  digest=$(as_user "skopeo inspect --format '{{.Digest}}' docker://$IMAGE")
  for _ in 1 2; do
    as_user "$REPO/release/pin $PWD"
    assert_output 'the image is pinned' "ARG BASE=$IMAGE@$digest" cat Dockerfile
    assert_output 'the action is pinned to its commit' \
      "      - uses: actions/checkout@$("${git[@]}" rev-parse HEAD) # v4" cat .github/workflows/ci.yaml
  done
}
