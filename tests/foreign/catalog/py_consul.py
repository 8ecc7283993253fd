"""Registers services with an agent through py-consul, and reads them from the catalog."""

import json
import socket
import sys
import time

import consul
from consul.callback import CB
from consul.exceptions import ACLPermissionDenied

PORT, TOKEN = sys.argv[1:]
TIMEOUT_SECONDS = 120

client = consul.Consul(host="127.0.0.1", port=PORT, token=TOKEN)
anonymous = consul.Consul(host="127.0.0.1", port=PORT)


def wait_for_instances(read, service, expected, **options):
    """Repeats a blocking health query until it returns the expected IDs, and returns the entries."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    index = None

    while True:
        index, entries = read(service, index=index, wait="10s", **options)
        if sorted(entry["Service"]["ID"] for entry in entries) == expected:
            return entries
        assert time.monotonic() < deadline, (expected, entries)


def register(port):
    # py-consul sends field names in lower case.
    assert client.agent.service.register(
        "web",
        service_id="web-1",
        port=8080,
        tags=["v1"],
        meta={"Zone": "a"},
        check=consul.Check.ttl("1h"),
        connect={"sidecar_service": {}},
    )

    tcp_check = consul.Check.tcp("127.0.0.1", port, "1s", timeout="1s", deregister="1h")
    assert client.agent.service.register("web", service_id="web-2", address="127.0.0.1", port=port, check=tcp_check)

    assert sorted(client.agent.services()) == ["web-1", "web-1-sidecar-proxy", "web-2"]
    wait_for_instances(client.health.service, "web", ["web-2"], passing=True)
    wait_for_instances(client.health.connect, "web", ["web-1-sidecar-proxy"])


def read_catalog():
    [entry] = wait_for_instances(client.health.service, "web", ["web-1"], tag="v1")
    assert entry["Node"]["Node"] == "n1" and entry["Service"]["Meta"] == {"Zone": "a"}, entry

    _, [instance] = client.catalog.service("web", filter_expr='ServiceMeta.Zone == "a"')
    assert instance["ServiceID"] == "web-1" and instance["ServicePort"] == 8080, instance

    assert client.catalog.services()[1]["web"] == ["v1"]
    assert "web-2" in client.catalog.node("n1")[1]["Services"]
    assert client.catalog.node("missing")[1] is None


def change_health():
    checks = client.agent.check
    for update, status in [(checks.ttl_warn, "warning"), (checks.ttl_fail, "critical"), (checks.ttl_pass, "passing")]:
        assert update("service:web-1", notes="from Python")
        assert client.agent.checks()["service:web-1"]["Status"] == status
    wait_for_instances(client.health.service, "web", ["web-1", "web-2"], passing=True)

    # py-consul spells these Booleans `True` and `False`.
    assert client.agent.service.maintenance("web-2", True, reason="new disk")
    assert client.agent.checks()["_service_maintenance:web-2"]["Status"] == "critical"
    assert client.agent.service.maintenance("web-2", False)
    assert "_service_maintenance:web-2" not in client.agent.checks()


def execute_query():
    # `query.create` sends no token header, and always requests a template.
    definition = json.dumps({"name": "nearest", "service": {"service": "web"}})
    query_id = client.http.post(CB.json(), "/v1/query", data=definition, headers=client.prepare_headers(TOKEN))["ID"]
    assert client.query.list() == client.query.get(query_id)

    [entry] = client.query.execute("nearest", limit=1)["Nodes"]
    assert entry["Service"]["Service"] == "web", entry

    assert client.query.delete(query_id)
    assert client.query.execute("nearest") is None


def check_permissions():
    # Consul returns an empty list for the read. carrack refuses it, because the anonymous token has no policy.
    for call, argument in [(anonymous.health.service, "web"), (anonymous.agent.service.deregister, "web-1")]:
        try:
            call(argument)
        except ACLPermissionDenied:
            continue
        raise AssertionError(f"{call.__qualname__} succeeded without a token")


def deregister():
    for instance in ["web-1", "web-2"]:
        assert client.agent.service.deregister(instance)

    assert client.agent.services() == {}
    wait_for_instances(client.health.service, "web", [])


with socket.create_server(("127.0.0.1", 0)) as listener:
    register(listener.getsockname()[1])
    read_catalog()
    execute_query()
    change_health()
    check_permissions()
    deregister()
