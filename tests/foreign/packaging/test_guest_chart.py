"""Follows the Kubernetes guide under a real kubelet, with an image that has the Containerfile's user and modes."""

import base64
import json
import re
from pathlib import Path

from guest import PATIENCE, code_blocks
from guest_cluster import EMULATED_RAFT_FLAGS, Cluster
from sandbox import CARRACK, PACKAGING, run, wait_for

GUIDE = "guides/kubernetes.md"
SERVERS = [f"carrack-server-{number}" for number in range(3)]
VALUES = {
    "image": {"pullPolicy": "Never"},
    "agent": {"enabled": True},
    "auth": {"signerName": "carrack.example/mesh"},
    "backup": {"interval": "30s", "retain": 2},
    "listeners": {"bundle": {"enabled": True}},
    "server": {
        "antiAffinity": "preferred",
        "admissionPolicy": True,
        "extraArgs": EMULATED_RAFT_FLAGS,
    },
}
UPGRADE = "helm upgrade carrack packaging/helm/carrack --namespace carrack --reuse-values"


def wait(what, probe):
    return wait_for(what, probe, PATIENCE)


def follow(commands):
    """Runs commands from the guide, with a timeout that suits emulation."""
    return cluster.shell(re.sub("--wait|--logs", rf"\g<0> --timeout {PATIENCE}s", commands))


def kubectl(command):
    return cluster.shell(f"kubectl --namespace carrack {command}")


def read(what):
    return json.loads(kubectl(f"get {what} --output json"))


def carrack(*arguments):
    """Runs a command outside of the cluster, through the Service."""
    Path("server-ca.pem").write_text(read("configmap/carrack-server-ca")["data"]["server-ca.pem"])
    address = f"https://{read('service/carrack')['spec']['clusterIP']}:8501"
    token = base64.b64decode(secrets["management-token"]).decode()
    flags = [f"--http-addr={address}", "--cacert=server-ca.pem", "--tls-server-name=carrack.carrack.svc", f"--token={token}"]
    return json.loads(run(CARRACK, *arguments, *flags, "--format=json", env={}).stdout)


def wait_for_three_voters():
    """Returns the active root."""
    kubectl(f"rollout status statefulset/carrack-server --timeout {PATIENCE}s")
    wait("three voters", lambda: [it["Voter"] for it in carrack("members", "list")] == [True] * 3)
    return wait("the status", lambda: carrack("status")["Ca"]["ActiveRootId"])


def recreate(pod):
    kubectl(f"delete pod {pod}")
    wait(f"{pod} to be ready again", lambda: kubectl(f"wait pod/{pod} --for condition=Ready --timeout 20s"))


def identity_from_socket():
    """Calls FetchX509SVID on the node. The response is a stream, so curl ends with its timeout."""
    headers = "--header content-type:application/grpc --header workload.spiffe.io:true --header te:trailers"
    curl = f"curl --silent --max-time 20 --http2-prior-knowledge --unix-socket /run/carrack/agent.sock {headers} --data-binary @-"
    call = f"head --bytes 5 /dev/zero | {curl} --output svid http://agent/SpiffeWorkloadAPI/FetchX509SVID"
    return cluster.guest.shell(f"rm -f svid; {call} || true; grep --text --only-matching --max-count 1 /svc/node-tool svid")


def expect_refusal(command, reason):
    result = cluster.run(command, check=False)
    assert result.returncode != 0 and reason in result.stdout + result.stderr, result


build, *install, test = code_blocks(GUIDE, "Install")[0].splitlines(keepends=True)
cluster = Cluster(re.search(r"--tag (\S+)", build)[1])
Path("packaging").symlink_to(PACKAGING)
Path("values.json").write_text(json.dumps(VALUES))

print("install")
follow("".join(install).replace("--create-namespace", "--create-namespace --values values.json"))
secrets = read("secret/carrack-secrets")["data"]
root = wait_for_three_voters()
cluster.shell(code_blocks(GUIDE, "Install")[1])
bundle = f"https://{read('service/carrack')['spec']['clusterIP']}:8443/v1/carrack/bundle"
assert json.loads(run("curl", "--silent", "--insecure", "--noproxy", "*", bundle).stdout)["keys"]

print("get a certificate by login")
assert "/svc/default.carrack" in follow(test)

print("get a certificate from the agent's socket, also after the agent's container and pod were replaced")
rule = ["--method=unix", "--selector=unix.uid == 0 and node.name == guest", "--bind-type=service", "--bind-name=node-tool"]
carrack("acl", "binding-rule", "create", *rule)
wait("an identity from the socket", identity_from_socket)
agent = "pod --selector app.kubernetes.io/component=agent"
cluster.guest.shell("pkill --full '^/usr/bin/carrack agent'")
wait("the container to restart", lambda: read(agent)["items"][0]["status"]["containerStatuses"][0]["restartCount"])
wait("an identity after the restart", identity_from_socket)
kubectl(f"delete {agent}")
wait("an identity from the new pod", identity_from_socket)

print("get a certificate through a podCertificate volume")
pod = re.search(r"```yaml\n(.*?)```", (PACKAGING.parent / "docs/guides/pod-certificates.md").read_text(), re.DOTALL)[1]
cluster.shell("kubectl create namespace shop; kubectl create serviceaccount web --namespace shop")
cluster.shell("kubectl create --filename -", input=pod.replace("registry.example.org/web", "localhost/busybox:1"))
for name in ["bundle.pem", "roots.pem"]:
    Path(name).write_text(wait(name, lambda name=name: cluster.shell(f"kubectl exec --namespace shop web -- cat /run/identity/{name}")))
run("openssl", "verify", "-CAfile", "roots.pem", "-untrusted", "bundle.pem", "bundle.pem")
assert "/svc/web.shop" in run("openssl", "x509", "-noout", "-ext", "subjectAltName", "-in", "bundle.pem").stdout

print("halt, replace a server, and resume through the Service")
carrack("ca", "halt")
expect_refusal(test, "halted")
recreate(SERVERS[1])
wait("a node to be drainable", lambda: read("poddisruptionbudget/carrack-server")["status"]["disruptionsAllowed"] == 1)
carrack("ca", "unhalt")

print("refuse changes that break the quorum")
expect_refusal(f"{UPGRADE} --set server.replicas=1", "would break the quorum of the 3 ready servers")
expect_refusal(f"{UPGRADE} --set restore.enabled=true,restore.recoveryKeySecret=recovery", "To undo a change")
render = "helm get values carrack --namespace carrack --output yaml | helm template carrack packaging/helm/carrack --namespace carrack --skip-tests --values -"
expect_refusal(f"{render} --set server.replicas=1 | kubectl apply --dry-run=server --filename -", "fewer replicas would break")

print("apply the rendered Job, which keeps the Secret")
cluster.shell(f"{render} --show-only templates/secret.yaml | kubectl apply --filename -")
kubectl(f"wait job --all --for condition=Complete --timeout {PATIENCE}s")
assert read("secret/carrack-secrets")["data"] == secrets

print("update")
before = {read(f"pod/{name}")["metadata"]["uid"] for name in SERVERS}
follow(f"{UPGRADE} --wait --set server.podLabels.team=pki")
assert wait_for_three_voters() == root
assert not before & {read(f"pod/{name}")["metadata"]["uid"] for name in SERVERS}

print("restore, and recreate the recovered pod after its backup was deleted")
_save, lose_volumes, recover, start_others = code_blocks(GUIDE, "Backups and restore")
backups = "find /volumes -path '*/carrack-server-0/*' -name '*.snap'"
follow(lose_volumes)
old_backups = set(cluster.guest.shell(backups).split())
follow(recover)
wait("newer backups", lambda: old_backups and not old_backups & set(cluster.guest.shell(backups).split()))
recreate(SERVERS[0])
follow(start_others)
assert wait_for_three_voters() == root
assert "/svc/default.carrack" in follow(test)
assert read("secret/carrack-secrets")["data"] == secrets
