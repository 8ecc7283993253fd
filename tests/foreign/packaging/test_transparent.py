"""Enrolls unmodified applications under constant load, with the real API server, controllers and kube-proxy."""

import contextlib
import html
import json
import os
import re
import shlex
import signal
import socket
import struct
import subprocess
import time
from pathlib import Path

import shop
from local_cluster import LocalCluster
from sandbox import get, run, wait_for

MARKER = b"plaintext-marker"
RELEASED_IMAGE = "carrack:released"
SIDECAR_IMAGE = "carrack-sidecar:test"
CONSUL = "consul.hashicorp.com/"
# The number of further requests of each client that shows a steady state.
STEADY_REQUESTS = 40
ETH_P_ALL = 3


def step(text):
    print(f"{time.monotonic() - started_at:4.0f} s  {text}", flush=True)


def pod(name, namespace="shop"):
    return kubelet.running(namespace, name=name)[0]


def request(source, target):
    return source.execute(*shop.PROGRAMS["application"], "request", target).stdout


def metrics(worker):
    return get(worker.addresses[0], 20200, "/metrics")[1]


def label(mode):
    shell(f"kubectl label namespace shop carrack.internal/mesh{'=' + mode if mode else '-'} --overwrite")


def restart():
    shell("kubectl rollout restart deployment,statefulset --namespace shop")
    cluster.wait_for_rollout("shop")


def mtls_status():
    result = cluster.run("carrack mtls status shop --format json", check=False)
    assert result.stdout, result.stderr

    (status,) = json.loads(result.stdout)
    assert result.returncode == (0 if status["IsReady"] else 1), result
    return status


def wait_for_status(what, condition):
    def is_met():
        time.sleep(2)
        status = mtls_status()
        assert condition(status), status
        return status

    return wait_for(what, is_met)


def wait_for_diagnosis(pair, exit_code, phrase):
    def is_met():
        time.sleep(1)
        result = cluster.run(f"carrack diagnose {pair}", check=False)
        assert result.returncode == exit_code and phrase in result.stdout, result.stdout + result.stderr
        print(result.stdout)
        return True

    wait_for(f"the diagnosis of {pair}", is_met)


def live_edges():
    time.sleep(1)
    edges = json.loads(shell("carrack edges --live --format json"))["Edges"]
    return {(edge["Source"]["Name"], edge["Destination"]["Name"]): edge for edge in edges}


def last_seen(client):
    time.sleep(2)
    return [refused["LastSeen"] for refused in mtls_status()["Refused"] if refused["Client"] == client]


def wait_for_problem(text):
    wait_for(f"the problem `{text}`", lambda: text in cluster.run("carrack status", check=False).stdout)


def wait_for_mode(mode):
    proxies = [worker.containers["carrack-proxy"] for worker in kubelet.running("shop") if "carrack-proxy" in worker.containers]
    wait_for(mode, lambda: all(re.findall(r'mode"?[=:]"?(\w+)', proxy.log.read_text())[-1] == mode for proxy in proxies))


def load_lines():
    """Returns the results of each client pod, including those that have been replaced."""
    logs = [log for pattern in ["load-*.shop.*", "ingress-*.outside.*"] for log in Path("pods").glob(f"{pattern}/application.log")]
    return {log: log.read_text().splitlines() for log in logs}


def wait_for_load():
    logs = [pod("load").directory / "application.log", pod("ingress", "outside").directory / "application.log"]
    counts = [len(log.read_text().splitlines()) for log in logs]
    wait_for("more load", lambda: all(len(log.read_text().splitlines()) >= count + wanted for log, count, wanted in zip(logs, counts, [STEADY_REQUESTS, 4])))


@contextlib.contextmanager
def no_failed_request():
    """A write that reaches the replica fails too."""
    before = {log.resolve(): len(lines) for log, lines in load_lines().items()}
    yield
    wait_for_load()

    lines = [line for log, lines in load_lines().items() for line in lines[before.get(log.resolve(), 0) :]]
    failed = [line for line in lines if not line.startswith("ok ")]
    assert not failed, f"{len(failed)} of {len(lines)} requests failed: {failed[:20]}"
    assert {line.split()[-2] for line in lines} == {"IPv4", "IPv6"}
    print(f"        {len(lines)} requests, none failed")


def check_etcd():
    """A write needs a quorum of the members."""
    write = ["curl", "--silent", "--fail", "--max-time", "10", "--data", '{"key": "YQ=="}', "http://etcd-0.etcd:2379/v3/kv/put"]
    wait_for("a write to etcd", lambda: pod("etcd").execute(*write))


def marked_ports():
    """Returns the lower port of each TCP segment with the marker, while the load runs."""
    ports = set()
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_ALL)) as capture:
        for _ in range(20_000):
            packet, (interface, *_) = capture.recvfrom(65_536)
            if MARKER in packet and interface != "lo":
                header_bytes = 40 if packet[0] >> 4 == 6 else (packet[0] & 15) * 4
                ports.add(min(struct.unpack_from(">HH", packet, header_bytes)))
    return ports


def hold_connection(source, host, port):
    """Opens a connection to a server that sends first. The process exits when that connection is closed."""
    script = f"exec 3<>/dev/tcp/{host}/{port}; head -c 1 <&3; echo query >&3; cat <&3 >/dev/null"
    process = subprocess.Popen(source.in_network("bash", "-c", script), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    assert process.stdout.read(1)
    return process


def web_page(path):
    """Signs in with a link, and returns the page."""
    link = re.search(r"/ui/link\S+", shell("carrack ui"))[0]
    curl = 'curl --silent --fail --insecure --cookie cookies --cookie-jar cookies "$CARRACK_HTTP_ADDR"'
    return shell(f"{curl}'{link}' --output /dev/null; {curl}'{path}'")


def startup_reason(worker):
    return get(worker.addresses[0], 20200, "/startupz")[1]


started_at = time.monotonic()
cluster = LocalCluster(shop.PROGRAMS, {RELEASED_IMAGE: os.environ["RELEASED_CARRACK"], SIDECAR_IMAGE: os.environ["CARRACK_SIDECAR"]})
kubelet, shell = cluster.kubelet, cluster.shell

step("install the chart and the applications")
run("age-keygen", "-o", "recovery.key")
recovery = {"recipients": [run("age-keygen", "-y", "recovery.key").stdout.strip()]}
# Many debug builds share two cores.
raft = ["--raft-heartbeat-interval=500ms", "--raft-election-timeout-min=3s", "--raft-election-timeout-max=6s"]
cluster.install_transparent({"recovery": recovery, "server": {"extraArgs": raft}, "injector": {"imageRepository": "carrack-sidecar"}})

tls_pem = shell("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=reviews -keyout - -out -")
cluster.apply("shop", shop.boutique() + shop.bookinfo(tls_pem) + shop.booksapp() + shop.database() + shop.etcd(Path("members").resolve()))
cluster.wait_for_rollout("shop")
cluster.apply("shop", shop.client("load", shop.TARGETS))
cluster.apply("outside", shop.client("ingress", ["http:frontend:80"]))
for namespace in ["shop", "outside"]:
    cluster.wait_for_rollout(namespace)
wait_for_load()
assert marked_ports() >= {80, 3306, 5432, 7000, 7070, 8080, 9080}

step("enroll the namespace, although an intention denies everything")
shell("carrack intention create --deny '*' '*'")
with no_failed_request():
    label("permissive")
    wait_for_status("the pending pods", lambda status: status["PendingPods"] == 14 and "rollout restart" in status["Commands"][0])
    restart()
check_etcd()
assert {it["image"] for it in pod("cart").spec["initContainers"]} == {SIDECAR_IMAGE}
assert "permissive mode" in shell("carrack intention explain load.shop cart.shop")
wait_for_diagnosis("load.shop cart.shop", 0, "is in permissive mode")

step("follow the advice of mtls status")
with no_failed_request():
    # The load needs four intentions, etcd needs one, and the ingress needs a port.
    status = wait_for_status("all clients", lambda status: len(status["Commands"]) == 6 and not status["Problems"])
    print(cluster.run("carrack mtls status shop", check=False).stdout)

    plaintext = [(it["Client"], it["Account"], it["Port"]) for it in status["Refused"] if it["Kind"] == "plaintext"]
    assert plaintext in [[(address, "frontend", 8080)] for address in pod("ingress", "outside").addresses], status
    page = html.unescape(web_page("/ui/mtls"))
    assert "Permissive, not ready" in page and all(command in page for command in status["Commands"]), page

    for command in status["Commands"]:
        shell(command)

    wait_for_status("readiness", lambda status: status["IsReady"])
    held = hold_connection(pod("ingress", "outside"), "mysql.shop", 3306)
    label("strict")
    wait_for_mode("strict")
check_etcd()

step("refuse plaintext and denied clients, also on open connections")
held.wait(60)
assert request(pod("ingress", "outside"), "http:reviews.shop:80").startswith("failed")
assert request(pod("cart"), "write:db:5432").startswith("failed")
assert 'outcome="denied"' in metrics(pod("cart"))

first_seen = wait_for("the denied client", lambda: last_seen("cart.shop"))
wait_for("its next denial", lambda: request(pod("cart"), "write:db:5432") and last_seen("cart.shop") != first_seen)

wait_for_diagnosis("cart.shop db.shop:5432", 3, "Authorization fails: the intention * => * denies")
wait_for_diagnosis("load.shop cart.shop", 0, "has a valid certificate in the pod shop/cart-")
wait_for("the denied pair", lambda: ("cart.shop", "db.shop") in live_edges())
wait_for("its denials", lambda: "denied" in live_edges()["cart.shop", "db.shop"]["Failures"])
assert live_edges()["load.shop", "cart.shop"]["MTLS"] and not live_edges()["(plaintext)", "frontend.shop"]["MTLS"]

shell("carrack intention create --allow cart.shop default.shop:3306")
wait_for("the port", lambda: request(pod("cart"), "greeting:mysql:3306").startswith("ok"))
assert request(pod("cart"), "http:books:7000").startswith("failed")
held = hold_connection(pod("cart"), "mysql", 3306)
shell("carrack intention delete cart.shop default.shop:3306")
held.wait(60)

step("capture the marker only on the plaintext port")
assert marked_ports() == {80, 8080}
assert request(pod("load"), "http:reviews:80").startswith("ok")
for port in [20001, 20002, 20003]:
    assert request(pod("ingress", "outside"), f"http:{pod('frontend').addresses[0]}:{port}").startswith("failed")

step("fail the probes of an unhealthy or stopped application")
cluster.apply("shop", [shop.deployment("listener", "default", ["serve", "http:1"], readinessProbe=shop.probe(tcpSocket={"port": 2}))])
cluster.apply("shop", [shop.deployment("unhealthy", "default", ["serve", "grpc:1"], readinessProbe=shop.probe(grpc={"port": 1}))])
wait_for("the gRPC probe", lambda: kubelet.running("shop", name="unhealthy") and pod("unhealthy").reported == ("Running", True))
(pod("unhealthy").directory / "unhealthy").touch()
wait_for("the failed gRPC probe", lambda: pod("unhealthy").reported == ("Running", False))
wait_for("the other application", lambda: pod("listener").reported[0] == "Running")
assert get(pod("listener").addresses[0], 20200, "/probes/0")[0] == 503
shell("kubectl delete deployment listener unhealthy --namespace shop")

step("let a tenant claim another namespace's addresses")
victim = pod("cart").addresses[0]
with no_failed_request():
    annotated = {f"{CONSUL}connect-inject": "true", f"{CONSUL}connect-service-port": "7070", "carrack.internal/http-ports": "7070"}
    stolen = {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4", "ports": [{"name": "port-7070", "port": 7070}]}
    stolen |= {"metadata": {"name": "stolen", "labels": {"kubernetes.io/service-name": "tenant"}}, "endpoints": [{"addresses": [victim]}]}
    shell("kubectl create namespace tenant; kubectl label namespace tenant carrack.internal/mesh=strict")
    tenant = [shop.account("tenant"), shop.deployment("tenant", "tenant", ["serve", "http:7070"], annotations=annotated)]
    cluster.apply("tenant", [*tenant, shop.service("tenant", {"name": "tenant"}, {7070: 7070}, externalIPs=["192.0.2.1"]), stolen])
    cluster.wait_for_rollout("tenant")

    proxy = pod("tenant", "tenant").containers["carrack-proxy"]
    flags = ["proxy", "--socket=/run/carrack/agent.sock", "--listen=[::]:7071", "--to=localhost:7070", "--register", f"--register-address={victim}"]
    registration = subprocess.Popen(proxy.command([], flags), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True)
    wait_for("the registration", lambda: victim in shell("carrack service list tenant.tenant --format json"))
    assert request(pod("load"), f"grpc:{victim}:7070").startswith("ok cart-")

    # The tenant's Service leads to both pods, and a client accepts only the tenant's own.
    shell("carrack intention create --allow load.shop tenant.tenant")
    wait_for("the tenant", lambda: request(pod("load"), "http:tenant.tenant:7070").startswith("ok tenant-"))
    assert all(request(pod("load"), "http:tenant.tenant:7070").startswith("ok tenant-") for _ in range(8))
os.killpg(registration.pid, signal.SIGKILL)
shell("kubectl delete endpointslice stolen --namespace tenant")

step("enforce HTTP rules only in strict mode, and remove a forged identity")
rules = json.dumps([{"Action": "allow", "HTTP": {"PathPrefix": "/public"}}])
shell("carrack intention delete load.shop tenant.tenant; carrack intention create --permissions=- load.shop tenant.tenant", input=rules)
curl = ["curl", "--silent", "--write-out", " %{http_code}", "--header", "x-forwarded-client-cert: forged"]
wait_for("the rule", lambda: pod("load").execute(*curl, "tenant.tenant:7070/admin").stdout.endswith("403"))
wait_for_diagnosis("load.shop tenant.tenant", 3, "denied a request: GET /admin")
assert pod("load").execute(*curl, "tenant.tenant:7070/public").stdout.endswith("svc/load.shop 200")

shell("kubectl label namespace tenant carrack.internal/mesh=permissive --overwrite")
wait_for("the permissive rule", lambda: pod("load").execute(*curl, "tenant.tenant:7070/admin").stdout.endswith("svc/load.shop 200"))
assert pod("ingress", "outside").execute(*curl, "tenant.tenant:7070/admin").stdout.endswith("marker  200")
assert "strict mode would refuse a request" in pod("tenant", "tenant").containers["carrack-proxy"].log.read_text()
wait_for("the denied request", lambda: "HTTP rules deny" in cluster.run("sleep 2; carrack mtls status tenant", check=False).stdout)

step("reach an annotated transparent pod from a proxy of the previous release")
shell("kubectl label namespace tenant carrack.internal/mesh=strict --overwrite")
shell("kubectl create namespace old; kubectl label namespace old carrack.internal/mesh=annotated")
shell("carrack intention create --allow default.old tenant.tenant")
old = shop.deployment("old", "default", ["serve", "http:80"], annotations={f"{CONSUL}connect-inject": "true", f"{CONSUL}connect-service-upstreams": "tenant.tenant:9000"})
inject = shlex.join([os.environ["RELEASED_CARRACK"], "inject", f"--image={RELEASED_IMAGE}", "-"])
shell(f"{inject} | kubectl apply --namespace old --filename -", input=json.dumps(old))
cluster.wait_for_rollout("old")
wait_for("the released proxy", lambda: request(pod("old", "old"), "http:127.0.0.1:9000").startswith("ok tenant-"))
shell("kubectl delete deployment old --namespace old")

step("keep a pod from starting without a mode, its rules or Pod Security's consent")
shell("kubectl label namespace tenant carrack.internal/mesh=stirct --overwrite")
wait_for_problem("unknown value `stirct`")
assert "mesh=permissive" not in cluster.run("carrack mtls status tenant", check=False).stdout
cluster.apply("tenant", [shop.deployment("blocked", "tenant", ["serve", "http:80"])])
wait_for("the unknown mode", lambda: kubelet.running("tenant", name="blocked") and "mode of the pod's namespace is unknown" in startup_reason(pod("blocked", "tenant")))
blocked = pod("blocked", "tenant")
assert 'start_blocked{reason="unknown_mode"} 1' in metrics(blocked)
assert request(pod("ingress", "outside"), "http:tenant.tenant:7070").startswith("failed")

blocked.execute("nft", "delete", "table", "inet", "carrack")
shell("kubectl label namespace tenant carrack.internal/mesh=strict --overwrite")
wait_for("the missing rules", lambda: 'start_blocked{reason="missing_rules"} 1' in metrics(blocked))
assert "application" not in blocked.containers and "are not redirected" in blocked.containers["carrack-proxy"].log.read_text()
shell("kubectl delete deployment blocked tenant --namespace tenant")

shell("kubectl label namespace tenant pod-security.kubernetes.io/enforce=baseline")
wait_for("the refusal", lambda: "use consul.hashicorp.com/connect-inject" in cluster.run("kubectl run trial --image application --namespace tenant --dry-run=server", check=False).stderr)
shell("kubectl delete namespace tenant old --wait=false")

step("rotate the root, revoke a certificate and switch the primary over")
token = json.loads(shell("carrack federation token --datacenter dc2 --format json"))["Token"]
shell(f"kubectl create namespace dc2; kubectl create secret generic federation --namespace dc2 --from-literal token={token}")
with no_failed_request():
    cluster.install("dc2", {"datacenter": "dc2", "federation": {"tokenSecret": "federation"}, "recovery": recovery, "server": {"replicas": 1}})
    wait_for("the rotation", lambda: shell("sleep 2; carrack ca rotate --watch"))
    check_etcd()

    # The revocation closes the pod's connection, and its agent then replaces the certificate.
    shell("carrack intention create --allow frontend.shop default.shop")
    wait_for("the intention", lambda: request(pod("frontend"), "greeting:mysql:3306").startswith("ok"))
    held = hold_connection(pod("frontend"), "mysql", 3306)
    identity = json.loads(shell("carrack leaf list --service frontend.shop --format json"))[0]["Identity"]
    shell(f"carrack leaf revoke --spiffe-id {identity}")
    held.wait(60)
    wait_for("a new certificate", lambda: request(pod("frontend"), "greeting:mysql:3306").startswith("ok"))

    Path("dc2.pem").write_text(cluster.call("GET", "/api/v1/namespaces/dc2/configmaps/carrack-server-ca")["data"]["server-ca.pem"])
    in_dc2 = f"--http-addr https://{cluster.addresses('carrack.dc2.svc.cluster.local')[0]}:8501 --cacert dc2.pem --tls-server-name carrack.dc2.svc"
    wait_for("the switchover", lambda: shell(f"sleep 2; carrack federation switchover --to dc2 --recovery-key recovery.key {in_dc2}"))

    # From here on, the pods are in a secondary.
    shell("kubectl rollout restart deployment cart --namespace shop")
    cluster.wait_for_rollout("shop")

step("stop all servers")
servers = [worker.containers["server"] for worker in kubelet.running("carrack")]
shell("carrack intention create --allow frontend.shop reviews.shop")
wait_for("the intention", lambda: all(request(pod("frontend"), f"http:{it.addresses[0]}:9080").startswith("ok") for it in kubelet.running("shop", app="reviews")))
with no_failed_request():
    for server in servers:
        server.is_held.set()
        server.kill(signal.SIGKILL)

    # The proxy has never used this Service, and its agent also serves it after a restart.
    proxy = pod("frontend").containers["carrack-proxy"]
    assert request(pod("frontend"), "http:reviews:80").startswith("ok reviews-")
    assert '"kind": "Status"' in pod("frontend").execute("curl", "--silent", "--insecure", "https://kubernetes.default").stdout

    unready = pod("reviews-v1")
    (unready.directory / "unhealthy").touch()
    wait_for("the other endpoints", lambda: unready.reported == ("Running", False) and not any("reviews-v1" in request(pod("frontend"), "http:reviews:80") for _ in range(12)))
    (unready.directory / "unhealthy").unlink()

    # A strict pod does not guess the route to an address that it has never used.
    assert request(pod("frontend"), f"http:{pod('ingress', 'outside').addresses[0]}:80").startswith("failed")
    assert 'outcome="unresolved"' in metrics(pod("frontend"))

step("restart a proxy during the outage")
proxy = pod("frontend").containers["carrack-proxy"]
proxy.kill(signal.SIGKILL)
wait_for("the proxy", lambda: proxy.starts == 2 and proxy.has_started)
assert request(pod("frontend"), f"http:{pod('reviews-v2').addresses[0]}:9080").startswith("ok reviews-v2")

step("start the whole cluster without help")
kubelet.reboot()
wait_for("every pod", lambda: all(it.reported == ("Running", True) for name in ["carrack", "shop", "outside"] for it in kubelet.running(name)), 600)
check_etcd()
wait_for("the load", lambda: all(line.startswith("ok") for line in (pod("load").directory / "application.log").read_text().splitlines()[-STEADY_REQUESTS:]))

step("reverse the enrollment")
wait_for_load()
with no_failed_request():
    label(None)
    wait_for_mode("permissive")
    wait_for_problem("still has a transparent proxy")
    restart()
check_etcd()
assert not any("carrack-proxy" in worker.containers for worker in kubelet.running("shop"))
step("done")
