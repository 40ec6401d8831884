# The registry and the files of the release under test.

# shellcheck source=../lab/settings.bash
source "$(dirname "${BASH_SOURCE[0]}")/../lab/settings.bash"

RELEASE=$LAB/release
export REGISTRY=$LAB_REGISTRY/team
export PROJECT_URL=https://git.example/team/ovn-chassis
export OUTPUT=$RELEASE/dist
# Go programs trust these certificates in addition to those of the system.
export SSL_CERT_DIR=$RELEASE/certificates

# write_registry_config LISTEN_ADDRESS
write_registry_config() {
  cat >"$RELEASE/registry.yaml" <<YAML
version: 0.1
storage: {filesystem: {rootdirectory: $RELEASE/storage}}
http:
  addr: $1:${LAB_REGISTRY#*:}
  tls: {certificate: $SSL_CERT_DIR/registry.crt, key: $RELEASE/registry.key}
YAML
}
