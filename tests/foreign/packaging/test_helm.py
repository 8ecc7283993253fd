"""Installs the chart in a real API server, and runs the pods that it describes."""

import base64
import json
import shutil
import signal
from pathlib import Path

from kubelet import Kubernetes, Pod
from sandbox import CARRACK, PACKAGING, run, wait_for

CHART = PACKAGING / "helm/carrack"
cluster = Kubernetes()
helm, kubectl = cluster.helm, cluster.kubectl


def start(pods):
    for pod in pods:
        pod.start()


def wait_for_voters(pods, *token):
    """Waits until all pods are ready voters, and returns their active root."""
    for pod in pods:
        pod.wait_until_ready()
    wait_for("voters", lambda: [it["Voter"] for it in pods[0].execute("members", "list", *token)] == [True] * len(pods))
    (root,) = {pod.execute("status", *token)["Ca"]["ActiveRootId"] for pod in pods}
    return root


def lose_disk(pod):
    pod.container.stop(signal.SIGKILL)
    shutil.rmtree(pod.volumes["data"])


def request_certificate(namespace, service):
    """Runs the chart's test pod in `namespace`. Returns its exit code and the directory of the certificate."""
    manifest = helm("template", "carrack", CHART, "-n", "carrack", *values, "--show-only", "templates/tests/certificate.yaml")
    template = json.loads(kubectl("create", "--dry-run=client", "-o", "json", "--filename", "-", input=manifest.stdout))
    arguments = template["spec"]["containers"][0]["args"]
    arguments[arguments.index("default.carrack")] = service
    wait_for("the published server CA", lambda: cluster.read(namespace, "configmap", "carrack-server-ca"))
    pod = Pod(cluster, namespace, "carrack-test", template)
    pod.start()
    return pod.container.process.wait(), pod.volumes["identity"]


def install(release, namespace, *settings):
    """Installs the chart. No controller runs Jobs here, so this runs the pod of the hook that creates the Secret."""
    hook = helm("template", release, CHART, "-n", namespace, *settings, "--show-only", "templates/secret.yaml").stdout
    *_, job = json.loads(kubectl("apply", "-o", "json", "--filename", "-", input=hook))["items"]
    pod = Pod(cluster, namespace, "secrets", job["spec"]["template"])
    pod.start()
    assert pod.container.process.wait() == 0, pod.container.log.read_text()
    helm("install", release, CHART, "-n", namespace, "--no-hooks", *settings)


print("validate the values")
run(CARRACK, "config", "init", "--out=unused", "--server-address=localhost", "--bootstrap-expect=3")
recipient = next(word for word in Path("unused/server.toml").read_text().split('"') if word.startswith("age1"))
values = [f"--set=recovery.recipients={{{recipient}}}", "--set=backup.enabled=true,backup.interval=2s,backup.retain=2"]
values += ["--set=auth.publishServerCATo={shop}"]
helm("lint", "--strict", CHART, *values, "--set=agent.enabled=true")
assert "recovery.recipients" in helm("template", CHART, check=False).stderr
for invalid in ["server.replicas=0", "server.replica=3", "recovery.disabled=true", "restore.enabled=true"]:
    assert helm("template", CHART, *values, f"--set={invalid}", check=False).returncode != 0, invalid

print("render the same manifests twice, and the optional values")
assert helm("template", CHART, *values).stdout == helm("template", CHART, *values).stdout
assert helm("template", CHART, "--set=enabled=false").stdout.strip() == ""
optional = "ipFamily=IPv6,podSecurityContext.runAsNonRoot=true,server.admissionPolicy=true,server.podLabels.team=pki"
optional += ",server.topologySpreadConstraints[0].maxSkew=1,server.topologySpreadConstraints[0].topologyKey=zone"
optional += ",server.topologySpreadConstraints[0].whenUnsatisfiable=DoNotSchedule,listeners.linkerd.enabled=true"
rendered = helm("template", CHART, "--skip-tests", "--set=recovery.disabled=true", f"--set={optional}").stdout
assert "runAsUser" not in rendered and "0.0.0.0" not in rendered and "--listen-linkerd=[::]:8080" in rendered
kubectl("create", "--dry-run=server", "--filename", "-", input=rendered)

print("render the monitoring objects")
monitoring = "--set=monitoring.podMonitor=true,monitoring.alerts=true,monitoring.labels.release=main,monitoring.docsUrl=https://wiki.example/ca/"
pod_monitor, rules = helm("template", CHART, *values, monitoring, "--show-only", "templates/monitoring.yaml").stdout.split("\n---\n")
assert "kind: PodMonitor" in pod_monitor
assert all('\n    "release": "main"\n' in it for it in [pod_monitor, rules])
assert "runbook_url: https://wiki.example/ca/operations/troubleshooting.md#root_compromised" in rules
Path("rules.yaml").write_text(rules.partition("\nspec:\n")[2])
run("promtool", "check", "rules", "rules.yaml")
values += ["--set=monitoring.dashboard=true"]

print("form a datacenter")
for namespace in ["carrack", "shop", "dc2"]:
    cluster.create_namespace(namespace)
install("carrack", "carrack", *values, "--set=auth.signerName=carrack.example/mesh")
secrets = cluster.read("carrack", "secret", "carrack-secrets")["data"]
assert cluster.read("carrack", "configmap", "carrack-dashboard")["data"]["carrack.json"] == (PACKAGING / "monitoring/dashboard.json").read_text()
servers = cluster.stateful_set_pods("carrack", "carrack-server")
start(servers[:2])
wait_for("live servers that wait", lambda: all(pod.probe("livenessProbe")[0] == 200 for pod in servers[:2]))
assert servers[0].probe("readinessProbe")[0] == 503
assert servers[1].container.stop() == 0
start(servers[1:])
root = wait_for_voters(servers)
assert "environment variable" not in servers[0].container.log.read_text()

print("run a gateway in front of a server's HTTPS port")
routes = json.dumps({"*.dc1.test": ["carrack-server-0.carrack-server.carrack.svc.cluster.local:8501"]})
template = ["template", "carrack", CHART, "-n", "carrack", *values, "--set=gateway.enabled=true", "--show-only", "templates/gateway.yaml"]
assert helm(*template, '--set-json=gateway.routes={"a.test": ["no-port"]}', check=False).returncode != 0
manifest = helm(*template, f"--set-json=gateway.routes={routes}").stdout
*_, deployment = json.loads(kubectl("apply", "-o", "json", "--filename", "-", input=manifest))["items"]
gateway = Pod(cluster, "carrack", "gateway", deployment["spec"]["template"])
gateway.start()
gateway.wait_until_ready()
assert "ok" in run("curl", "--noproxy", "*", "-ksS", "--resolve", f"a.dc1.test:8443:{gateway.address}", "https://a.dc1.test:8443/livez").stdout
assert gateway.container.stop() == 0

print("log in as a pod")
code, files = request_certificate("carrack", "default.carrack")
assert code == 0
run("openssl", "verify", "-CAfile", files / "roots.pem", "-untrusted", files / "chain.pem", files / "default.carrack.pem")
assert request_certificate("shop", "default.shop")[0] == 0
assert request_certificate("shop", "default.carrack")[0] == 1

print("run the signer of pod certificates")
wait_for("the trust bundle", lambda: cluster.read("carrack", "clustertrustbundle", "carrack.example:mesh:roots"))
wait_for("a working signer", lambda: not any("pod_signer_failing" in json.dumps(pod.execute("status")) for pod in servers))

print("lose the first server's volume, and restart another server")
lose_disk(servers[0])
start(servers[:1])
assert wait_for_voters(servers) == root
assert servers[1].container.stop() == 0
start(servers[1:2])
assert wait_for_voters(servers) == root

print("add a secondary")
token = servers[0].execute("federation", "token", "--datacenter=dc2")["Token"]
kubectl("create", "secret", "generic", "federation", "-n", "dc2", f"--from-literal=token={token}")
wrapping_key = run("openssl", "rand", "-base64", "32").stdout
kubectl("create", "secret", "generic", "keys", "-n", "dc2", "--from-file=wrapping-key=/dev/stdin", input=wrapping_key)
install("dc2", "dc2", "--set=recovery.disabled=true,datacenter=dc2,federation.tokenSecret=federation,keyEncryption.secret=keys")
assert list(cluster.read("dc2", "secret", "dc2-carrack-secrets")["data"]) == ["join-secret"]
secondary = cluster.stateful_set_pods("dc2", "dc2-carrack-server")
start(secondary)
assert wait_for_voters(secondary, "--token", base64.b64decode(secrets["management-token"]).decode()) == root
for keys in (pod.volumes["data"] / "data/keys" for pod in secondary):
    assert (keys / "keys.enc").exists() and not list(keys.glob("*.key"))
wait_for("the secondary's marker", lambda: cluster.read("dc2", "configmap", "carrack-server-ca"))
for pod in secondary:
    pod.container.stop(signal.SIGKILL)

print("reinstall")
helm("uninstall", "carrack", "-n", "carrack")
install("carrack", "carrack", *values)
assert cluster.read("carrack", "secret", "carrack-secrets")["data"] == secrets
