"""Builds both packages, installs each in minimal Debian systems, and follows the server guide on three hosts."""

import configparser
import ctypes
import json
import os
import re
import socket
from pathlib import Path

from sandbox import CARRACK, PACKAGING, Container, Network, run, wait_for

CLONE_NEWNET = 0x40000000
# The libraries of the system that built the binary must be new enough for it.
SUITE = re.search(r"^VERSION_CODENAME=(\w+)", Path("/etc/os-release").read_text(), re.MULTILINE)[1]
BASE = Path(os.environ["CACHE"], f"debian-{SUITE}")
ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/bin:/usr/sbin"}


def inside(host, *command):
    return ["ip", "netns", "exec", host, "unshare", "--uts", "sh", "-c", 'hostname "$0" && exec chroot "$0" "$@"', host, *command]


def shell(host, script):
    return run(*inside(host, "sh", "-ec", script), env=ENVIRONMENT).stdout


def start_unit(host, path):
    """Runs a unit's command as its user, and returns once the process has reported that it is ready."""
    unit = configparser.ConfigParser(interpolation=None, strict=False)
    unit.read(f"{host}{path}")
    service = unit["Service"]
    assert service["Type"] == "notify"
    shell(host, f"install -d -m 700 -o {service['User']} /var/lib/{service['StateDirectory']}")
    notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    address = f"/run/notify-{service['StateDirectory']}"
    notifications.bind(f"{host}{address}")
    os.chmod(f"{host}{address}", 0o666)
    notifications.settimeout(120)
    variables = service["EnvironmentFile"].lstrip("-")
    user = f"setpriv --reuid {service['User']} --regid {service['Group']} --init-groups --no-new-privs"
    script = f"set -a; [ ! -e {variables} ] || . {variables}; NOTIFY_SOCKET={address}; exec {user} {service['ExecStart']}"
    process = Container(f"{host}-{service['StateDirectory']}", ["env", "-i", f"PATH={ENVIRONMENT['PATH']}", *inside(host, "sh", "-c", script)])
    wait_for("the unit to be ready", lambda: notifications.recv(4096).startswith(b"READY=1"))
    return process


if not (BASE / "complete").exists():
    run("rm", "-rf", BASE)
    run("debootstrap", "--variant=minbase", SUITE, BASE)
    run("rm", "-rf", BASE / "var/cache/apt/archives")
    (BASE / "complete").touch()
package, tarball = (run(PACKAGING / "build", kind, "--binary", CARRACK, "--out", ".").stdout.strip() for kind in ["deb", "tarball"])
# The downloads are done. From here on, nothing can reach another machine.
assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0
network = Network()
addresses = ",".join(network.add_host(host, []) for host in "abc")
for host in "abc":
    run("cp", "-a", BASE, host)
    run("mount", "--rbind", "/dev", f"{host}/dev")
    run("mount", "-t", "proc", "proc", f"{host}/proc")

print("install")
for host in "ab":
    run("cp", package, f"{host}/carrack.deb")
    shell(host, "dpkg --install /carrack.deb && dpkg --verify carrack")
run("tar", "--extract", "--file", tarball, "--strip-components=1", "--directory", "c/usr/local")
run("systemd-sysusers", "--root", Path("c").resolve())
run("systemd-tmpfiles", "--root", Path("c").resolve(), "--create", "carrack.conf")
units = {"a": "/lib/systemd/system", "b": "/lib/systemd/system", "c": "/usr/local/lib/systemd/system"}

print("check the contents")
run("lintian", "--allow-root", "--fail-on", "error,warning", package)
assert ".symtab" not in run("readelf", "--sections", "a/usr/bin/carrack").stdout
manual = run("zcat", "a/usr/share/man/man1/carrack-server.1.gz").stdout
assert r"\-\-bootstrap\-expect" in manual
assert "_carrack" in shell("a", "bash -c '. /usr/share/bash-completion/completions/carrack; complete -p carrack'")
examples = "/usr/share/doc/carrack/examples"
shell("a", f"carrack config validate --config {examples}/server.toml --without-recovery --advertise-address a")
for prefix in ["a/usr", "c/usr/local"]:
    assert Path(prefix, "share/doc/carrack/CHANGELOG.md").read_text().startswith("# Changelog")
sbom = json.loads(Path("a/usr/share/doc/carrack/sbom.cdx.json").read_text())
references = {component["bom-ref"] for component in [sbom["metadata"]["component"], *sbom["components"]]}
assert {"openraft", "rustls", "sled"} <= {it["name"] for it in sbom["components"] if it.get("hashes")}
assert {child for it in sbom["dependencies"] for child in [it["ref"], *it["dependsOn"]]} == references
for host in "ac":
    for kind in ["server", "agent", "gateway"]:
        unit, root = f"carrack-{kind}.service", f"--root={Path(host).resolve()}"
        # The minimal system lacks systemd's own units, so errors in dependencies are ignored.
        verified = run("systemd-analyze", "verify", root, "--man=no", "--recursive-errors=no", f"{host}{units[host]}/{unit}")
        assert verified.stderr == "", verified.stderr
        run("systemd-analyze", "security", "--offline=true", "--threshold=20", f"{host}{units[host]}/{unit}")

print("form a datacenter")
shell("a", f"carrack config init --server-address {addresses}")
for host in "bc":
    run("sh", "-c", f"chroot a tar -C /etc -c carrack | chroot {host} tar -C /etc -x")
servers = [start_unit(host, f"{units[host]}/carrack-server.service") for host in "abc"]
token = "--token @/etc/carrack/management-token"
wait_for("three voters", lambda: shell("c", f"carrack members list --format json {token}").count('"Voter": true') == 3)
as_user = "setpriv --reuid carrack --regid carrack --init-groups"
wait_for("a certificate", lambda: shell("b", f"{as_user} carrack leaf get web --out /var/lib/carrack/web {token}"))
files = Path("b/var/lib/carrack/web")
run("openssl", "verify", "-CAfile", files / "roots.pem", "-untrusted", files / "chain.pem", files / "web.pem")
