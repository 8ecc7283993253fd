"""Follows the guide to pod identities from the agent's socket, under a real kubelet and containerd."""

import json
import re
import urllib.parse
from pathlib import Path

from guest import PATIENCE, code_blocks
from guest_cluster import Cluster
from sandbox import PACKAGING, wait_for

GUIDE = "guides/socket-identities.md"
IMAGE = "registry.example.org/carrack"
VALUES = {"image": {"repository": IMAGE, "tag": "test", "pullPolicy": "Never"}, "server": {"replicas": 1}, "recovery": {"recipients": []}}
RESTRICTED = {"runAsNonRoot": True, "allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"}}
LIMITS = {"cpu": "1", "memory": "256Mi"}


def wait(what, probe):
    return wait_for(what, probe, PATIENCE)


def carrack(command):
    return cluster.shell(f"kubectl exec --namespace carrack carrack-server-0 -- carrack {command}")


def create_pod(name, account, arguments, resources, node="guest"):
    """Creates a pod that runs `carrack proxy` as the image's user, and returns the pod's UID."""
    container = {"name": "proxy", "image": f"{IMAGE}:test", "args": ["proxy", *arguments], "securityContext": RESTRICTED, "resources": resources}
    container["volumeMounts"] = [{"name": "socket", "mountPath": "/run/carrack", "readOnly": True}]
    spec = {"serviceAccountName": account, "automountServiceAccountToken": False, "nodeName": node, "containers": [container]}
    spec["volumes"] = [{"name": "socket", "persistentVolumeClaim": {"claimName": "carrack-socket", "readOnly": True}}]
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "shop"}, "spec": spec}
    return cluster.shell("kubectl create --filename - --output jsonpath={.metadata.uid}", input=json.dumps(pod))


def fetch_from(cgroup):
    """Calls FetchX509SVID from a cgroup. Returns the service, or the response headers with the error."""
    enter = f"mkdir -p {cgroup}; echo $BASHPID >{cgroup}/cgroup.procs"
    curl = "curl --silent --max-time 15 --http2-prior-knowledge --unix-socket /run/carrack/agent.sock --data-binary @- --dump-header headers"
    call = f"{curl} --header content-type:application/grpc --header workload.spiffe.io:true --output svid http://agent/SpiffeWorkloadAPI/FetchX509SVID"
    script = f": >svid; ({enter}; head --bytes 5 /dev/zero | {call}) || true; grep -aoE -m1 '/svc/(web.shop|api.shop|host)' svid || cat headers"
    return urllib.parse.unquote(cluster.guest.shell(script))


def call_web():
    """Requests the metrics of web's proxy, which stand in for an application, through both proxies."""
    return "carrack_proxy" in cluster.guest.run(f"nsenter --target {api_process} --net curl --max-time 60 127.0.0.1:9000/metrics", check=False).stdout


def served_serial():
    return cluster.guest.shell(f"openssl s_client -connect {web_address}:8443 >handshake 2>&1 || true; openssl x509 -noout -serial -in handshake")


cluster = Cluster(f"{IMAGE}:test")
Path("packaging").symlink_to(PACKAGING)
VALUES["recovery"]["recipients"] = [cluster.shell("age-keygen 2>/dev/null | age-keygen -y")]
Path("values.json").write_text(json.dumps(VALUES))

print("install")
flags = re.search(r"--set agent\S+", code_blocks(GUIDE, "With the Helm chart")[0])[0]
cluster.shell(f"helm install carrack packaging/helm/carrack --namespace carrack --create-namespace --wait --timeout {PATIENCE}s --values values.json {flags}")
cluster.shell("kubectl create namespace shop; kubectl label namespace shop pod-security.kubernetes.io/enforce=restricted")
cluster.shell("for account in web api; do kubectl create serviceaccount $account --namespace shop; done")
volume = re.search(r"```yaml\n(.*?)```", (PACKAGING.parent / "docs" / GUIDE).read_text(), re.DOTALL)[1]
cluster.shell("kubectl create --filename -", input=volume)
carrack("intention create --allow api.shop web.shop")

print("connect a BestEffort pod to a Guaranteed pod")
inbound = ["--service=web.shop", "--listen=0.0.0.0:8443", "--listen-metrics=127.0.0.1:9102", "--to=127.0.0.1:9102"]
web = create_pod("web", "web", inbound, {"limits": LIMITS})
web_address = wait("web's address", lambda: cluster.shell("kubectl get pod web --namespace shop --output jsonpath={.status.podIP}"))
create_pod("api", "api", ["--service=api.shop", f"--upstream=web.shop=127.0.0.1:9000@{web_address}:8443"], {})
api_process = wait("api's proxy", lambda: cluster.guest.shell("pgrep --full '^/usr/bin/carrack proxy --service=api'"))
wait("mutual TLS", call_web)
assert cluster.guest.shell("for pid in $(pgrep --full '^/usr/bin/carrack proxy'); do ps -o uid= $pid; done").split() == ["65532"] * 2

print("rotate the root")
before = served_serial()
carrack("ca rotate")
results = []
wait("a certificate under the new root", lambda: results.append(call_web()) or served_serial() != before)
assert all(results) and all(call_web() for _ in range(5)), results

print("refuse another node's pod and forged cgroups")
carrack("acl binding-rule create --method unix --selector 'unix.uid == 0' --bind-type service --bind-name host")
container, api_cgroup = "c" * 64, cluster.guest.shell(f"sed s,^0::,/sys/fs/cgroup, /proc/{api_process}/cgroup")
assert fetch_from(f"{api_cgroup}/kubepods/pod{web}/{container}") == "/svc/api.shop"
assert fetch_from("/sys/fs/cgroup/forged") == "/svc/host"
assert "cannot identify" in fetch_from(f"/sys/fs/cgroup/forged/kubepods/pod{web}/{container}")
# The kubelet kills the processes in the cgroups of unknown pods, so this cgroup is beside its tree.
foreign = create_pod("foreign", "web", inbound, {}, node="other")
assert "no pod with this UID is running on the agent's node guest" in fetch_from(f"/sys/fs/cgroup/other-kubepods.slice/pod{foreign}/{container}")

print("keep the identities when the agent's pod is replaced")
before = served_serial()
cluster.shell("kubectl delete pod --namespace carrack --selector app.kubernetes.io/component=agent")
wait("a certificate from the new agent", lambda: served_serial() != before)
wait("mutual TLS", call_web)
