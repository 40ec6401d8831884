"""Runs ovn-chassis in sidecar mode beside a cloud: an API server, the controller and the agents.

There is no kubelet, so this module writes the status of the Nodes and Pods.
"""

import json
import os
import secrets

from cloud import CENTRAL_IP, NORTHBOUND, SOUTHBOUND
from hosts import wait_until

LONG_AGO = "2020-01-01T00:00:00Z"
READY = [{"type": "Ready", "status": "True", "lastTransitionTime": LONG_AGO}]


def install(cloud, binary, has_transfers=False):
    central = cloud.central
    start_api_server(central)
    central.run(f"kubectl apply --server-side -k {os.environ['REPO']}/manifests/crds")
    central.run("kubectl wait crd --all --for=condition=Established")
    # The policies expect the tokens of service accounts.
    central.run("kubectl delete validatingadmissionpolicybindings --all")
    central.run("kubectl create serviceaccount default")

    for host, address in cloud.node_ips.items():
        create_node(central, host.name, address, is_gateway=host in cloud.gateways)
        pod_uid = create_pod(central, host.name)
        host.start(
            "agent",
            f"{binary} agent --namespace=default --node-name={host.name}"
            f" --pod-uid={pod_uid} --run-dir={host.directory}/agent",
        )

    spec = {
        "central": {"northbound": NORTHBOUND, "southbound": SOUTHBOUND},
        "externalPods": {"selector": {"matchLabels": {"app": "chassis"}}},
        "nodeSelector": {"chassis": "true"},
        "gateway": {"nodeSelector": {"gateway": "true"}},
        # No kubelet would run a drain blocker, and the userspace datapath cannot transfer.
        "drain": {"onCordon": "Ignore", "transferConnections": has_transfers},
    }
    create(central, "ovn.openstack.c5c3.io/v1alpha1", "OVNChassis", {"name": "bench"}, spec)
    central.start("controller", f"{binary} controller --identity=bench --image=unused")
    central.run("kubectl wait ovnchassis bench --for=condition=Ready --timeout=10m")


def start_api_server(host):
    directory = host.directory
    key = directory / "service-accounts.key"
    token = secrets.token_hex()
    (directory / "tokens.csv").write_text(f"{token},bench,bench,system:masters\n")
    host.run(f"openssl genrsa -out {key}")

    host.start("etcd", f"etcd --data-dir={directory}/etcd --unsafe-no-fsync")
    host.start(
        "kube-apiserver",
        f"kube-apiserver --advertise-address={CENTRAL_IP} --etcd-servers=http://127.0.0.1:2379"
        f" --cert-dir={directory} --token-auth-file={directory}/tokens.csv"
        f" --service-account-issuer=bench --service-account-key-file={key}"
        f" --service-account-signing-key-file={key} --service-cluster-ip-range=172.16.0.0/24",
    )

    cluster = {"server": f"https://{CENTRAL_IP}:6443", "insecure-skip-tls-verify": True}
    kubeconfig = {
        "clusters": [{"name": "bench", "cluster": cluster}],
        "users": [{"name": "bench", "user": {"token": token}}],
        "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
        "current-context": "bench",
    }
    host.environment["KUBECONFIG"].write_text(json.dumps(kubeconfig))
    wait_until("the API server", lambda: host.succeeds("kubectl get namespace default"))


def create_node(central, name, address, is_gateway):
    labels = {"chassis": "true", "gateway": json.dumps(is_gateway)}
    create(central, "v1", "Node", {"name": name, "labels": labels}, {})
    addresses = [{"type": "InternalIP", "address": address}]
    set_status(central, f"node/{name}", {"conditions": READY, "addresses": addresses})


def create_pod(central, node):
    container = {"name": "ovn-controller", "image": "unused"}
    metadata = {"name": node, "labels": {"app": "chassis"}}
    uid = create(central, "v1", "Pod", metadata, {"nodeName": node, "containers": [container]})

    running = dict(container, ready=True, state={"running": {"startedAt": LONG_AGO}})
    status = {"phase": "Running", "conditions": READY, "containerStatuses": [running]}
    set_status(central, f"pod/{node}", status)
    return uid


def create(central, api_version, kind, metadata, spec):
    """Returns the UID of the new object."""
    manifest = {"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec}
    return central.run("kubectl create -f - -o jsonpath={.metadata.uid}", json.dumps(manifest))


def set_status(central, name, status):
    patch = json.dumps({"status": status})
    central.run(f"kubectl patch {name} --subresource=status --type=merge -p '{patch}'")
