"""Runs the services of the Compose file, as Docker Compose resolves them, in the order of their dependencies."""

import graphlib
import json
import os
from pathlib import Path

from sandbox import PACKAGING, Container, Image, Network, run, wait_for

project = run(os.environ["DOCKER_COMPOSE"], "--file", PACKAGING / "compose.yaml", "config", "--format", "json")
services = json.loads(project.stdout)["services"]
network = Network()
image = Image(network)


def command(name, arguments):
    service, mounts = services[name], []
    for volume in service["volumes"]:
        source = Path("volumes", volume["source"]).resolve()
        if not source.exists():
            # A new named volume copies the owner and the mode of the image's directory.
            assert f"/volumes{volume['target']} " in (PACKAGING / "Containerfile").read_text(), volume
            source.mkdir(mode=0o700, parents=True)
            run("chown", image.user, source)
        mounts.append((source, volume["target"], volume.get("read_only")))
    host = service.get("network_mode", f"service:{name}").removeprefix("service:")
    network.add_host(host, [host])
    return image.command(host, arguments, service.get("environment", {}), mounts)


def wait_until_healthy(name):
    wait_for(f"{name} to be healthy", lambda: run(*command(name, services[name]["healthcheck"]["test"][1:])))


def up():
    """Starts all services, and returns the servers. A service without a health check runs to completion."""
    servers, pending = {}, graphlib.TopologicalSorter({name: it.get("depends_on", {}) for name, it in services.items()})
    for name in pending.static_order():
        for other, dependency in services[name].get("depends_on", {}).items():
            if dependency["condition"] == "service_healthy":
                wait_until_healthy(other)
        started = command(name, image.entrypoint + services[name]["command"])
        if "healthcheck" in services[name]:
            servers[name] = Container(name, started)
        else:
            run(*started)
    return servers


def healthy_status(name):
    status = json.loads(run(*command(name, ["carrack", "status", "--format=json"])).stdout)
    assert [member["Voter"] for member in status["Members"]] == [True] * 3, status
    run(*command(name, ["carrack", "leaf", "get", "web", "--out=/var/lib/carrack/web"]))
    return status


roots = set()
for _ in range(2):
    servers = up()
    assert len(servers) == 6
    for name in servers:
        wait_until_healthy(name)
        status = wait_for(f"{name} to issue", lambda name=name: healthy_status(name))
        assert name.startswith(status["Datacenter"])
        roots.add(status["Ca"]["ActiveRootId"])
    assert [server.stop() for server in servers.values()] == [0] * 6
assert len(roots) == 1, roots
