"""Follows the guide to sidecar injection under a real kubelet, and prints the sidecars' memory and startup time."""

import base64
import contextlib
import json
import re
import time
from pathlib import Path

from guest import PATIENCE, code_blocks
from guest_cluster import EMULATED_RAFT_FLAGS, Cluster
from sandbox import CARRACK, PACKAGING, run, wait_for

GUIDE = "guides/injection.md"
IMAGE = re.search(r"--tag (\S+)", code_blocks("guides/kubernetes.md", "Install")[0])[1]
# The guide's YAML blocks, in order.
MANIFESTS = ["web.yaml", "api.yaml", "policy.yaml", "job.yaml"]
# Each further server would add three slow pod starts.
VALUES = {"server": {"replicas": 1, "extraArgs": EMULATED_RAFT_FLAGS}}
INJECT = {"consul.hashicorp.com/connect-inject": "true"}
# The number of consecutive requests that shows a steady state.
STEADY_REQUESTS = 10


def wait(what, probe):
    return wait_for(what, probe, PATIENCE)


def follow(commands):
    """Runs commands from a guide, with timeouts that suit emulation."""
    timeout = f"--timeout {PATIENCE}s"
    return cluster.shell(commands.replace("--timeout 5m", timeout).replace("--wait", f"--wait {timeout}"))


def read(namespace, resource, name):
    (found,) = cluster.list(f"/api/v1/namespaces/{namespace}/{resource}?fieldSelector=metadata.name={name}")
    return found


def pods(selector):
    return cluster.list(f"/api/v1/namespaces/shop/pods?labelSelector={selector}")


def carrack(command):
    """Runs a command through the Service, which is much faster than `kubectl exec` under emulation."""
    Path("server-ca.pem").write_text(read("carrack", "configmaps", "carrack-server-ca")["data"]["server-ca.pem"])
    address = read("carrack", "services", "carrack")["spec"]["clusterIP"]
    token = base64.b64decode(read("carrack", "secrets", "carrack-secrets")["data"]["management-token"]).decode()

    flags = [f"--http-addr=https://{address}:8501", "--cacert=server-ca.pem", "--tls-server-name=carrack.carrack.svc", f"--token={token}"]
    return json.loads(run(CARRACK, *command.split(), *flags, "--format=json", env={}).stdout)


def records():
    """Returns the kind and the ID of every agent, token and instance."""
    agents = {("agent", agent["NodeName"]) for agent in carrack("agent list")}
    tokens = {("token", token["AccessorID"]) for token in carrack("acl token list")}
    instances = {("instance", instance["Node"]) for instance in carrack("service list web.shop")}
    return agents | tokens | instances


def responses():
    """Returns a line for each of api's requests: the name of web's pod, or an error."""
    return cluster.shell("kubectl logs --namespace shop deployment/api --container api").splitlines()


def wait_for_responses(prefix):
    """Waits until api's new requests steadily get a response that starts with `prefix`."""
    start = len(responses())

    def is_steady():
        latest = responses()[start:][-STEADY_REQUESTS:]
        assert sum(line.startswith(prefix) for line in latest) == STEADY_REQUESTS, latest
        return True

    wait(f"responses that start with {prefix}", is_steady)


@contextlib.contextmanager
def no_lost_requests():
    start = len(responses())
    yield
    wait_for_responses("web-")

    lines = responses()[start:]
    errors = [line for line in lines if not line.startswith("web-")]
    logs = "kubectl logs --namespace shop deployment/api --all-containers --timestamps --tail 200 | sort"
    assert not errors, f"{len(errors)} of {len(lines)} requests failed: {set(errors)}\n{cluster.shell(logs)}"
    print(f"  {len(lines)} requests, none lost")


def create_pod(name, annotations, flags="", check=True, container=None):
    """Creates a pod like web's, outside of its Deployment. `container` overrides fields of its container."""
    (deployment,) = cluster.list("/apis/apps/v1/namespaces/shop/deployments?fieldSelector=metadata.name=web")
    metadata = {"name": name, "namespace": "shop", "annotations": annotations}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": deployment["spec"]["template"]["spec"]}
    pod["spec"]["containers"][0] |= container or {}
    return cluster.run(f"kubectl create --filename - {flags}", input=json.dumps(pod), check=check)


def refusal(annotations):
    """Returns the API server's reason for refusing a pod, or None if it admits the pod."""
    result = create_pod("trial", annotations, "--dry-run=server", check=False)
    return result.stderr if result.returncode else None


def seconds_to_start(name, annotations):
    """Creates a pod, and returns the time until the kubelet reports that its application runs."""
    start = time.monotonic()
    create_pod(name, annotations)
    wait(f"{name} to run", lambda: read("shop", "pods", name)["status"]["phase"] == "Running")
    return time.monotonic() - start


def sidecar_cgroups(pod):
    """Returns each sidecar's cgroup directory in the guest, by container name."""
    cgroups = {}
    for status in pod["status"]["initContainerStatuses"]:
        container = status["containerID"].removeprefix("containerd://")
        cgroups[status["name"]] = cluster.guest.shell(f"ls -d /sys/fs/cgroup/kubepods/*/pod{pod['metadata']['uid']}/{container}")
    return cgroups


def install_the_chart(packaging=PACKAGING):
    Path("packaging").symlink_to(packaging)
    Path("bin/carrack").symlink_to(CARRACK)
    Path("values.json").write_text(json.dumps(VALUES))

    _build, *install, _test = code_blocks("guides/kubernetes.md", "Install")[0].splitlines(keepends=True)
    follow("".join(install).replace("--create-namespace", "--create-namespace --values values.json"))


def enable_injection():
    for commands in code_blocks(GUIDE, "Enable injection"):
        follow(commands)


def connect_two_services():
    manifests = re.findall(r"```yaml\n(.*?)```", (PACKAGING.parent / "docs" / GUIDE).read_text(), re.DOTALL)
    for name, manifest in zip(MANIFESTS, manifests, strict=True):
        Path(name).write_text(re.sub(r"image: busybox:\S+", "image: localhost/busybox:1", manifest))

    follow(code_blocks(GUIDE, "Connect two services")[0])
    wait_for_responses("web-")

    # The guest's network plugin enforces no policies, so this only validates the manifest.
    cluster.shell("kubectl create --dry-run=server --filename policy.yaml")


def deny_and_allow_the_connection():
    check, deny, allow = code_blocks(GUIDE, "Check the result")
    (web,) = pods("app=web")
    output = follow(check)
    assert output.startswith(web["metadata"]["name"]) and "passing" in output, output

    follow(deny)
    wait_for_responses("wget:")

    # The guide warns that the application's own port ignores intentions.
    bypass = run("curl", "--silent", "--noproxy", "*", f"http://{web['status']['podIP']}:8080/hostname")
    assert bypass.stdout.strip() == web["metadata"]["name"]

    follow(allow)
    wait_for_responses("web-")


def refuse_an_invalid_annotation():
    annotation = "consul.hashicorp.com/connect-service-upstreams"
    reason = refusal({**INJECT, annotation: "web"})
    assert reason and annotation in reason and "expected" in reason, reason


def update_the_deployment():
    (old,) = pods("app=web")
    record_count = len(records())

    with no_lost_requests():
        follow(code_blocks(GUIDE, "Update without losing requests")[0])
        cluster.shell(f"kubectl wait pod/{old['metadata']['name']} --namespace shop --for delete --timeout {PATIENCE}s")

    wait("the old pod's records to be removed", lambda: len(records()) == record_count)


def follow_an_exec_probe():
    """The pod listens only on its own address, and only the kubelet can run its probe."""
    container = {
        "command": ["sh", "-c", "trap exit TERM; httpd -f -p $ADDRESS:8080 -h /etc & wait"],
        "env": [{"name": "ADDRESS", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}],
        "readinessProbe": {"exec": {"command": ["sh", "-c", "[ ! -e /dev/shm/unready ]"]}, "timeoutSeconds": 30},
    }
    (web,) = pods("app=web")
    before = records()

    with no_lost_requests():
        create_pod("web-probed", INJECT, container=container)
        wait("a response from the new pod", lambda: "web-probed" in responses())

        cluster.shell("kubectl exec web-probed --namespace shop --container web -- sh -c ': > /dev/shm/unready'")
        wait("a critical instance", lambda: "not ready in Kubernetes" in json.dumps(carrack("service list web.shop")))
        wait_for_responses(web["metadata"]["name"])

    cluster.shell("kubectl delete pod web-probed --namespace shop")
    wait("the pod's records to be removed", lambda: records() == before)


def force_delete_a_pod():
    before = records()
    plain = seconds_to_start("plain", {})
    injected = seconds_to_start("web-extra", INJECT)
    print(f"  the sidecars add {injected - plain:.1f} s to a pod's start under emulation: {injected:.1f} s instead of {plain:.1f} s")
    wait("the pod's records", lambda: {kind for kind, _ in records() - before} == {"agent", "token", "instance"})

    # The kubelet sends SIGTERM even after a forced deletion. A stopped agent cannot leave, so the leader must remove it.
    cgroup = sidecar_cgroups(read("shop", "pods", "web-extra"))["carrack-agent"]
    cluster.guest.shell(f"kill -STOP $(cat {cgroup}/cgroup.procs)")
    cluster.shell("kubectl delete pod plain web-extra --namespace shop --force --grace-period 0")

    wait("the deleted pod's records to be removed", lambda: records() == before)
    wait_for_responses("web-")


def rotate_the_root():
    """The certificates of the deleted pods are unexpired, but must not count as in use."""
    old_root = carrack("status")["Ca"]["ActiveRootId"]

    def is_drained():
        roots = [root for root in carrack("ca status")["Roots"] if root["ID"] == old_root]
        assert all(root["Phase"] == "retired" for root in roots), roots
        assert not any(counts["Current"] for root in roots for counts in root["Leaves"]), roots
        return True

    with no_lost_requests():
        carrack("ca rotate")
        wait("the old root to be drained", is_drained)


def rotate_the_server_ca():
    def published_bundles():
        (configuration,) = cluster.list("/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations")
        for_agents = read("shop", "configmaps", "carrack-server-ca")["data"]["server-ca.pem"]
        return {configuration["webhooks"][0]["clientConfig"]["caBundle"], for_agents}

    def roots_in_use():
        return [root["ID"] for root in carrack("ca status")["ServerRoots"] if root["Servers"]]

    old_bundles = published_bundles()
    with no_lost_requests():
        new_root = carrack("ca rotate --server-ca")["RootID"]
        wait("the servers' new certificates", lambda: roots_in_use() == [new_root])
        wait("the new server CA to be published", lambda: published_bundles().isdisjoint(old_bundles))


def delete_the_server_pod():
    with no_lost_requests():
        # The cordon prolongs the outage: the new server pod is admitted, but not scheduled.
        cluster.shell("kubectl cordon guest; kubectl delete pod --namespace carrack --selector app.kubernetes.io/component=server")
        assert "failed calling webhook" in (refusal(INJECT) or "")
        assert refusal({}) is None
        wait_for_responses("web-")

        cluster.shell(f"kubectl uncordon guest; kubectl rollout status statefulset/carrack-server --namespace carrack --timeout {PATIENCE}s")
        wait("the webhook", lambda: refusal(INJECT) is None)


def complete_two_jobs():
    before = wait("the servers' records", records)
    follow(code_blocks(GUIDE, "Inject without the webhook")[0])
    follow(code_blocks(GUIDE, "Run a Job")[0])

    # A Job replaces a failed pod, which would hide an upstream that was not ready for the first request.
    phases = [pod["status"]["phase"] for pod in pods("job-name")]
    assert phases == ["Succeeded"] * 2, phases
    wait("the Jobs' records to be removed", lambda: records() == before)


def check_the_health():
    wait("a status without problems", lambda: not carrack("status")["Problems"])

    for pod in pods("app"):
        statuses = pod["status"]["initContainerStatuses"]
        assert [status["restartCount"] for status in statuses] == [0, 0], statuses


def measure_the_memory():
    """RSS counts the binary's pages once per process, although all sidecars on a node share them."""
    for pod in pods("app"):
        cgroups = sidecar_cgroups(pod).values()
        charged_bytes = sum(int(cluster.guest.shell(f"cat {cgroup}/memory.current")) for cgroup in cgroups)
        figures = [f"cgroups {charged_bytes / 2**20:.1f} MiB"]

        usage = "\n".join(cluster.guest.shell(f"cat /proc/$(cat {cgroup}/cgroup.procs)/smaps_rollup") for cgroup in cgroups)
        for field in ["Anonymous", "Pss", "Rss"]:
            kibibytes = sum(int(value) for value in re.findall(rf"^{field}: +(\d+) kB", usage, re.MULTILINE))
            figures.append(f"{field} {kibibytes / 2**10:.1f} MiB")

        print(f"  both sidecars of {pod['metadata']['labels']['app']}: {', '.join(figures)}")


STEPS = [
    install_the_chart,
    enable_injection,
    connect_two_services,
    deny_and_allow_the_connection,
    refuse_an_invalid_annotation,
    update_the_deployment,
    follow_an_exec_probe,
    force_delete_a_pod,
    rotate_the_root,
    rotate_the_server_ca,
    delete_the_server_pod,
    complete_two_jobs,
    check_the_health,
    measure_the_memory,
]


def run_steps(steps, other_images=None):
    global cluster
    cluster = Cluster(IMAGE, other_images)

    for step in steps:
        print(step.__name__.replace("_", " "), flush=True)
        step()


if __name__ == "__main__":
    run_steps(STEPS)
