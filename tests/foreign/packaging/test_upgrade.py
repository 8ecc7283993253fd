"""Upgrades the previous release's chart, rolls it back and upgrades it again, while injected pods send requests.

The API server, the controllers and kube-proxy are real. `shop` has transparent pods, and `plain` has annotated ones.
"""

import contextlib
import json
import os
import time
from pathlib import Path

import shop
from local_cluster import IMAGE, LocalCluster
from sandbox import PACKAGING, run, wait_for

RELEASED_IMAGE = "carrack:released"
RELEASED_PACKAGING = Path(os.environ["RELEASED_SOURCES"], "packaging")
CONSUL = "consul.hashicorp.com/"
NAMESPACES = ["shop", "plain"]
# The number of further requests of each client that shows a steady state.
STEADY_REQUESTS = 10


def step(text):
    print(f"{time.monotonic() - started_at:4.0f} s  {text}", flush=True)


def images(namespace, **labels):
    """Returns carrack's images in the running pods."""
    specs = [worker.spec for worker in kubelet.running(namespace, **labels)]
    return {it["image"] for spec in specs for it in spec.get("initContainers", []) + spec["containers"]} - {"application"}


def feature_level():
    return json.loads(shell("carrack upgrade status --format json"))["FeatureLevel"]


def load_lines():
    """Returns the results of each client pod, including those that have been replaced."""
    return {log.resolve(): log.read_text().splitlines() for log in Path("pods").glob("load-*/application.log")}


def wait_for_load(outcome):
    """Waits until the clients' new requests steadily have this outcome."""
    logs = [worker.directory / "application.log" for namespace in NAMESPACES for worker in kubelet.running(namespace, name="load")]
    assert len(logs) == len(NAMESPACES), logs
    before = load_lines()

    def is_steady():
        for log in logs:
            latest = log.read_text().splitlines()[len(before[log]) :][-STEADY_REQUESTS:]
            assert sum(line.startswith(outcome) for line in latest) == STEADY_REQUESTS, latest
        return True

    wait_for(f"requests with the outcome `{outcome}`", is_steady)


@contextlib.contextmanager
def no_failed_request():
    before = load_lines()
    yield
    wait_for_load("ok")

    lines = [line for log, lines in load_lines().items() for line in lines[len(before.get(log, [])) :]]
    failed = [line for line in lines if not line.startswith("ok ")]
    assert not failed, f"{len(failed)} of {len(lines)} requests failed: {failed[:20]}"
    print(f"        {len(lines)} requests, none failed")


def set_intentions(action):
    for namespace in NAMESPACES:
        wait_for("the intention", lambda it=namespace: shell(f"carrack intention create --{action} load.{it} web.{it}"))


def check_intentions():
    for action, outcome in [("deny", "failed"), ("allow", "ok")]:
        set_intentions(action)
        wait_for_load(outcome)


def replace_servers(command, image):
    shell(f"helm {command} --namespace carrack --no-hooks")
    cluster.wait_for_rollout("carrack")
    assert images("carrack") == {image}


def upgrade_servers():
    replace_servers(f"upgrade carrack {PACKAGING}/helm/carrack --reuse-values --set image.tag={IMAGE.split(':')[1]}", IMAGE)


def replace_pods(name):
    for namespace in NAMESPACES:
        shell(f"kubectl rollout restart deployment {name} --namespace {namespace}")
        cluster.wait_for_rollout(namespace)
        assert images(namespace, name=name) == {IMAGE}


def is_healthy():
    problems = json.loads(cluster.run("carrack status --format json", check=False).stdout)["Problems"]
    assert not problems, problems
    return True


started_at = time.monotonic()
cluster = LocalCluster(shop.PROGRAMS, {RELEASED_IMAGE: os.environ["RELEASED_CARRACK"]})
kubelet, shell = cluster.kubelet, cluster.shell

step("install the previous release's chart")
run("age-keygen", "-o", "recovery.key")
recovery = {"recipients": [run("age-keygen", "-y", "recovery.key").stdout.strip()]}
# Many debug builds share two cores.
raft = ["--raft-heartbeat-interval=500ms", "--raft-election-timeout-min=3s", "--raft-election-timeout-max=6s"]
cluster.install_transparent({"recovery": recovery, "server": {"extraArgs": raft}}, RELEASED_PACKAGING, RELEASED_IMAGE)
released_level = feature_level()

step("start the applications")
set_intentions("allow")
for namespace, mode in zip(NAMESPACES, ["strict", "annotated"]):
    shell(f"kubectl create namespace {namespace}; kubectl label namespace {namespace} carrack.internal/mesh={mode}")

inject = {f"{CONSUL}connect-inject": "true"}
ready = shop.probe(httpGet={"path": "/ready", "port": 8080})
for namespace, annotations in [("shop", None), ("plain", inject | {f"{CONSUL}connect-service-port": "8080"})]:
    web = shop.deployment("web", "web", ["serve", "http:8080"], annotations=annotations, readinessProbe=ready)
    cluster.apply(namespace, [shop.account("web"), web, shop.service("web", {"name": "web"}, {80: 8080})])
    cluster.wait_for_rollout(namespace)

upstream = inject | {f"{CONSUL}connect-service-upstreams": "web.plain:9000"}
cluster.apply("shop", shop.client("load", ["http:web:80"]))
cluster.apply("plain", [shop.account("load"), shop.deployment("load", "load", ["load", "http:127.0.0.1:9000"], annotations=upstream)])
for namespace in NAMESPACES:
    cluster.wait_for_rollout(namespace)
wait_for_load("ok")

step("upgrade the servers")
with no_failed_request():
    upgrade_servers()
check_intentions()

step("roll the servers back")
with no_failed_request():
    replace_servers("rollback carrack", RELEASED_IMAGE)
assert wait_for("the servers", feature_level) == released_level

step("upgrade the servers again, finish the upgrade and rotate the root")
with no_failed_request():
    upgrade_servers()
    wait_for("the new feature level", lambda: shell("carrack upgrade finish") and feature_level() > released_level)
    shell("carrack ca rotate --watch")
check_intentions()
assert images("shop") == images("plain") == {RELEASED_IMAGE}

step("replace the serving pods, and then their clients")
with no_failed_request():
    replace_pods("web")
    wait_for_load("ok")
    replace_pods("load")
check_intentions()
wait_for("a status without problems", is_healthy)
step("done")
