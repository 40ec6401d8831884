# Uses the release that tests/release/build has published, as a user would.

source "$(dirname "${BASH_SOURCE[0]}")/registry.bash"

VERSION=$(sed -n 's/^version: //p' "$REPO/chart/Chart.yaml")
IMAGE=$REGISTRY/ovn-chassis:$VERSION

# Starts the registry, and installs the CLI as documented.
serve_release() {
  write_registry_config 0.0.0.0
  in_background registry docker-registry serve "$RELEASE/registry.yaml"
  eventually 30 'the registry responds' as_user "skopeo list-tags docker://${IMAGE%:*}"
  cp "$RELEASE/cosign.pub" "$OUTPUT/"
  run_block docs/install.md sh 'cosign verify'
}

# as_user SCRIPT: runs it in the directory with the release's files, without our scripts in PATH.
as_user() {
  local home=$BATS_FILE_TMPDIR/home
  (cd "$OUTPUT" && HOME=$home KUBECONFIG=$LAB/pki/admin.kubeconfig COSIGN_INSECURE_IGNORE_TLOG=true \
    PATH=$home/.local/bin:$LAB_TOOLS-release/bin:$LAB_BIN:/usr/sbin:/usr/bin:/sbin:/bin \
    ip netns exec "$LAB_NETNS" bash -eo pipefail -c "$1")
}

# run_block PAGE LANGUAGE TEXT [SED_SCRIPT]: runs the block of a page that contains TEXT.
run_block() {
  local block
  block=$(read_code_block "$1" "$2" "$3")
  as_user "$(sed -e "s|registry.example|$REGISTRY|g" -e "${4-}" <<<"$block")"
}
