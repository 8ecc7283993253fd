"""Enables the injector on an installed chart, and creates pods through a real API server, which calls the servers."""

import base64
import json
import os
import secrets
import signal
import uuid
from pathlib import Path

from kubelet import Kubernetes, Pod
from sandbox import CARRACK, GATEWAY, PACKAGING, Container, get, run, wait_for

CHART = PACKAGING / "helm/carrack"
WEBHOOK = "mutatingwebhookconfiguration/carrack-injector.carrack"
SERVER_ACCOUNT = "--as=system:serviceaccount:carrack:carrack-server"
SIDECARS = ["carrack-agent", "carrack-proxy"]
INJECT = {"connect-inject": "true"}

cluster = Kubernetes()
helm = cluster.helm
kubectl = cluster.kubectl


def try_kubectl(*arguments, **options):
    return run(os.environ["KUBECTL"], *arguments, env=cluster.environment, check=False, **options)


def upgrade(*settings):
    helm("upgrade", "carrack", CHART, "-n", "carrack", "--no-hooks", "--reuse-values", *settings)


def replace_servers(previous):
    for pod in previous:
        pod.container.stop(signal.SIGKILL)

    pods = cluster.stateful_set_pods("carrack", "carrack-server")
    for pod in pods:
        pod.start()
    for pod in pods:
        pod.wait_until_ready()
    return pods


def pod_manifest(annotations, environment=()):
    """Returns a pod that meets the `restricted` level. An annotation without a prefix gets Consul's."""
    container = {
        "name": "web",
        "image": "web",
        "ports": [{"containerPort": 8080}],
        "env": environment,
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    context = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
    annotations = {key if "/" in key else f"consul.hashicorp.com/{key}": value for key, value in annotations.items()}
    metadata = {"generateName": "web-", "annotations": annotations}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"securityContext": context, "containers": [container]}}


def admit(namespace, pod):
    """Sends a pod through admission, without storing it."""
    return try_kubectl("create", "--dry-run=server", "-n", namespace, "-o", "json", "--filename", "-", input=json.dumps(pod))


def create_pod(namespace, annotations, environment=()):
    return admit(namespace, pod_manifest(annotations, environment))


def sidecars(namespace, annotations, environment=()):
    """Returns the init containers of an admitted pod, by name."""
    result = create_pod(namespace, annotations, environment)
    assert result.returncode == 0, result.stderr
    return {container["name"]: container for container in json.loads(result.stdout)["spec"].get("initContainers", [])}


def start_injected_pod(name, annotations):
    """Runs the sidecars that the webhook adds to a pod. The test runs the pod's application in the same network namespace."""
    kubectl("create", "serviceaccount", name, "-n", "shop")
    manifest = pod_manifest(INJECT | annotations)
    manifest["spec"] |= {"serviceAccountName": name, "automountServiceAccountToken": False}
    manifest["spec"]["securityContext"] |= {"runAsUser": 1000, "runAsGroup": 1000}

    pod = Pod(cluster, "shop", name, json.loads(admit("shop", manifest).stdout))
    pod.initialize()
    return pod


def request_status(pod, url):
    curl = ["curl", "--noproxy", "*", "--silent", "--output", "/dev/null", "--write-out", "%{http_code}"]
    return run("ip", "netns", "exec", pod.host, *curl, url, check=False).stdout


def refusal(result):
    assert result.returncode != 0, result.stdout
    return result.stderr


def published_roots():
    bundle = cluster.read("carrack", WEBHOOK)["webhooks"][0]["clientConfig"].get("caBundle", "")
    return set(base64.b64decode(bundle).decode().split("-----BEGIN")[1:])


def has_publishing_problem():
    return any("cannot set the caBundle" in json.dumps(pod.execute("status")) for pod in servers)


def patch_as_server(operation, path, value=None):
    patch = json.dumps([{"op": operation, "path": path, "value": value}])
    return try_kubectl("patch", WEBHOOK, SERVER_ACCOUNT, "--dry-run=server", "--type=json", "--patch", patch)


def write_server_ca(namespace):
    config_map = json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "carrack-server-ca"}})
    path = f"/api/v1/namespaces/{namespace}/configmaps/carrack-server-ca?fieldManager=test&dryRun=All"
    token = kubectl("create", "token", "carrack-server", "-n", "carrack").strip()

    headers = ["--header", f"Authorization: Bearer {token}", "--header", "Content-Type: application/apply-patch+yaml"]
    request = ["--request", "PATCH", "--data", config_map, "--cacert", cluster.ca, f"https://{GATEWAY}{path}"]
    return run("curl", "--silent", "--noproxy", "*", "--fail-with-body", "--output", "/dev/stderr", *headers, *request, check=False)


print("refuse invalid values and settings")
template = ["template", "carrack", CHART, "-n", "carrack", "--set=recovery.disabled=true"]
assert "inject" not in helm(*template, "--show-only=templates/server-statefulset.yaml").stdout

template += ["--set=injector.namespaces={shop}"]
assert "admissionregistration" not in helm(*template, "--set=injector.webhook=false").stdout

for invalid, cause in {
    "injector.namespaces={carrack}": "cannot contain carrack",
    "injector.namespaces={kube-system}": "cannot contain kube-system",
    "injector.serviceName=web": "serviceName",
    "injector.resources.limits.memory=much": "memory",
    "networkPolicy.clients[0].ipBlock.cidr=10.96.0.0/16": "injector.apiServerCIDRs",
    "server.extraArgs={--https-cert-file=tls.crt}": "injector.caBundle",
    "gateway.enabled=true,gateway.routes.dc1.catalog={10.96.0.0/16}": "gateway.register",
}.items():
    assert cause in refusal(helm(*template, f"--set={invalid}", check=False)), invalid

validate = [CARRACK, "server", "--validate", "--data-dir=unused", "--advertise-address=127.0.0.1"]
assert "inject.image" in refusal(run(*validate, "--inject-webhook=injector", check=False))
assert "inject.cpu_limit" in refusal(run(*validate, "--inject-image=carrack", "--inject-cpu-limit=much", check=False))

print("install without the injector")
for namespace in ["carrack", "shop", "bank"]:
    cluster.create_namespace(namespace)

# Pods and Services share one network here, so keep the pods' addresses from becoming cluster IPs.
for host in range(2, 8):
    kubectl("create", "service", "clusterip", f"reserved-{host}", f"--clusterip=10.96.1.{host}", "--tcp=1")

literals = [f"--from-literal=join-secret={secrets.token_hex(32)}", f"--from-literal=management-token={uuid.uuid4()}"]
kubectl("create", "secret", "generic", "carrack-secrets", "-n", "carrack", *literals)
helm("install", "carrack", CHART, "-n", "carrack", "--no-hooks", "--set=recovery.disabled=true,trustDomain=example.org,gateway.register=true")

servers = replace_servers([])
wait_for("voters", lambda: [member["Voter"] for member in servers[0].execute("members", "list")] == [True] * 3)
assert not sidecars("shop", INJECT)

# No kube-proxy runs here, so the first server takes the Service's address.
service_address = cluster.read("carrack", "service", "carrack")["spec"]["clusterIP"]
run("ip", "-netns", servers[0].host, "address", "add", f"{service_address}/16", "dev", "eth0")

print("enable the injector")
upgrade("--set=injector.namespaces={shop},injector.resources.limits.memory=128Mi,injector.apiServerCIDRs={10.96.0.1/32}")
servers = replace_servers(servers)
wait_for("the ConfigMap", lambda: cluster.read("shop", "configmap", "carrack-server-ca"))

injected = wait_for("an injected pod", lambda: sidecars("shop", INJECT))
assert list(injected) == SIDECARS
assert injected["carrack-proxy"]["resources"]["limits"] == {"memory": "128Mi"}
assert sidecars("shop", INJECT, [{"name": "LARGE", "value": "x" * 100_000}])
assert not sidecars("bank", INJECT)

print("refuse invalid annotations, and warn about ignored ones")
for name, value in {"connect-inject": "yes", "connect-service-upstreams": "db", "connect-service-port": "admin", "transparent-proxy": "true"}.items():
    message = refusal(create_pod("shop", INJECT | {name: value}))
    assert "denied the request" in message and name in message, message

assert "envoy-extra-args" in create_pod("shop", INJECT | {"envoy-extra-args": "-l debug"}).stderr

print("enforce an HTTP rule between injected pods")
assert "http-ports" in refusal(create_pod("shop", INJECT | {"carrack.internal/http-ports": "http"}))
destination = start_injected_pod("web", {"carrack.internal/http-ports": "8080"})
source = start_injected_pod("api", {"connect-service-upstreams": "web:9000"})

for directory in ["public", "admin"]:
    Path("site", directory).mkdir(parents=True)
Container("application", ["ip", "netns", "exec", destination.host, "python3", "-m", "http.server", "--directory=site", "8080"])

rules = json.dumps([{"Action": "allow", "HTTP": {"PathPrefix": "/public/"}}])
run(*servers[0].command(servers[0].spec["containers"][0], ["intention", "create", "--permissions=-", "api.shop", "web.shop"]), input=rules)
wait_for("an allowed request", lambda: request_status(source, "http://127.0.0.1:9000/public/") == "200")
assert request_status(source, "http://127.0.0.1:9000/admin/") == "403"
assert 'svc/api.shop",port="8080",outcome="denied",status="403"' in get(destination.address, 20200, "/metrics")[1]

for pod in [source, destination]:
    for container in reversed(pod.sidecars):
        assert container.stop() == 0

print("connect a container that a later webhook has added")
pod = json.loads(create_pod("shop", INJECT).stdout)
(web,) = pod["spec"]["containers"]
pod["spec"]["containers"].append({"name": "late", "image": "late", "securityContext": web["securityContext"]})

readmitted = json.loads(kubectl("create", "--dry-run=server", "-o", "json", "--filename", "-", input=json.dumps(pod)))
assert "carrack-socket" in [mount["name"] for mount in readmitted["spec"]["containers"][1]["volumeMounts"]]
assert cluster.read("carrack", WEBHOOK)["webhooks"][0]["reinvocationPolicy"] == "IfNeeded"

print("serve the route only over HTTPS")
post = ["ip", "netns", "exec", servers[0].host, "curl", "--noproxy", "*", "-ks", "-d", "{}", "-o", "/dev/null", "-w", "%{http_code}"]
for origin, status in {"https://127.0.0.1:8501": "400", "http://127.0.0.1:8500": "404", "http://127.0.0.1:9102": "404"}.items():
    assert run(*post, f"{origin}/v1/carrack/inject").stdout == status, origin

print("let the servers change only the caBundle")
# kubectl reads an object before it patches it.
kubectl("create", "clusterrole", "read-webhooks", "--verb=get", "--resource=mutatingwebhookconfigurations")
kubectl("create", "clusterrolebinding", "read-webhooks", "--clusterrole=read-webhooks", "--serviceaccount=carrack:carrack-server")
wait_for("a permitted patch", lambda: patch_as_server("add", "/webhooks/0/clientConfig/caBundle", "YQ==").returncode == 0)
wait_for("the policy", lambda: refusal(patch_as_server("remove", "/webhooks")))

(entry,) = cluster.read("carrack", WEBHOOK)["webhooks"]
for change in [
    ("remove", "/webhooks"),
    ("remove", "/webhooks/0/matchConditions"),
    ("remove", "/webhooks/0/namespaceSelector"),
    ("add", "/webhooks/0/failurePolicy", "Ignore"),
    ("add", "/webhooks/0/rules/0/resources/-", "secrets"),
    ("add", "/webhooks/0/clientConfig/service/name", "other"),
    ("add", "/webhooks/-", entry | {"name": "second.carrack.internal"}),
    ("add", "/metadata/finalizers", ["example.org/keep"]),
]:
    assert "only the caBundle" in refusal(patch_as_server(*change)), change

print("add a namespace and the gateways, and keep the caBundle")
original_roots = published_roots()
routes = json.dumps({"*.dc1.internal.example.org": {"catalog": ["10.96.0.0/16"]}})
upgrade("--set=injector.namespaces={shop,bank},gateway.enabled=true", f"--set-json=gateway.routes={routes}")
assert published_roots() == original_roots

servers = replace_servers(servers)
wait_for("the second ConfigMap", lambda: cluster.read("bank", "configmap", "carrack-server-ca"))
wait_for("injection in the second namespace", lambda: sidecars("bank", INJECT))
kubectl("auth", "can-i", "get", "pods", "-n", "bank", SERVER_ACCOUNT)

print("register a gateway")
gateway = Pod(cluster, "carrack", "gateway", cluster.read("carrack", "deployment", "carrack-gateway")["spec"]["template"])
gateway.start()
gateway.wait_until_ready()
assert "mesh-gateway" in json.dumps(servers[0].execute("service", "list"))

for container in [gateway.container, *gateway.sidecars]:
    assert container.stop() == 0

print("enroll a namespace with a label")
upgrade("--set=injector.enrollByLabel=true")
servers = replace_servers(servers)
cluster.create_namespace("team")
assert not sidecars("team", INJECT)

for namespace in ["team", "shop", "carrack", "kube-system"]:
    kubectl("label", "namespace", namespace, "carrack.internal/mesh=annotated")
wait_for("the labeled namespace's ConfigMap", lambda: cluster.read("team", "configmap", "carrack-server-ca"))
assert list(wait_for("injection in the labeled namespace", lambda: sidecars("team", INJECT))) == SIDECARS
assert list(sidecars("shop", INJECT)) == SIDECARS
assert not sidecars("carrack", INJECT) and not cluster.read("kube-system", "configmap", "carrack-server-ca")

print("keep the servers out of Secrets and of other namespaces")
assert try_kubectl("auth", "can-i", "list", "secrets", "-n", "team", SERVER_ACCOUNT).stdout.strip() == "no"
assert write_server_ca("team").returncode == 0
for namespace in ["default", "kube-system"]:
    assert "only to enrolled namespaces" in refusal(write_server_ca(namespace)), namespace

print("rotate the server CA while the leader cannot publish it")
kubectl("delete", "clusterrolebinding", "carrack:carrack-server")
wait_for("the problem in status", has_publishing_problem)
servers[0].execute("ca", "rotate", "--server-ca", "--yes")


def has_removed_original_root():
    bundle = cluster.read("shop", "configmap", "carrack-server-ca")["data"]["server-ca.pem"]
    return not any(root in bundle for root in original_roots)


wait_for("the end of the rotation", has_removed_original_root)

# The restart forces a new TLS handshake.
servers = replace_servers(servers)
assert published_roots() == original_roots
assert sidecars("shop", INJECT)

upgrade()
wait_for("the new root", lambda: published_roots().isdisjoint(original_roots))
wait_for("the end of the problem", lambda: not has_publishing_problem())
assert sidecars("shop", INJECT)

print("use the operator's HTTPS certificate")
names = ["-subj", "/CN=carrack", "-addext", "subjectAltName=DNS:carrack.carrack.svc", "-addext", "basicConstraints=CA:FALSE"]
generate = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
run(*generate, "-subj", "/CN=Company CA", "-keyout", "ca.key", "-out", "ca.crt")
run(*generate, *names, "-CA", "ca.crt", "-CAkey", "ca.key", "-keyout", "tls.key", "-out", "tls.crt")
kubectl("create", "secret", "tls", "https", "-n", "carrack", "--cert=tls.crt", "--key=tls.key")

server_values = {
    "extraArgs": ["--https-cert-file=/etc/https/tls.crt", "--https-key-file=/etc/https/tls.key"],
    "extraVolumes": [{"name": "https", "secret": {"secretName": "https", "defaultMode": 0o440}}],
    "extraVolumeMounts": [{"name": "https", "mountPath": "/etc/https"}],
}
upgrade(f"--set-json=server={json.dumps(server_values)}", "--set-file=injector.caBundle=ca.crt")
servers = replace_servers(servers)
wait_for("injection with the operator's CA", lambda: sidecars("shop", INJECT))
assert Path("ca.crt").read_text() in json.loads(create_pod("shop", INJECT).stdout)["metadata"]["annotations"].values()

print("inject without a quorum")
for server in servers[1:]:
    server.container.stop(signal.SIGKILL)
assert sidecars("shop", INJECT)

print("admit other pods during an outage")
servers[0].container.stop(signal.SIGKILL)
assert "failed calling webhook" in refusal(create_pod("shop", INJECT))

for annotations in [{}, {"connect-inject": "false"}, {"connect-service": "web"}, INJECT | {"connect-inject-status": "carrack"}]:
    assert not sidecars("shop", annotations)
assert not sidecars("carrack", INJECT)
