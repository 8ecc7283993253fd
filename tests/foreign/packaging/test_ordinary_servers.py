"""Runs Vault Agent with nginx, an etcd cluster and certbot, with the commands and configurations from the guides."""

import json
import os
import re
import socket
import ssl
import textwrap
from pathlib import Path

from guest import CACHE, start
from sandbox import CARRACK, PACKAGING, run, wait_for

HERE = Path.cwd()
SERVER_CA = HERE / "server/server-ca.pem"
PROGRAMS = {"carrack": CARRACK, "certbot": CACHE / "certbot/venv/bin/certbot"} | {name: os.environ[name.upper()] for name in ["vault", "etcd", "etcdctl"]}
ETCD_MEMBERS = {"a": "127.0.0.11", "b": "127.0.0.12", "c": "127.0.0.13"}
# Implements `systemctl try-reload-or-restart nginx`, which does nothing while nginx is stopped.
SYSTEMCTL = f'#!/bin/sh\n[ ! -s {HERE}/nginx.pid ] || kill -HUP "$(cat {HERE}/nginx.pid)"\n'


def example(guide, marker, replacements=None):
    """Returns the guide's only code block that contains `marker`. Each replacement must apply."""
    text = (PACKAGING.parent / f"docs/guides/{guide}.md").read_text()
    blocks = [block for block in re.findall(r"(?:^    .*\n)+", text, re.MULTILINE) if marker in block]
    assert len(blocks) == 1, f"{guide}.md has {len(blocks)} code blocks with `{marker}`"

    block = textwrap.dedent(blocks[0]).strip()
    for old, new in (replacements or {}).items():
        assert old in block, f"the code block in {guide}.md lacks `{old}`:\n{block}"
        block = block.replace(old, new)
    return block


def shell_command(script, token=None):
    variables = [f"PATH={HERE}/bin:{os.environ['PATH']}", f"HOME={HERE}", f"CARRACK_CACERT={SERVER_CA}", "CARRACK_HTTP_ADDR=https://127.0.0.1:8501"]
    if token:
        variables.append(f"CARRACK_TOKEN={token}")
    return ["env", "-i", *variables, "sh", "-ec", script]


def shell(script, token=None):
    return run(*shell_command(script, token)).stdout


def query(script, token=None):
    """Returns the JSON output of the script's last command, which must be `carrack`."""
    setup, _, last = script.rpartition("\n")
    shell(setup, token)
    return json.loads(shell(f"{last} --format=json", token))


def assert_refused(script, reason, token=None):
    result = run(*shell_command(script, token), check=False)
    assert result.returncode != 0 and reason in result.stderr, result


def start_server():
    """Returns the management token."""
    run("ip", "link", "set", "lo", "up")
    Path("bin").mkdir()
    for name, program in PROGRAMS.items():
        Path("bin", name).symlink_to(program)

    start("server", CARRACK, "server", "--bootstrap", "--data-dir=server", "--node-name=a", "--without-recovery", "--advertise-address=127.0.0.1")
    return wait_for("the management token", lambda: query("carrack acl bootstrap"))["SecretID"]


def read_roots(path):
    return set(re.findall(r"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", Path(path).read_text(), re.DOTALL))


def nginx_serial(roots):
    """Verifies nginx's certificate against `roots` only, and returns its serial number."""
    assert roots, "no roots to verify against"
    context = ssl.create_default_context(cadata="\n".join(roots))
    with socket.create_connection(("127.0.0.1", 8443), timeout=10) as connection, context.wrap_socket(connection, server_hostname="web.internal") as tls:
        return tls.getpeercert()["serialNumber"]


def check_vault_agent(operator):
    print("Vault Agent obtains nginx's certificate")
    shell(example("vault-agent", "acl token create"), operator)
    Path("bin/systemctl").write_text(SYSTEMCTL)
    Path("bin/systemctl").chmod(0o755)

    paths = {"/etc/nginx": str(HERE)}
    server = {"carrack.example.org": "127.0.0.1", "/etc/vault-agent/server-ca.pem": str(SERVER_CA), "/etc/vault-agent": str(HERE)}
    intervals = {'"1m"': '"1s"', '"format=pem_bundle"': '"format=pem_bundle" "ttl=15s"'}
    Path("agent.hcl").write_text(example("vault-agent", "auto_auth", paths | server | intervals))
    start("vault-agent", *shell_command("vault agent -config agent.hcl"))
    old_roots = wait_for("both templates", lambda: Path("tls/web.pem").exists() and read_roots("tls/roots.pem"))
    assert len(old_roots) == 1, old_roots

    site = example("vault-agent", "ssl_certificate", paths)
    Path("nginx.conf").write_text(f"daemon off; pid {HERE}/nginx.pid; events {{}} http {{ access_log off; {site} }}")
    start("nginx", "nginx", "-e", "stderr", "-c", HERE / "nginx.conf")
    first_serial = wait_for("nginx", lambda: nginx_serial(old_roots))

    print("Vault Agent renews it under a new root")
    shell("carrack ca rotate", operator)
    new_roots = wait_for("the new root in roots.pem", lambda: read_roots("tls/roots.pem") - old_roots)
    assert wait_for("a certificate under the new root", lambda: nginx_serial(new_roots)) != first_serial

    # With such a short lifetime, a slow reload can leave nginx with an expired certificate for a moment.
    wait_for("a client with only the old root", lambda: nginx_serial(old_roots))
    wait_for("a client with roots.pem", lambda: nginx_serial(read_roots("tls/roots.pem")))


def check_etcd(operator):
    print("three etcd members replicate a write")
    loopback = {"10.0.0.": "127.0.0."}
    shell(example("names", "service names etcd", loopback), operator)
    for address in ETCD_MEMBERS.values():
        # Otherwise, peers would connect from 127.0.0.1, which is not in their certificates.
        run("ip", "address", "add", f"{address}/32", "dev", "lo")

    for name, address in ETCD_MEMBERS.items():
        paths = {"/var/lib/carrack-certs/etcd": f"{HERE}/certs-{name}"}
        token = query("carrack acl token create --service-identity etcd", operator)["SecretID"]
        start(f"renew-{name}", *shell_command(example("names", "leaf get etcd", paths | {"--owner etcd": "--owner root"}), token))
        for file in ["etcd.pem", "etcd.key", "roots.pem"]:
            wait_for(f"{file} of member {name}", Path(f"certs-{name}", file).exists)

        member = {"--name a": f"--name {name}", "urls https://10.0.0.11": f"urls https://{address}"}
        command = example("names", "--initial-cluster", paths | member | loopback)
        start(f"etcd-{name}", *shell_command(f"{command} --listen-client-urls http://{address}:2379 --advertise-client-urls http://{address}:2379"))

    wait_for("the write", lambda: shell(f"etcdctl --endpoints {ETCD_MEMBERS['a']}:2379 put greeting hello"))
    for name, address in ETCD_MEMBERS.items():
        read = f"etcdctl --endpoints {address}:2379 get greeting --consistency=s --print-value-only"
        wait_for(f"the value on member {name}", lambda read=read: shell(read) == "hello\n")


def certbot_script(marker, flags="", replacements=None):
    return f". ./acme.env\n{example('acme', marker, replacements)} --config-dir certbot --work-dir work --logs-dir logs {flags}"


def superseded_by_serial(operator):
    leaves = query("carrack leaf list --service shop/web", operator)
    return {int(leaf["SerialNumber"].replace(":", ""), 16): leaf["Superseded"] for leaf in leaves}


def check_certbot(operator):
    print("a namespace's administrator obtains a wildcard with certbot")
    administrator = query(example("namespaces", "namespace create team-a", {"team-a": "shop"}), operator)["SecretID"]
    assign = example("names", "service names shop/web")
    assert_refused(assign, "operator:write", administrator)

    shell(example("names", "namespace delegate shop"), operator)
    shell(f"{assign}\ncarrack acme credential create web > acme.env\ncarrack ca roots --pem > roots.pem", administrator)
    shell(certbot_script("certbot certonly", replacements={"web.internal": "'*.web.shop.internal'"}))
    live = "certbot/live/web.shop.internal"
    shell(f"openssl verify -CAfile roots.pem -untrusted {live}/chain.pem -verify_hostname any.web.shop.internal {live}/cert.pem")

    print("a wildcard outside the suffix is refused")
    assert_refused("carrack service names shop/web --dns '*.bank.internal'", "delegat", administrator)
    assert_refused(certbot_script("certbot certonly", replacements={"web.internal": "'*.bank.internal'"}), "is not assigned")

    print("a dry run does not supersede the deployed certificate, but a renewal does")
    deployed = int(shell(f"openssl x509 -in {live}/cert.pem -noout -serial").removeprefix("serial="), 16)
    shell(certbot_script("certbot renew", '--dry-run --server "$ACME_DIRECTORY"'))
    superseded = superseded_by_serial(operator)
    assert len(superseded) == 2 and not superseded[deployed], superseded

    shell(certbot_script("certbot renew", '--force-renewal --server "$ACME_DIRECTORY"'))
    superseded = superseded_by_serial(operator)
    assert len(superseded) == 3 and superseded[deployed], superseded
    [credential] = query("carrack acme credential list", administrator)
    assert credential["CertificatesInUse"] == 1, credential


management_token = start_server()
check_vault_agent(management_token)
check_etcd(management_token)
check_certbot(management_token)
