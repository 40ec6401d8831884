# One image for the controller, the agent and the three daemons of a chassis node.
#
# BUILDER is the stage or image that has the binary at /ovn-chassis. By default the binary is built
# here. A pipeline that has already built it can pass its own image, as tests/lab/build-image does.
# buildah 1.28 mistakes the default for an image name and needs --build-arg BUILDER=build.
#
# The binary is linked statically because an init container copies it into images of other
# distributions (spec.image).
ARG BUILDER=build
ARG BASE=debian:trixie-slim

FROM rust:1.95-trixie AS build
WORKDIR /src
COPY Cargo.toml Cargo.lock ./
COPY src src
# The binary embeds the hook script for `ovn-chassis install`.
COPY hooks hooks
# Cargo reads the manifests and targets of the whole workspace.
COPY benches benches
COPY tests tests
RUN target=$(rustc -vV | sed -n 's/^host: //p') \
 && RUSTFLAGS='-C target-feature=+crt-static' \
    cargo build --release --locked --target "$target" --bin ovn-chassis \
 && cp "target/$target/release/ovn-chassis" /ovn-chassis

FROM ${BUILDER} AS binary

FROM ${BASE}
# policy-rc.d keeps the packages from starting their services during installation.
RUN printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d && chmod 755 /usr/sbin/policy-rc.d \
 && apt-get -q update \
 && DEBIAN_FRONTEND=noninteractive apt-get -q install -y --no-install-recommends \
      openvswitch-switch ovn-host iproute2 procps \
 && rm -rf /var/lib/apt/lists/* /usr/sbin/policy-rc.d \
      /etc/openvswitch/conf.db /etc/openvswitch/system-id.conf
# The same layout as `ovn-chassis install /opt/ovn-chassis` creates.
RUN mkdir -p /opt/ovn-chassis/hooks && ln -s /usr/local/bin/ovn-chassis /opt/ovn-chassis/ovn-chassis
COPY hooks/pre-stop /opt/ovn-chassis/hooks/pre-stop
COPY --from=binary /ovn-chassis /usr/local/bin/ovn-chassis
ENTRYPOINT ["/usr/local/bin/ovn-chassis"]
