"""Sends generated requests to every route. No response may be a 500, or differ from the description."""

import pathlib
import subprocess
import sys
import tempfile

from datacenter import DESCRIPTION, carrack, server

CONFIG = """
[parameters]
# As in Consul, an unknown datacenter is a 500.
"query.dc" = "dc1"
"query.wait" = "1ms"
# As in Vault, these select the status of a health check. The caller could request a 500, or a 204 without a body.
"query.activecode" = 200
"query.sealedcode" = 503

[checks]
enabled = false
not_a_server_error = { enabled = true, expected-statuses = ["2xx", "3xx", "4xx", "501", "503"] }
status_code_conformance.enabled = true
content_type_conformance.enabled = true
response_schema_conformance.enabled = true
"""
# Lists and reads of existing objects exercise more of the response schemas.
SETUP = [
    "namespace create shop",
    'acl policy create --name web --rules service"web"{policy="write"}',
    "acl role create --name web --policy web --service-identity api:dc1 --node-identity host:dc1",
    "acl token create --role web --ttl 1h",
    "intention create api web --allow",
    "service names web --dns web.example.org",
    "token agent --node host",
    "jwt get web --audience test",
    "leaf revoke --spiffe-id spiffe://example.org/ns/default/dc/dc1/svc/web",
    "ca rotate --pause-before activate",
]

with server() as token, tempfile.TemporaryDirectory() as directory:
    for command in SETUP:
        assert carrack(token, *command.split()) is not None, command
    schemathesis = pathlib.Path(sys.executable).with_name("schemathesis")
    options = ["--header", f"Authorization: Bearer {token}", "--max-examples", "30", "--continue-on-failure"]
    existing = '[parameters]\n"path.name" = "web"\n"path.service" = "web"\n"path.server" = "a"'
    # Generated requests reuse the IDs in responses, so these operations can disable the test's own token.
    token_writes = "^(delete|update)_token$"
    exit_codes = []
    for config, selection in [
        (CONFIG.replace("[parameters]", existing), ["--include-method", "GET", "--phases", "coverage"]),
        (CONFIG, ["--exclude-operation-id-regex", token_writes, "--phases", "coverage,fuzzing"]),
        (CONFIG, ["--include-operation-id-regex", token_writes, "--phases", "coverage,fuzzing"]),
    ]:
        assert carrack(token, "acl", "token", "list"), "the token has lost its permissions"
        pathlib.Path(directory, "schemathesis.toml").write_text(config)
        command = [schemathesis, "run", DESCRIPTION, *options, *selection]
        exit_codes.append(subprocess.run(command, cwd=directory, stdout=sys.stderr, check=False, timeout=1800).returncode)
    assert not any(exit_codes)
