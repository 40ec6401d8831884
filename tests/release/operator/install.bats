#!/usr/bin/env bats
# Installs the release with the operator on a single node.
#
# lab: LAB_NODES=node-a

source "$BATS_TEST_DIRNAME/../../e2e/helpers.bash"
source "$BATS_TEST_DIRNAME/../helpers.bash"

setup_file() { serve_release; }

@test "the documented commands install the release with the operator" {
  create-central

  run_block docs/install.md sh 'helm upgrade --install'
  run_block docs/operator/README.md sh 'helm upgrade --install'
  # The guide asks for an uplink. The file is restored, because the release has its checksum.
  defer cp "$REPO/manifests/sample/ovnchassis.yaml" "$OUTPUT/"
  sed -i 's/# interface: eth1/interface: eth1/' "$OUTPUT/ovnchassis.yaml"
  run_block docs/operator/README.md sh 'kubectl apply'

  # The field follows the pods' probes, which can succeed a minute after the OVNChassis is Ready.
  eventually 120 'the node runs the published image' \
    output_is "$IMAGE" chassis_field '{.status.installedImage}'
  as_user 'ovn-chassis status'
}

@test "install.yaml has no operator" {
  helm uninstall ovn-chassis -n ovn-chassis-system --wait

  as_user 'kubectl apply --server-side --force-conflicts -f install.yaml'

  eventually 180 'the controller runs without the operator' \
    output_matches '^False OperatorDisabled' chassis_condition SpecAccepted
}
