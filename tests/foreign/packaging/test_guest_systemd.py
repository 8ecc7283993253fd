"""Follows the guides for the package, servers, agents and certificate files under a real systemd."""

import json
import re
import shutil
import textwrap
from pathlib import Path

from guest import PATIENCE, Guest, code_blocks, start
from sandbox import CARRACK, PACKAGING, run, wait_for

TOKEN = "export CARRACK_TOKEN=@/etc/carrack/management-token\n"
CERTIFICATES = "/var/lib/carrack-certs"
# The other two servers are processes outside of the guest.
OTHER_SERVERS = {"b": "10.0.0.2", "c": "10.0.0.3"}
# Emulation delays Raft's heartbeats.
RAFT = "--raft-heartbeat-interval 1s --raft-election-timeout-min 5s --raft-election-timeout-max 10s"


def start_steps(page):
    """Returns the shell blocks in the section "Steps" of a page of the starting path."""
    text = (PACKAGING.parent / "docs/start" / page).read_text()
    section = text.split("\n## Steps\n")[1].split("\n## ")[0]
    return [textwrap.dedent(block) for block in re.findall(r"```sh\n(.*?) *```", section, re.DOTALL)]


def wait(what, probe):
    return wait_for(what, probe, PATIENCE)


def carrack(command):
    return json.loads(guest.shell(f"{TOKEN}carrack {command} --format json"))


def append(path, text):
    guest.shell(f"mkdir -p $(dirname {path}); cat >>{path}", input=text)


def unit_property(unit, name):
    return guest.shell(f"systemctl show --value --property {name} {unit}")


def served_serials():
    """Returns the serial numbers that nginx and PostgreSQL present, after checking that they match the files."""
    serials = []
    client = f"-cert {CERTIFICATES}/web/web.pem -cert_chain {CERTIFICATES}/web/chain.pem -key {CERTIFICATES}/web/web.key"
    for service, address in [("web", "127.0.0.1:8443"), ("db", "127.0.0.1:5432 -starttls postgres")]:
        connect = f"openssl s_client -connect {address} {client} -CAfile {CERTIFICATES}/web/roots.pem -verify_return_error"
        serials.append(guest.shell(f"{connect} >handshake; openssl x509 -noout -serial -in handshake"))
        assert serials[-1] == guest.shell(f"openssl x509 -noout -serial -in {CERTIFICATES}/{service}/{service}.pem")
    return serials


def use_both_programs():
    client = f"--cert {CERTIFICATES}/web/web.pem --key {CERTIFICATES}/web/web.key --cacert {CERTIFICATES}/web/roots.pem"
    assert guest.shell(f"curl --silent --show-error {client} --resolve web.internal:8443:127.0.0.1 https://web.internal:8443") == "hello"
    assert guest.shell(f"PGPASSWORD=secret {psql.strip()} --no-align --tuples-only --command 'select 42'") == "42"
    return True


def call_through_units():
    """Requests the metrics of the backend's proxy, which stand in for an application, through both proxies."""
    return "carrack_proxy" in guest.run("curl --max-time 60 127.0.0.1:9000/metrics", check=False).stdout


def backend_serial():
    return guest.shell("openssl s_client -connect 127.0.0.1:9001 >backend 2>&1 || true; openssl x509 -noout -serial -in backend")


guest = Guest()
package = Path(run(PACKAGING / "build", "deb", "--binary", CARRACK, "--out", ".").stdout.strip())
shutil.copy(package, guest.path("/srv"))
guest.boot()

print("form a datacenter")
_build, _upload, install = start_steps("install.md")
initialize, _copy, enable, set_token, request_certificate = start_steps("servers.md")
first_certificate = set_token + request_certificate
guest.shell(install)
guest.shell(f"{initialize.strip()} {RAFT}")
run("mount", "-t", "tmpfs", "-o", "mode=755", "etc", "/mnt")
for name in ["server.toml", "join-secret", "management-token"]:
    Path("/mnt", name).write_text(guest.shell(f"sed s,/etc/carrack,/mnt, /etc/carrack/{name}"))
for name, address in OTHER_SERVERS.items():
    run("ip", "address", "add", f"{address}/24", "dev", "tap0")
    flags = [f"--node-name={name}", f"--data-dir={name}", f"--listen-address={address}", "--listen-http=off"]
    start(name, CARRACK, "server", "--config=/mnt/server.toml", *flags)
guest.shell(enable)
wait("the first certificate", lambda: guest.shell(first_certificate))

print("reload a valid and an invalid configuration")
guest.shell("systemctl reload carrack-server; cp /etc/carrack/server.toml /srv; echo 'level = ' >>/etc/carrack/server.toml")
assert guest.run("systemctl reload carrack-server", check=False).returncode != 0
guest.shell("cat /srv/server.toml >/etc/carrack/server.toml; systemctl is-active carrack-server")

print("encrypt the keys with a systemd credential")
generate_key, use_credential = code_blocks("operations/key-encryption.md", "A systemd credential")
# The guest has no TPM.
use_credential = use_credential.replace("--with-key=tpm2 --tpm2-pcrs=7", "--with-key=host")
guest.shell(generate_key)
guest.shell(use_credential)
wait("encrypted keys", lambda: guest.shell("ls /var/lib/carrack/keys") == "keys.enc")
guest.shell("systemctl reload carrack-server")
wait("a certificate with encrypted keys", lambda: guest.shell(first_certificate))

print("let the agent write certificate files")
agent_token = carrack("token agent --node guest")["Token"]
append("/etc/carrack/agent.env", f'CARRACK_AGENT_TOKEN={agent_token}\nOPTIONS="--listen-http 127.0.0.1:8600"\n')
guest.shell("systemctl enable --now carrack-agent; systemctl reload carrack-agent")
for service in ["web", "db"]:
    append(f"/etc/carrack/{service}.token", carrack(f"acl token create --service-identity {service}")["SecretID"])
    carrack(f"service names {service} --dns {service}.internal")
web_files, allow_reload = code_blocks("guides/programs.md", "Letting the agent write the files")
append("/etc/carrack/agent.toml", web_files)
guest.shell(allow_reload)
wait("nginx's files", lambda: guest.shell(f"ls {CERTIFICATES}/web/web.pem"))
append("/etc/nginx/conf.d/web.conf", code_blocks("guides/programs.md", "nginx")[0])
guest.shell("systemctl start nginx")

settings, clients, _renew, db_files, capabilities, psql = code_blocks("guides/programs.md", "PostgreSQL")
append("/etc/carrack/agent.toml", db_files)
append("/etc/systemd/system/carrack-agent.service.d/override.conf", capabilities)
guest.shell("systemctl daemon-reload\n" + allow_reload.replace("nginx", "postgresql"))
wait("PostgreSQL's files", lambda: guest.shell(f"sudo -u postgres ls {CERTIFICATES}/db/db.key"))
configuration = guest.shell("echo /etc/postgresql/*/main")
append(f"{configuration}/postgresql.conf", settings)
guest.shell(f"(echo 'local all postgres peer'; cat) >{configuration}/pg_hba.conf; systemctl start postgresql", input=clients)
wait("PostgreSQL", lambda: guest.shell("""cd /; sudo -u postgres psql --command "create user app password 'secret'" """))
wait("both programs", use_both_programs)

print("identify two units with dynamic users")
settings, drop_in, rule = code_blocks("guides/socket-identities.md", "systemd units")
guest.shell("sed -i 's,--listen-http ,--listen-socket /run/carrack/agent.sock --listen-http ,' /etc/carrack/agent.env")
append("/etc/carrack/agent.toml", settings)
append("/etc/systemd/system/carrack-agent.service.d/units.conf", drop_in)
guest.shell("systemctl daemon-reload; systemctl restart carrack-agent")
carrack("intention create --allow frontend backend")
proxies = {"backend": "--listen 127.0.0.1:9001 --listen-metrics 127.0.0.1:9002 --to 127.0.0.1:9002", "frontend": "--upstream backend=127.0.0.1:9000@127.0.0.1:9001"}
for name, flags in proxies.items():
    guest.shell(TOKEN + rule.replace("web-1", "guest").replace("web", name))
    guest.shell(f"systemd-run --unit {name} --property DynamicUser=yes carrack proxy {flags}")
wait("mutual TLS between the units", call_through_units)

print("rotate the root")
backend_before, calls = backend_serial(), []
before = wait("the programs to present their files", served_serials)
processes = [unit_property(unit, "MainPID") for unit in ["nginx", "carrack-agent"]]
guest.shell(f"{TOKEN}carrack ca rotate")
wait("the backend's new certificate", lambda: calls.append(call_through_units()) or backend_serial() != backend_before)
assert all(calls) and call_through_units(), calls
guest.shell("systemctl stop frontend backend")
wait("both programs to be reloaded", lambda: not set(served_serials()) & set(before))
use_both_programs()
assert [unit_property(unit, "MainPID") for unit in ["nginx", "carrack-agent"]] == processes

print("report a reload that fails")
guest.shell("echo invalid >/etc/nginx/conf.d/invalid.conf")
carrack("service names web --dns www.internal")
wait("the agent to report the hook", lambda: "carrack-reload" in json.dumps(carrack("agent cache --http-addr 127.0.0.1:8600")))
guest.shell("rm /etc/nginx/conf.d/invalid.conf")
wait("the hook to be retried", served_serials)

print("run the unit of `leaf get --renew`")
(unit,) = code_blocks("guides/programs.md", "Running under systemd")
append("/etc/carrack/web.env", "CARRACK_TOKEN=@/etc/carrack/web.token\n")
append("/etc/systemd/system/web-certificate.service", unit.replace("certs/web", "certs/second"))
guest.shell("systemctl daemon-reload; systemctl start web-certificate")
wait("the unit's files", lambda: guest.shell(f"ls {CERTIFICATES}/second/web.pem"))
guest.shell("systemctl stop web-certificate")

print("route to nginx through the gateway's unit")
guest.shell(code_blocks("guides/gateways.md", "With systemd")[0])
guest.shell("""echo '"web.internal" = "127.0.0.1:8443"' >>/etc/carrack-gateway/routes.toml; systemctl reload carrack-gateway""")
through_gateway = f"openssl s_client -connect 127.0.0.1:9443 -servername web.internal -CAfile {CERTIFICATES}/web/roots.pem"
wait("nginx's certificate", lambda: "Verification: OK" in guest.run(through_gateway, check=False).stdout)
assert guest.run("echo invalid >>/etc/carrack-gateway/routes.toml; systemctl reload carrack-gateway", check=False).returncode != 0
guest.shell("systemctl is-active carrack-gateway")

print("upgrade")
server = unit_property("carrack-server", "MainPID")
guest.shell(f"dpkg --install {package.name}")
assert unit_property("carrack-server", "MainPID") == server
guest.shell("systemctl restart carrack-server carrack-agent")
wait("a certificate after the upgrade", lambda: guest.shell(first_certificate))
wait("both programs", use_both_programs)

print("remove, purge and install again")
guest.shell("apt-get purge --yes carrack; test ! -e /usr/bin/carrack; ! pgrep -x carrack")
assert guest.shell("find /etc/systemd/system -name 'carrack-*.service'") == ""
guest.shell(install + enable)
wait("a certificate after the reinstallation", lambda: guest.shell(first_certificate))
assert len(carrack("members list")) == 3
