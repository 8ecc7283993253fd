"""Creates and deletes transparent pods that send HTTP requests, and fails unless the long-running processes level off.

`docs/internals/testing.md` describes the churn and the checks.
"""

import collections
import itertools
import json
import os
import re
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import shop
from local_cluster import LocalCluster
from sandbox import get, run, wait_for

MINUTES = int(os.environ.get("CARRACK_SOAK_MINUTES", "60"))
ROUND_SECONDS = 30
SAMPLE_SECONDS = 3
# A declining load could hide a leak.
LAG_SECONDS_MAX = 120
# The table `traffic` keeps a pair for days, so the names repeat. That takes longer than the 15 minutes of live traffic.
NAMES = 36
# These records last one `LeafCertTTL`, which is at least an hour. They outlive the warm-up of a shorter run.
HOUR_LONG_TABLES = ["certificates"]
HOUR_LONG_MINUTES_MIN = 120
CHURNED_TABLES = ["agents", "logins", "intentions"]
GROWTH_MAX = 0.1
# The rise that is always allowed, because the mean of a small value depends on when the samples are taken.
NOISE = {"memory in MiB": 2, "disk in MiB": 2, "open files": 4, "records": 2}
RULES = json.dumps([{"Action": "allow", "HTTP": {"PathPrefix": "/"}}])
SERVER_FLAGS = """--leaf-cert-ttl=1h --audit-min-age=0s --audit-size-max=1MiB --raft-snapshot-threshold=100 --raft-trailing-logs=50
    --raft-election-timeout-min=5s --raft-election-timeout-max=10s"""


def pod(name):
    return cluster.kubelet.running("shop", name=name)[0]


def results(worker):
    log = worker.directory / "application.log"
    return log.read_text().splitlines() if log.exists() else []


def allow(source):
    cluster.shell(f"carrack intention create --permissions=- {source}.shop web.shop", input=RULES)


def has_live_requests(source):
    time.sleep(1)
    edges = json.loads(cluster.shell("carrack edges --live --format json"))["Edges"]
    return any(edge["Source"]["Name"] == f"{source}.shop" and edge["Health"] == "healthy" for edge in edges)


def run_round(number):
    """A client with its own identity and Service starts, sends requests, and stops or is killed."""
    name = f"client-{number % NAMES}"
    allow(name)
    cluster.apply("shop", [*shop.client(name, ["http:web:80"]), shop.service(name, {"name": name}, {80: 8080})])

    client = wait_for(f"the pod {name}", lambda: cluster.kubelet.running("shop", name=name))[0]
    wait_for(f"the traffic report of {name}", lambda: results(client) and has_live_requests(name))
    failed = [line for line in results(client) if not line.startswith("ok ")]
    assert not failed, f"requests of {name} failed: {failed}"

    if number % 2:
        client.is_killed.set()
    cluster.shell(f"kubectl delete deployment,service,serviceaccount {name} --namespace shop --wait=false")
    client.join()
    cluster.shell(f"carrack intention delete {name}.shop web.shop")


def churn():
    for number in itertools.takewhile(lambda _: time.monotonic() < deadline, itertools.count()):
        run_round(number)

        lag = time.monotonic() - started_at - (number + 1) * ROUND_SECONDS
        assert lag < LAG_SECONDS_MAX, f"the churn is {lag:.0f} s behind its schedule; check whether the machine is busy"
        time.sleep(max(-lag, 0))


def sample():
    for name, process in processes.items():
        status = Path(f"/proc/{process}/status").read_text()
        series[name, "memory in MiB"].append(int(re.search(r"RssAnon:\s+(\d+)", status)[1]) / 1024)
        series[name, "open files"].append(len(os.listdir(f"/proc/{process}/fd")))

    for directory in sorted(Path("claims/carrack").iterdir()):
        # A file may be renamed while `du` runs, which still prints the total.
        series[directory.name, "disk in MiB"].append(int(run("du", "-sk", directory, check=False).stdout.split()[0]) / 1024)

    _, metrics = get(servers[0].addresses[0], 9102, "/metrics")
    for table, count in re.findall(r'^carrack_table_records{table="(\w+)"} (\S+)$', metrics, re.MULTILINE):
        series[table, "records"].append(float(count))


def quarter(values, number):
    return values[len(values) * (number - 1) // 4 : len(values) * number // 4]


def find_violations():
    """Prints each series' means. The first half of the run is the warm-up."""
    for (name, unit), values in series.items():
        means = [statistics.mean(quarter(values, number)) for number in [1, 2, 3, 4]]
        is_exempt = name in HOUR_LONG_TABLES and MINUTES < HOUR_LONG_MINUTES_MIN
        if any(means):
            print(f"{name}, {unit}{' (not checked)' if is_exempt else ''}: {', '.join(f'{mean:.1f}' for mean in means)}")

        before, after = means[2:]
        if after > before + max(before * GROWTH_MAX, NOISE[unit]) and not is_exempt:
            yield f"{name}, {unit}: the mean rose from {before:.1f} to {after:.1f}"

    # An unused table is level too.
    for table in CHURNED_TABLES:
        last = quarter(series[table, "records"], 4)
        if last in (sorted(last), sorted(last, reverse=True)):
            yield f"{table}: the table did not both grow and shrink in the last quarter"


cluster = LocalCluster(shop.PROGRAMS)
cluster.install_transparent({"recovery": {"disabled": True}, "server": {"extraArgs": SERVER_FLAGS.split()}})
cluster.shell("kubectl create namespace shop; kubectl label namespace shop carrack.internal/mesh=strict")
allow("resident")

web = shop.deployment("web", "web", ["serve", "http:8080"], annotations={"carrack.internal/http-ports": "8080"})
cluster.apply("shop", [shop.account("web"), web, shop.service("web", {"name": "web"}, {80: 8080})])
cluster.wait_for_rollout("shop")
cluster.apply("shop", shop.client("resident", ["http:web:80"]))
cluster.wait_for_rollout("shop")

servers = cluster.kubelet.running("carrack")
processes = {server.pod_name: server.containers["server"].pid() for server in servers}
for name, sidecar in itertools.product(["web", "resident"], ["carrack-agent", "carrack-proxy"]):
    processes[f"{sidecar} of {name}"] = pod(name).containers[sidecar].pid()

series = collections.defaultdict(list)
started_at = time.monotonic()
deadline = started_at + MINUTES * 60
with ThreadPoolExecutor(1) as pool:
    churning = pool.submit(churn)
    while not churning.done():
        sample()
        time.sleep(SAMPLE_SECONDS)

# Print the samples even if the churn failed, because they may show why.
violations = list(find_violations())
churning.result()

requests = results(pod("resident"))
violations += [f"a request of the resident client {line}" for line in requests if not line.startswith("ok ")][:20]
assert not violations, "\n".join(violations)
print(f"{len(requests)} requests of the resident client, none failed")
