# An image with the properties of CobaltCore's: no ovn-chassis, no entrypoint, no Python, a default
# user other than root, and symbolic links under /usr/share.
ARG BASE
FROM ${BASE}
RUN printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d && chmod 755 /usr/sbin/policy-rc.d \
 && apt-get -q update \
 && DEBIAN_FRONTEND=noninteractive apt-get -q install -y --no-install-recommends \
      openvswitch-switch ovn-host iproute2 \
 && rm -rf /var/lib/apt/lists/* /usr/bin/python* /usr/lib/python* /etc/openvswitch/* \
 && mkdir -p /store/share \
 && for name in openvswitch ovn; do \
      mv /usr/share/$name /store/share/ && ln -s /store/share/$name /usr/share/$name || exit; \
    done
USER 42424:42424
