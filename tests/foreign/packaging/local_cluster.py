"""A dual-stack Kubernetes cluster in the caller's network namespace. The control plane and kube-proxy are real.

`local_kubelet` runs each pod in a network namespace of its own. The caller also needs its own mount and PID namespaces.
"""

import base64
import json
import os
import secrets
import threading
import uuid
from pathlib import Path

from guest import HOST, start
from guest_cluster import PODS, SERVICES, Cluster
from local_kubelet import GATEWAYS, NODE, Kubelet
from sandbox import CARRACK, PACKAGING, run, wait_for

POD_NETWORKS = (PODS, "fd00:244::/64")
SERVICE_NETWORKS = (SERVICES, "fd00:96::/108")
HOST_IPV6 = "fd00::2"
IMAGE = "carrack:test"
KUBE_PROXY = f"""--kubeconfig administrator.conf --proxy-mode nftables --hostname-override {NODE} --oom-score-adj 0
    --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0"""


class LocalCluster(Cluster):
    service_networks = SERVICE_NETWORKS
    # The node sends no heartbeats.
    controllers = "*,-nodelifecycle"

    def __init__(self, programs, other_images=None):
        """`programs` has the command of each application image, and `other_images` the binary of each further carrack."""
        self.write_credentials()
        self.prepare_shell()
        self.prepare_network()
        self.start_control_plane()
        self.register_node()
        self.create_volumes()

        self.services = self.watch("/api/v1/services")
        self.slices = self.watch("/apis/discovery.k8s.io/v1/endpointslices")
        threading.Thread(target=self.serve_dns, daemon=True).start()
        start("kube-proxy", os.environ["KUBE_PROXY"], *KUBE_PROXY.split())

        self.kubelet = Kubelet(self, programs, {IMAGE: CARRACK, **(other_images or {})})
        self.pods = self.watch(f"/api/v1/pods?fieldSelector=spec.nodeName={NODE}", self.kubelet.update)

    def prepare_network(self):
        run("mount", "-t", "tmpfs", "run", "/run")
        for setting, value in {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1, "ipv6/conf/default/accept_dad": 0}.items():
            Path("/proc/sys/net", setting).write_text(str(value))

        # A connection to a ClusterIP needs a route before kube-proxy can translate it. This link leads nowhere.
        commands = ["link set lo up", "link add node0 up type veth peer name node1", "link set node1 up"]
        commands += [f"address add {address} dev node0" for address in [HOST, HOST_IPV6]]
        commands += [f"address add {address} dev lo" for address in GATEWAYS[:1]]
        commands += [f"route add {network} dev node0 src {source}" for network, source in zip(SERVICE_NETWORKS, [HOST, HOST_IPV6])]
        for command in commands:
            wait_for(command, lambda command=command: run("ip", *command.split()), 10)

    def register_node(self):
        capacity = {"cpu": "1000", "memory": "1000Gi", "pods": "250"}
        addresses = [{"type": "InternalIP", "address": address} for address in [HOST, HOST_IPV6]]
        status = {"capacity": capacity, "addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]}
        metadata = {"name": NODE, "labels": {"kubernetes.io/hostname": NODE, "kubernetes.io/os": "linux"}}

        self.call("POST", "/api/v1/nodes", {"metadata": metadata, "status": status})
        self.call("PATCH", f"/api/v1/nodes/{NODE}", {"spec": {"taints": None}})

    def watch(self, path, on_change=None):
        """Returns the objects of a collection by UID, which a thread keeps current."""
        objects = {}

        def events():
            # Without a version, a busy API server fails the watch. It also closes a watch whose reader is slow.
            version = "0"
            while True:
                query = f"{'&' if '?' in path else '?'}watch=true&timeoutSeconds=86400&resourceVersion={version}"
                for event in map(json.loads, self.open("GET", path + query, timeout=None)):
                    assert event["type"] != "ERROR", event
                    version = event["object"]["metadata"]["resourceVersion"]
                    yield event

        def follow():
            for event in events():
                found, is_deleted = event["object"], event["type"] == "DELETED"

                objects[found["metadata"]["uid"]] = found
                if is_deleted:
                    del objects[found["metadata"]["uid"]]
                if on_change:
                    on_change(found, is_deleted)

        threading.Thread(target=follow, daemon=True).start()
        return objects

    def addresses(self, name):
        if not name.endswith(".svc.cluster.local") or name.count(".") not in (4, 5):
            return []
        *pod, service, namespace = name.split(".")[:-3]

        for found in list(self.services.values()):
            if (found["metadata"]["namespace"], found["metadata"]["name"]) == (namespace, service) and found["spec"].get("clusterIP", "None") != "None":
                return [] if pod else found["spec"]["clusterIPs"]

        slices = [it for it in list(self.slices.values()) if it["metadata"]["namespace"] == namespace]
        slices = [it for it in slices if it["metadata"].get("labels", {}).get("kubernetes.io/service-name") == service]
        endpoints = [it for part in slices for it in part.get("endpoints") or [] if it.get("conditions", {}).get("ready")]
        return [address for it in endpoints if pod in ([], [it.get("hostname")]) for address in it["addresses"]]

    def install(self, namespace, values, packaging=PACKAGING, image=IMAGE):
        """Installs the chart, and waits for its servers."""
        self.shell(f"kubectl create namespace {namespace} --dry-run=client --output json | kubectl apply --filename -")
        literals = f"--from-literal=join-secret={secrets.token_hex(32)} --from-literal=management-token={uuid.uuid4()}"
        self.shell(f"kubectl create secret generic carrack-secrets --namespace {namespace} {literals}")

        repository, tag = image.split(":")
        flags = f"--set image.repository={repository},image.tag={tag},server.antiAffinity=preferred --values - --no-hooks"
        self.shell(f"helm install carrack {packaging}/helm/carrack --namespace {namespace} {flags}", input=json.dumps(values))
        self.wait_for_rollout(namespace)

    def install_transparent(self, values, packaging=PACKAGING, image=IMAGE):
        injector = {"enrollByLabel": True, "podNetworks": POD_NETWORKS, "serviceNetworks": SERVICE_NETWORKS}
        self.install("carrack", {**values, "injector": injector | values.get("injector", {})}, packaging, image)

        # The guides' commands use the CLI with the management token.
        token = self.call("GET", "/api/v1/namespaces/carrack/secrets/carrack-secrets")["data"]["management-token"]
        bundle = wait_for("the server CA", lambda: self.call("GET", "/api/v1/namespaces/carrack/configmaps/carrack-server-ca"))
        Path("server-ca.pem").write_text(bundle["data"]["server-ca.pem"])
        Path("bin/carrack").symlink_to(CARRACK)
        self.environment |= {
            "CARRACK_HTTP_ADDR": f"https://{self.addresses('carrack.carrack.svc.cluster.local')[0]}:8501",
            "CARRACK_CACERT": str(Path("server-ca.pem").resolve()),
            "CARRACK_TLS_SERVER_NAME": "carrack.carrack.svc",
            "CARRACK_TOKEN": base64.b64decode(token).decode(),
        }

        webhook = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/carrack-injector-intercept.carrack"
        wait_for("the webhook's caBundle", lambda: self.call("GET", webhook)["webhooks"][0]["clientConfig"].get("caBundle"))

        # kube-proxy refuses connections to the Service until it has noticed that the servers are ready.
        wait_for("the servers' Service", lambda: self.run("carrack intention list"))

    def apply(self, namespace, objects):
        self.shell(f"kubectl create namespace {namespace} --dry-run=client --output json | kubectl apply --filename -")
        self.shell(f"kubectl apply --namespace {namespace} --filename -", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def wait_for_rollout(self, namespace):
        """Waits until every workload has only ready pods of its current revision."""

        def is_complete():
            for workload in self.list(f"/apis/apps/v1/namespaces/{namespace}/deployments") + self.list(f"/apis/apps/v1/namespaces/{namespace}/statefulsets"):
                status, wanted = workload["status"], workload["spec"]["replicas"]
                counts = [status.get(key, 0) for key in ["replicas", "readyReplicas", "updatedReplicas"]]
                assert status.get("observedGeneration") == workload["metadata"]["generation"] and counts == [wanted] * 3, workload["metadata"]["name"]
            return not any(pod["metadata"].get("deletionTimestamp") for pod in self.list(f"/api/v1/namespaces/{namespace}/pods"))

        wait_for(f"the rollout in {namespace}", is_complete, 600)
