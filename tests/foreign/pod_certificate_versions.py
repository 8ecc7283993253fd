"""Runs the signer against mock API servers of Kubernetes 1.35 to 1.37, and validates every object with their schemas.

Each mock pages its lists, expires its first continuation and its watches, and rejects each first status as a conflict.
"""

import base64
import json
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlparse

import kubernetes_validate
import requests
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

SIGNER = "carrack.example/mesh"
GROUP = "certificates.k8s.io"
P256 = ec.generate_private_key(ec.SECP256R1())


def carrack(method, path, body=None, status=200):
    response = requests.request(method, f"http://{sys.argv[1]}/v1/{path}", json=body, headers={"X-Consul-Token": sys.argv[2]}, timeout=60)
    assert response.status_code == status, response.text
    return response


def wait_for(what, condition):
    for _ in range(1200):
        if condition():
            return
        time.sleep(0.1)
    raise TimeoutError(f"{what}: {carrack('GET', 'carrack/status').json()['Problems']}")


def encode(data):
    return base64.b64encode(data).decode()


class Handler(BaseHTTPRequestHandler):
    def respond(self):
        body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")
        url = urlparse(self.path)
        status, response = self.server.route(url.path.strip("/").split("/"), parse_qs(url.query), body)
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(response).encode() + b"\n")

    do_GET = do_POST = do_PUT = do_PATCH = respond

    def log_message(self, *_):
        pass


class ApiServer(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self, version):
        super().__init__(("127.0.0.1", 0), Handler)
        self.version, self.served = version, []
        self.requests, self.conflicts, self.bundle, self.has_expired = {}, {}, None, False
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def add(self, name, key, uses_stub, **spec):
        if uses_stub:
            digest = None if isinstance(key, ed25519.Ed25519PrivateKey) else hashes.SHA256()
            stub = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, digest)
            spec["stubPKCS10Request"] = encode(stub.public_bytes(Encoding.DER))
        else:
            public_key = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
            spec |= {"pkixPublicKey": encode(public_key), "proofOfPossession": encode(b"verified")}
        identity = {"podName": name, "podUID": name, "serviceAccountName": name, "serviceAccountUID": "1"}
        self.requests[name] = {
            "kind": "PodCertificateRequest",
            "metadata": {"namespace": "shop", "name": name, "uid": name, "resourceVersion": "1"},
            "spec": {"signerName": SIGNER, "nodeName": "n1", "nodeUID": "1"} | identity | spec,
        }

    def convert(self, name, version):
        stored = self.requests[name]
        spec = {key: value for key, value in stored["spec"].items() if version != "v1" or key not in ["pkixPublicKey", "proofOfPossession"]}
        return stored | {"apiVersion": f"{GROUP}/{version}", "spec": spec}

    def route(self, path, query, body):
        match path:
            case [*_, "selfsubjectaccessreviews"]:
                return 201, {"status": {"allowed": True}}
            case [*_, "serviceaccounts", name]:
                return 200, {"metadata": {"namespace": "shop", "name": name, "uid": "1"}}
            case [_, _, version] if version in self.served:
                return 200, {"resources": [{"name": "podcertificaterequests"}, {"name": "clustertrustbundles"}]}
            case [_, _, self.version, "clustertrustbundles", _]:
                self.bundle = body
                return 200, body
            case [_, _, self.version, "podcertificaterequests"] if query["fieldSelector"] == [f"spec.signerName={SIGNER}"]:
                return self.list(query)
            case [_, _, version, _, "shop", _, name]:
                return 200, self.convert(name, version)
            case [_, _, version, _, "shop", _, name, "status"] if body["apiVersion"] == f"{GROUP}/{version}":
                self.requests[name]["metadata"]["resourceVersion"] = "2"
                if body["metadata"]["resourceVersion"] != "2":
                    self.conflicts[name] = body
                    return 409, {"reason": "Conflict", "message": "the object has been modified"}
                self.requests[name] = body
                return 200, body
        return 404, {"reason": "NotFound"}

    def list(self, query):
        if "watch" in query:
            return 200, {"type": "ERROR", "object": {"code": 410}}
        start = int(query.get("continue", ["+&0"])[0].removeprefix("+&"))
        if start and not self.has_expired:
            self.has_expired = True
            return 410, {"reason": "Expired"}
        names = [*self.requests][start:]
        metadata = {"resourceVersion": "1", "continue": f"+&{start + 3}" if names[3:] else ""}
        return 200, {"metadata": metadata, "items": [self.convert(name, self.version) for name in names[:3]]}


carrack("PUT", "acl/role", {"Name": "team", "ServiceIdentities": [{"ServiceName": "role"}]})
carrack("PUT", "acl/policy", {"Name": "deny", "Rules": 'service_prefix "" { policy = "deny" } service "denied" { policy = "deny" }'})
RULES = [
    ("pod.name != role", "service", "${serviceaccount.name}"),
    ("pod.name == role or pod.name == ambiguous", "role", "team"),
    ("pod.name == denied", "policy", "deny"),
]
CASES = [
    ("ed25519", ed25519.Ed25519PrivateKey.generate(), {}, "Issued"),
    ("rsa", rsa.generate_private_key(65537, 3072), {}, "Issued"),
    ("role", P256, {}, "Issued"),
    ("p521", ec.generate_private_key(ec.SECP521R1()), {}, "UnsupportedKeyType"),
    ("annotated", P256, {"unverifiedUserAnnotations": {"example.org/name": "db"}}, "InvalidUnverifiedUserAnnotations"),
    ("ambiguous", P256, {}, "AmbiguousIdentity"),
    ("denied", P256, {}, "PermissionDenied"),
    ("recreated", P256, {"serviceAccountUID": "0"}, "ServiceAccountNotFound"),
]


def check(release, version):
    server, has_stubs = ApiServer(version), release != "1.35"
    token = ".".join(encode(part).rstrip("=") for part in [b'{"alg":"RS256"}', b'{"sub":"reviewer"}', b"signed"])
    config = {"Host": f"http://127.0.0.1:{server.server_port}", "ServiceAccountJWT": token}
    method = {"Name": "k8s", "Type": "kubernetes", "Config": config | {"SignerName": SIGNER}}
    carrack("PUT", "acl/auth-method", method)
    assert "already signs" in carrack("PUT", "acl/auth-method", method | {"Name": "second"}, 400).text
    for selector, kind, name in RULES:
        carrack("PUT", "acl/binding-rule", {"AuthMethod": "k8s", "Selector": selector, "BindType": kind, "BindName": name})
    wait_for("the feature gate advice", lambda: "--feature-gates" in carrack("GET", "carrack/status").text)

    def wait_for_answers():
        wait_for("answers", lambda: all("status" in request for request in server.requests.values()))

    for name, key, spec, _ in CASES:
        server.add(name, key, has_stubs, **spec)
    server.served = [version, "v1beta1"]
    wait_for_answers()
    server.add("old-kubelet", P256, False, **({"stubPKCS10Request": ""} if has_stubs else {}))
    wait_for_answers()
    for name, key, _, reason in [*CASES, ("old-kubelet", P256, {}, "Issued")]:
        status = server.requests[name]["status"]
        assert status["conditions"][0]["reason"] == reason, status
        if reason == "Issued":
            assert status["certificateChain"] == server.conflicts[name]["status"]["certificateChain"]
            leaf = x509.load_pem_x509_certificate(status["certificateChain"].encode())
            assert leaf.public_key() == key.public_key()
            assert leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value[0].value.endswith(f"/svc/{name}")
    for written in [server.bundle, *(server.requests[name] for name in ["role", "annotated", "old-kubelet"])]:
        assert kubernetes_validate.validate(written, release, strict=True) == release
    wait_for("no problem", lambda: "pod_signer_failing" not in carrack("GET", "carrack/status").text)
    carrack("DELETE", "acl/auth-method/k8s")


check("1.35", "v1beta1")
check("1.36", "v1beta1")
check("1.37", "v1")
