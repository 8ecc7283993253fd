"""Connects `api` in dc1 to `web` in dc2 through two gateways per datacenter, with `carrack proxy` and with Envoy.

Each datacenter has its own bridge, and no host forwards packets. Only the servers and the gateways are on the WAN.
"""

import collections
import contextlib
import ctypes
import json
import os
import socket
import sys
import threading
import time
from http.client import HTTPException, HTTPResponse
from pathlib import Path

from guest import CACHE, CLONE_NEWNET, start
from sandbox import CARRACK, get, run, wait_for

ENVOY = CACHE / "venv/bin/envoy"
# The last byte of each host's addresses.
HOSTS = {"server": 1, "services": 2, "a": 3, "b": 4}
# The local ports of api's upstreams. The first of each pair belongs to `carrack proxy`, and the second to Envoy.
ONLY_DC2, FAILOVER = (9001, 9002), (9003, 9004)
APPLICATION = """import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.wfile.write(b"HTTP/1.1 200 OK\\r\\ncontent-length: 2\\r\\n\\r\\n+")
        self.rfile.read()
    def do_GET(self):
        self.wfile.write(b"HTTP/1.1 200 OK\\r\\nconnection: close\\r\\ncontent-length: 3\\r\\n\\r\\n" + sys.argv[1].encode())
http.server.ThreadingHTTPServer(("127.0.0.1", 8080), Handler).serve_forever()"""


def lan(dc, host):
    return f"10.{dc}.0.{HOSTS[host]}"


def wan(dc, host):
    return f"10.9.{dc}.{HOSTS[host]}"


def spawn(dc, host, name, *command):
    return start(f"{host}{dc}-{name}", "ip", "netns", "exec", f"{host}{dc}", *command)


def carrack(dc, *arguments, host="server"):
    command = ["ip", "netns", "exec", f"{host}{dc}", CARRACK, *arguments, "--format=json"]
    return json.loads(run(*command, env={"PATH": os.environ["PATH"], **credentials}).stdout or "null")


def add_host(dc, host):
    name = f"{host}{dc}"
    run("ip", "netns", "add", name)
    run("ip", "-netns", name, "link", "set", "lo", "up")
    for device, bridge, address in [("lan", f"lan{dc}", lan(dc, host)), ("wan", "wan", wan(dc, host))][: 1 if host == "services" else 2]:
        run("ip", "link", "add", f"{device}-{name}", "master", bridge, "up", "type", "veth", "peer", device, "netns", name)
        run("ip", "-netns", name, "address", "add", f"{address}/16", "dev", device)
        run("ip", "-netns", name, "link", "set", device, "up")


def set_wan_link(host, *settings):
    """Changes the bridge's end of a host's WAN link."""
    run("nsenter", f"--net=/proc/self/fd/{bridges}", "ip", "link", "set", f"wan-{host}", *settings, pass_fds=[bridges])


def start_gateway(dc, host):
    return spawn(dc, host, "gateway", CARRACK, "gateway", f"--routes=routes{dc}.toml")


def start_envoy(dc, service, admin_port, *flags):
    configuration = carrack(dc, "envoy", "bootstrap", service, f"--socket=/run/agent{dc}.sock", f"--admin=127.0.0.1:{admin_port}", *flags, host="services")
    Path(f"{service}{dc}.json").write_text(json.dumps(configuration))
    spawn(dc, "services", f"envoy-{service}", ENVOY, "-c", f"{service}{dc}.json", "--disable-hot-restart", "--concurrency", "1")


def responder(port):
    """Returns the datacenter that responded to a new connection, or the error."""
    try:
        status, body = get("127.0.0.1", port, "/")
    except (OSError, HTTPException) as error:
        return repr(error)
    return body if status == 200 else f"{status} {body}"


def wait_for_responder(ports, expected):
    for port in ports:
        wait_for(f"{expected} on port {port}", lambda port=port: all(responder(port) == expected for _ in range(10)))


@contextlib.contextmanager
def load(ports, allowed):
    """Sends requests during the block, and checks that each gets a response from an allowed datacenter."""
    results, is_stopping = {port: collections.Counter() for port in ports}, threading.Event()

    def send(port):
        while not is_stopping.is_set():
            results[port][responder(port)] += 1
            time.sleep(0.02)

    threads = [threading.Thread(target=send, args=[port], daemon=True) for port in ports]
    for thread in threads:
        thread.start()
    yield
    before = {port: results[port].total() for port in ports}
    wait_for("more requests", lambda: all(results[port].total() >= before[port] + 50 for port in ports))
    is_stopping.set()
    for thread in threads:
        thread.join()
    print({port: dict(counts) for port, counts in results.items()})
    assert all(set(counts) <= allowed for counts in results.values()), results


print("form two datacenters")
run("mount", "-t", "tmpfs", "run", "/run")
for bridge in ["lan1", "lan2", "wan"]:
    run("ip", "link", "add", "name", bridge, "up", "type", "bridge")
bridges, credentials, gateways = os.open("/proc/self/ns/net", os.O_RDONLY), {}, {}
for dc in [1, 2]:
    for host in HOSTS:
        add_host(dc, host)
    flags = [f"--datacenter=dc{dc}", f"--data-dir=server{dc}", "--node-name=a", "--without-recovery", f"--advertise-address={wan(dc, 'server')}"]
    flags += ["--trust-domain=example.org"] if dc == 1 else ["--join-primary", carrack(1, "federation", "token", "--datacenter=dc2")["Token"]]
    spawn(dc, "server", "server", CARRACK, "server", "--bootstrap", *flags)
    credentials = credentials or {"CARRACK_TOKEN": wait_for("the management token", lambda: carrack(1, "acl", "bootstrap"))["SecretID"]}
    # The agent reaches its server at the advertised address.
    run("ip", "-netns", f"services{dc}", "route", "add", wan(dc, "server"), "via", lan(dc, "server"))
    token = wait_for("an agent token", lambda dc=dc: carrack(dc, "token", "agent", "--node=services"))["Token"]
    spawn(dc, "services", "agent", CARRACK, "agent", f"--join={token}", f"--data-dir=agent{dc}", f"--listen-socket=/run/agent{dc}.sock")
    for service in ["api", "web"]:
        carrack(dc, "acl", "binding-rule", "create", "--method=unix", "--selector=unix.uid == 0", "--bind-type=service", f"--bind-name={service}")
    spawn(dc, "services", "application", sys.executable, "-c", APPLICATION, f"dc{dc}")
    spawn(dc, "services", "web", CARRACK, "proxy", "--service=web", f"--socket=/run/agent{dc}.sock", "--listen=0.0.0.0:8443", "--to=127.0.0.1:8080")
    start_envoy(dc, "web", 19000, "--listen=0.0.0.0:8444")
    local = [f"{lan(dc, 'services')}:{port}" for port in [8443, 8444]]
    remote = [f"{wan(3 - dc, host)}:8443" for host in "ab"]
    Path(f"routes{dc}.toml").write_text(f"[routes]\n'web.default.dc{dc}.internal.example.org' = {local}\n'*.dc{3 - dc}.internal.example.org' = {remote}\n")
    gateways |= {(dc, host): start_gateway(dc, host) for host in "ab"}
carrack(1, "intention", "create", "--allow", "api", "web")

print("call web in dc2")
# From here on, this process is the application `api` in dc1.
assert ctypes.CDLL(None).setns(os.open("/run/netns/services1", os.O_RDONLY), CLONE_NEWNET) == 0
wait_for("the agent", lambda: get("127.0.0.1", 8500, "/readyz")[0] == 200)
for address in [lan(2, "services"), lan(2, "a"), wan(2, "a")]:
    assert socket.socket().connect_ex((address, 8443)) != 0, address
through = f"dc2/{lan(1, 'a')}:8443,{lan(1, 'b')}:8443"
upstreams = [[f"--upstream=web=127.0.0.1:{only}@{through}", f"--upstream=web=127.0.0.1:{both}@{through}@dc1/127.0.0.1:8443"] for only, both in zip(ONLY_DC2, FAILOVER)]
spawn(1, "services", "api", CARRACK, "proxy", "--service=api", "--socket=/run/agent1.sock", *upstreams[0])
start_envoy(1, "api", 19001, *upstreams[1])
wait_for_responder(ONLY_DC2 + FAILOVER, "dc2")

print("deny and allow again")
carrack(1, "intention", "create", "--deny", "api", "web")
wait_for("the deny", lambda: not {responder(port) for port in (ONLY_DC2 + FAILOVER) * 4} & {"dc1", "dc2"})
carrack(1, "intention", "create", "--allow", "api", "web")
wait_for_responder(ONLY_DC2 + FAILOVER, "dc2")

print("rotate the root")
with load(ONLY_DC2 + FAILOVER, {"dc2"}):
    run("ip", "netns", "exec", "server1", CARRACK, "ca", "rotate", "--watch", env={"PATH": os.environ["PATH"], **credentials}, timeout=600)

# A request that is in flight fails with its gateway, so each fault starts between two loads.
print("lose one gateway of each datacenter: one is killed, and one drops all packets")
gateways[1, "a"].kill()
gateways[1, "a"].wait()
set_wan_link("a2", "nomaster")
with load(ONLY_DC2 + FAILOVER, {"dc2"}):
    pass

print("fail over to dc1, and back")
set_wan_link("b2", "nomaster")
with load(FAILOVER, {"dc1"}):
    pass
assert not {responder(port) for port in ONLY_DC2} & {"dc1", "dc2"}
with load(FAILOVER, {"dc1", "dc2"}):
    set_wan_link("a2", "master", "wan")
    wait_for_responder(ONLY_DC2 + FAILOVER, "dc2")

print("drop the packets of a connection with data in flight")
with socket.create_connection(("127.0.0.1", ONLY_DC2[0]), timeout=180) as client:
    # The gateway may choose Envoy, so both directions must be valid HTTP. Neither body is ever completed.
    client.sendall(b"POST / HTTP/1.1\r\nhost: web\r\ncontent-length: 100\r\n\r\n")
    response = HTTPResponse(client)
    response.begin()
    assert response.read(1) == b"+", response.status

    set_wan_link("a2", "nomaster")
    client.sendall(b"never acknowledged")
    try:
        unexpected = client.recv(1)
    except ConnectionResetError:
        print("the client was disconnected")
    else:
        raise AssertionError(f"expected a reset, but received {unexpected}")
