# One image for the controller, the agent and the three daemons of a chassis node.
#
# BUILDER is the stage or image that has the output of release/compile in /dist. By default the
# binary is built here. tests/lab/build-image passes an image with its own.
# buildah 1.28 mistakes the default for an image name and needs --build-arg BUILDER=build.
ARG BUILDER=build
ARG RUST=rust:1.95-trixie
ARG BASE=debian:trixie-slim
ARG OVS_BASE=debian:forky-slim

# This stage cross-compiles, so that rustc never runs in an emulator.
FROM --platform=$BUILDPLATFORM ${RUST} AS build
ARG TARGETARCH
ARG COMMIT
WORKDIR /src
COPY . .
RUN release/compile-for-image "$TARGETARCH" /dist

FROM ${BUILDER} AS binary

# Open vSwitch comes from the next Debian release, and nothing else does. The ovs-vswitchd 3.5.0 of
# trixie hangs if a router's gateway has a bandwidth limit, and can lose its meters in a crash.
FROM --platform=$TARGETPLATFORM ${OVS_BASE} AS ovs
WORKDIR /packages
RUN apt-get -q update && apt-get -q download openvswitch-common openvswitch-switch

FROM --platform=$TARGETPLATFORM ${BASE}
# Fails if the builder has chosen a base image of another architecture than the binary's.
ARG TARGETARCH
RUN [ "$(dpkg --print-architecture)" = "$TARGETARCH" ]
# Without this, buildah reuses the next layer for another OVS_BASE.
ARG OVS_BASE
# policy-rc.d keeps the packages from starting their services during installation.
RUN --mount=type=bind,from=ovs,source=/packages,target=/mnt \
    printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d && chmod 755 /usr/sbin/policy-rc.d \
 && apt-get -q update \
 && DEBIAN_FRONTEND=noninteractive apt-get -q install -y --no-install-recommends \
      /mnt/*.deb ovn-host iproute2 procps \
 && rm -rf /var/lib/apt/lists/* /usr/sbin/policy-rc.d \
      /etc/openvswitch/conf.db /etc/openvswitch/system-id.conf
# The same layout as `ovn-chassis install /opt/ovn-chassis` creates.
RUN mkdir -p /opt/ovn-chassis/hooks && ln -s /usr/local/bin/ovn-chassis /opt/ovn-chassis/ovn-chassis
COPY hooks/pre-stop /opt/ovn-chassis/hooks/pre-stop
# The binary and its license notices. Those of the Debian packages are in /usr/share/doc.
COPY --from=binary /dist/ /usr/local/
ARG VERSION
ARG COMMIT
ARG SOURCE
LABEL org.opencontainers.image.title=ovn-chassis \
      org.opencontainers.image.version=$VERSION \
      org.opencontainers.image.revision=$COMMIT \
      org.opencontainers.image.source=$SOURCE
ENTRYPOINT ["/usr/local/bin/ovn-chassis"]
