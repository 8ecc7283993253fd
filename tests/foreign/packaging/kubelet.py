"""A real Kubernetes API server, and the parts of a kubelet that turn a pod's specification into processes."""

import base64
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

from sandbox import GATEWAY, Container, Image, Network, get, run, wait_for


class Kubernetes:
    def __init__(self):
        self.network = Network()
        self.image = Image(self.network)
        self.ca = Path("certificates/apiserver.crt").resolve()
        run("openssl", "genrsa", "-out", "accounts.key", "2048")
        Path("tokens.csv").write_text("administrator,administrator,1,system:masters\n")
        api_server = f"""--bind-address {GATEWAY} --advertise-address {GATEWAY} --secure-port 443 --cert-dir certificates
            --etcd-servers http://127.0.0.1:2379 --token-auth-file tokens.csv --authorization-mode RBAC
            --service-account-issuer https://kubernetes.default.svc --service-account-key-file accounts.key
            --feature-gates PodCertificateRequest=true,ClusterTrustBundle=true
            --runtime-config certificates.k8s.io/v1alpha1=true,certificates.k8s.io/v1beta1=true
            --service-account-signing-key-file accounts.key --service-cluster-ip-range 10.96.0.0/16"""
        etcd = "--listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379"
        for variable, arguments in [("ETCD", etcd), ("KUBE_APISERVER", api_server)]:
            environment = {"PATH": os.environ["PATH"]}
            quiet = subprocess.DEVNULL
            subprocess.Popen([os.environ[variable], *arguments.split()], stdout=quiet, stderr=quiet, env=environment)
        config = {
            "clusters": [{"name": "test", "cluster": {"server": f"https://{GATEWAY}", "certificate-authority": str(self.ca)}}],
            "users": [{"name": "test", "user": {"token": "administrator"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        Path("kubeconfig").write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **config}))
        self.environment = {"HOME": str(Path.cwd()), "KUBECONFIG": "kubeconfig", "PATH": os.environ["PATH"]}
        wait_for("the API server", lambda: self.kubectl("get", "--raw", "/readyz"))

    def kubectl(self, *arguments, **options):
        return run(os.environ["KUBECTL"], *arguments, env=self.environment, **options).stdout

    def helm(self, *arguments, **options):
        return run(os.environ["HELM"], *arguments, env=self.environment, **options)

    def read(self, namespace, *what):
        return json.loads(self.kubectl("get", "--namespace", namespace, *what, "--ignore-not-found", "-o", "json") or "null")

    def create_namespace(self, name):
        self.kubectl("create", "namespace", name)
        self.kubectl("label", "namespace", name, "pod-security.kubernetes.io/enforce=restricted")
        self.kubectl("create", "serviceaccount", "default", "--namespace", name)

    def stateful_set_pods(self, namespace, name):
        spec = self.read(namespace, "statefulset", name)["spec"]
        pods = []
        for ordinal in range(spec["replicas"]):
            template, pod_name = json.loads(json.dumps(spec["template"])), f"{name}-{ordinal}"
            for claim in (claim["metadata"]["name"] for claim in spec["volumeClaimTemplates"]):
                template["spec"]["volumes"].append({"name": claim, "persistentVolumeClaim": {"claimName": f"{claim}-{pod_name}"}})
            template["spec"].update(hostname=pod_name, subdomain=spec["serviceName"])
            pods.append(Pod(self, namespace, pod_name, template))
        return pods


class Pod:
    """A pod whose object exists in the API server. Its containers run only after `start`."""

    def __init__(self, cluster, namespace, name, template):
        self.cluster, self.namespace, self.name, self.spec = cluster, namespace, name, template["spec"]
        self.host, self.container, self.volumes = f"{name}.{namespace}", None, {}
        self.sidecars = []
        labels = template["metadata"].get("labels", {})
        metadata = {"name": name, "namespace": namespace, "labels": labels}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {**self.spec, "nodeName": "node-1"}}
        cluster.kubectl("delete", "pod", name, "--namespace", namespace, "--ignore-not-found", "--force")
        cluster.kubectl("create", "--filename", "-", input=json.dumps(pod))
        self.token = self.create_token()
        self.links, names = {"KUBERNETES_SERVICE_HOST": GATEWAY, "KUBERNETES_SERVICE_PORT": "443"}, []
        for service in (cluster.read(namespace, "services") or {"items": []})["items"]:
            service_name, spec = service["metadata"]["name"], service["spec"]
            if spec["clusterIP"] != "None":
                prefix, port = service_name.upper().replace("-", "_"), spec["ports"][0]["port"]
                self.links[f"{prefix}_SERVICE_HOST"] = spec["clusterIP"]
                self.links[f"{prefix}_PORT"] = self.links[f"{prefix}_PORT_{port}_TCP"] = f"tcp://{spec['clusterIP']}:{port}"
            if spec["selector"].items() <= labels.items():
                names += [f"{service_name}.{namespace}.svc", f"{service_name}.{namespace}.svc.cluster.local"]
            if self.spec.get("subdomain") == service_name and spec.get("publishNotReadyAddresses"):
                names += [f"{name}.{service_name}.{namespace}.svc.cluster.local"]
        self.address = cluster.network.add_host(self.host, names)

    def create_token(self, audience=None):
        account = self.spec.get("serviceAccountName", "default")
        flags = ["--bound-object-kind", "Pod", "--bound-object-name", self.name] + (["--audience", audience] if audience else [])
        return self.cluster.kubectl("create", "token", account, "--namespace", self.namespace, *flags)

    def mount(self, volume):
        """Prepares a volume with the owner and the modes that the kubelet would give it."""
        path = Path("pods", self.host, volume["name"]).resolve()
        if claim := volume.get("persistentVolumeClaim"):
            path = Path("claims", self.namespace, claim["claimName"]).resolve()
        path.mkdir(parents=True, exist_ok=True)
        if "emptyDir" in volume:
            path.chmod(0o777)
        for projection in volume.get("projected", {}).get("sources", []):
            request = projection["serviceAccountToken"]
            (path / request["path"]).write_text(self.create_token(request.get("audience")))
        source = volume.get("secret") or volume.get("configMap")
        if source:
            kind = "secret" if "secret" in volume else "configmap"
            found = self.cluster.read(self.namespace, kind, source.get("secretName") or source["name"])
            assert found or source.get("optional"), f"{source} does not exist"
            for key, value in (found or {}).get("data", {}).items():
                (path / key).write_bytes(base64.b64decode(value) if kind == "secret" else value.encode())
                (path / key).chmod(source.get("defaultMode", 0o644))
        if (group := self.spec["securityContext"].get("fsGroup")) and "hostPath" not in volume:
            run("chgrp", "-R", group, path)
            run("chmod", "-R", "g+rX" if source else "g+rwX", path)
            run("find", path, "-type", "d", "-exec", "chmod", "g+s", "{}", "+")
        return path

    def command(self, container, arguments=None):
        fields = {"metadata.name": self.name, "metadata.namespace": self.namespace, "status.podIP": self.address, "status.podIPs": self.address}
        environment = dict(self.links)
        for variable in container.get("env", []):
            environment[variable["name"]] = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        arguments = arguments or [re.sub(r"\$\((\w+)\)", lambda name: environment[name[1]], it) for it in container["args"]]
        mounts = [(self.volumes[it["name"]], it["mountPath"], it.get("readOnly")) for it in container.get("volumeMounts", [])]
        mounts += [(self.volumes["account"], "/var/run/secrets/kubernetes.io/serviceaccount", True)]
        context, image = self.spec["securityContext"], self.cluster.image
        user = f"{context['runAsUser']}:{context['runAsGroup']}"
        return image.command(self.host, image.entrypoint + list(arguments), environment, mounts, user, context.get("fsGroup"))

    def start(self):
        self.initialize()
        self.container = Container(self.host, self.command(self.spec["containers"][0]))

    def initialize(self):
        """Prepares the volumes, and runs the init containers and the sidecars."""
        self.volumes = {volume["name"]: self.mount(volume) for volume in [*self.spec.get("volumes", []), {"name": "account"}]}
        (self.volumes["account"] / "namespace").write_text(self.namespace)
        (self.volumes["account"] / "token").write_text(self.token)
        shutil.copy(self.cluster.ca, self.volumes["account"] / "ca.crt")
        for container in self.spec.get("initContainers", []):
            if container.get("restartPolicy") == "Always":
                self.start_sidecar(container)
            else:
                run(*self.command(container))

    def start_sidecar(self, container):
        name = f"{container['name']}.{self.host}"
        self.sidecars.append(Container(name, self.command(container)))

        request = container["startupProbe"]["httpGet"]
        wait_for(f"{name} to start", lambda: get(self.address, request["port"], request["path"])[0] == 200)

    def execute(self, *arguments):
        return json.loads(run(*self.command(self.spec["containers"][0], [*arguments, "--format=json"])).stdout)

    def probe(self, kind):
        container = self.spec["containers"][0]
        request = container[kind]["httpGet"]
        port = next(port["containerPort"] for port in container["ports"] if port["name"] == request["port"])
        return get(self.address, port, request["path"])

    def wait_until_ready(self):
        wait_for(f"{self.name} to be ready", lambda: self.probe("readinessProbe")[0] == 200)
        assert self.probe("livenessProbe")[0] == self.probe("startupProbe")[0] == 200
