"""Generates a Python client from the description. With it, creates a token, signs a CSR and follows a rotation."""

import importlib
import os
import pathlib
import subprocess
import sys
import tempfile

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from datacenter import DESCRIPTION, URL, server, wait_for

IDENTITY = "spiffe://example.org/ns/default/dc/dc1/svc/api"


def generate(directory):
    programs = pathlib.Path(sys.executable).parent
    output = ["--meta", "none", "--output-path", f"{directory}/generated", "--fail-on-warning"]
    command = [programs / "openapi-python-client", "generate", "--url", DESCRIPTION, *output]
    subprocess.run(command, env={"PATH": f"{programs}:{os.environ['PATH']}"}, stdout=sys.stderr, check=True)
    sys.path.append(directory)
    return importlib.import_module("generated"), importlib.import_module("generated.models")


def call(operation, client, **arguments):
    response = importlib.import_module(f"generated.api.{operation}").sync_detailed(client=client, **arguments)
    assert response.status_code == 200, response
    return response.parsed


def sign(client):
    """Returns the issuer of a new certificate."""
    key = ec.generate_private_key(ec.SECP256R1())
    names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(IDENTITY)])
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).add_extension(names, critical=True)
    csr = builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()
    signed = call("certificates.sign_csr", client, body=models.SignRequest(csr=csr, ttl="1h"))
    leaf, issuer = (x509.load_pem_x509_certificate(pem.encode()) for pem in [signed.cert_pem, signed.chain_pem])
    assert signed.spiffe_id == IDENTITY and leaf.public_key() == key.public_key()
    leaf.verify_directly_issued_by(issuer)
    return issuer


with server() as secret, tempfile.TemporaryDirectory() as directory:
    generated, models = generate(directory)
    operator = generated.AuthenticatedClient(URL, secret)
    request = models.TokenRequest(service_identities=[models.ServiceIdentityEntryInput(service_name="api")])
    service = generated.AuthenticatedClient(URL, call("access.create_token", operator, body=request).secret_id)
    former_issuer = sign(service)

    # The response to this write has an empty body, which the client must not parse.
    call("rotation.write_ca_config", operator, body=models.CaConfigRequest(provider="builtin"))

    def status():
        return call("rotation.read_ca_status", operator)

    options = models.RotationOptions(key_type="ed25519", pause_before="activate")
    started = call("rotation.start_rotation", operator, body=options)
    assert [warning.code for warning in started.warning_details] == ["ed25519_root"], started
    wait_for("the pause", lambda: [wait.kind for wait in status().rotation.wait_details] == ["paused"])
    call("rotation.control_rotation", operator, id=str(started.id), body=models.RotationControlRequest(action="resume"))
    wait_for("the rotation", lambda: status().rotation is None)
    finished = status().last_rotation
    assert (finished.id, finished.phase) == (started.id, "finished"), finished

    roots = call("rotation.list_roots", service)
    (active,) = (x509.load_pem_x509_certificate(root.root_cert.encode()) for root in roots.roots if root.active)
    assert roots.active_root_id == finished.root_id
    issuer = sign(service)
    assert issuer != former_issuer
    issuer.verify_directly_issued_by(active)
