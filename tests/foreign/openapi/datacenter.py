"""Starts a server in the current network namespace, which must have no other interface than loopback."""

import contextlib
import json
import socket
import subprocess
import sys
import tempfile
import time

URL = "http://127.0.0.1:8500"
DESCRIPTION = f"{URL}/v1/carrack/openapi.json"
CARRACK = sys.argv[1]


def wait_for(what, condition):
    deadline = time.monotonic() + 60
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.2)
    return result


def carrack(token, *arguments):
    """Runs a command, and returns its JSON output, or None if it fails."""
    environment = {"CARRACK_TOKEN": token} if token else {}
    command = [CARRACK, "--format", "json", *arguments]
    result = subprocess.run(command, env=environment, capture_output=True, check=False)
    return json.loads(result.stdout) if result.returncode == 0 else None


@contextlib.contextmanager
def server():
    """Yields the secret of a management token."""
    # Generated requests contain URLs, which the server must not be able to reach.
    assert [name for _, name in socket.if_nameindex() if name.startswith(("eth", "en", "wl"))] == []
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with tempfile.TemporaryDirectory() as directory, open(f"{directory}/log", "w+") as log:
        flags = ["--bootstrap", "--without-recovery", "--node-name", "a", "--trust-domain", "example.org"]
        flags += ["--listen-address", "127.0.0.1"]
        process = subprocess.Popen([CARRACK, "server", "--data-dir", f"{directory}/a", *flags], stdout=log, stderr=log)
        try:
            token = wait_for("the server", lambda: carrack(None, "acl", "bootstrap"))["SecretID"]
            wait_for("an issuer", lambda: carrack(token, "leaf", "get", "web", "--out", f"{directory}/web"))
            yield token
            assert process.poll() is None, "the server has exited"
        finally:
            process.kill()
            process.wait()
            log.seek(0)
            panics = [line for line in log if "panicked" in line]
            assert not panics, panics
