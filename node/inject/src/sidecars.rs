//! The two native sidecar containers, and their volumes.

use carrack_authority::{
    catalog::selection::{FOLLOW_POD_VARIABLE, MTLS_PORT_NAME, PROXY_CONTAINER as PROXY},
    transparent::{
        AGENT_METRICS_PORT, EXPLICIT_PORT, INBOUND_PORT, OUTBOUND_PORT, PROXY_METRICS_PORT, REDIRECT_CONTAINER,
        RULE_TEST_PORT, SIDECAR_GROUP,
    },
};
use serde_json::{Value, json};

use crate::{
    InjectError, Injection, Settings,
    annotations::{Annotations, HTTP_PORTS_KEY, PREFIX, SERVER_CA_KEY, SERVICE_PORT},
    field::Field,
    pod::Pod,
    ports::ServicePort,
    readiness::HealthCheck,
    resources,
    transparent::Transparency,
};

const AGENT: &str = "carrack-agent";

pub(crate) const RESERVED_PORTS: [(u16, &str); 3] =
    [(EXPLICIT_PORT, PROXY), (PROXY_METRICS_PORT, PROXY), (AGENT_METRICS_PORT, AGENT)];
/// The further ports that a transparent pod reserves.
pub(crate) const TRANSPARENT_PORTS: [(u16, &str); 3] =
    [(OUTBOUND_PORT, PROXY), (INBOUND_PORT, PROXY), (RULE_TEST_PORT, PROXY)];

pub(crate) const SOCKET_VOLUME: &str = "carrack-socket";
const DATA_VOLUME: &str = "carrack-agent-data";
const TOKEN_VOLUME: &str = "carrack-agent-token";
const CA_VOLUME: &str = "carrack-agent-ca";
const VOLUMES: [&str; 4] = [SOCKET_VOLUME, DATA_VOLUME, TOKEN_VOLUME, CA_VOLUME];

pub(crate) const SOCKET_DIRECTORY: &str = "/run/carrack";
pub(crate) const SOCKET_PATH: &str = "/run/carrack/agent.sock";
const DATA_DIRECTORY: &str = "/var/lib/carrack-agent";
const TOKEN_DIRECTORY: &str = "/var/run/secrets/carrack";
const TOKEN_FILE: &str = "token";
const CA_DIRECTORY: &str = "/etc/carrack/server-ca";
const CA_FILE: &str = "server-ca.pem";
const CA_CONFIG_MAP: &str = "carrack-server-ca";

pub(crate) const NAMESPACE_VARIABLE: &str = "POD_NAMESPACE";
const IP_VARIABLE: &str = "POD_IP";
const POD_ADDRESSES_VARIABLE: &str = "CARRACK_POD_ADDRESSES";

const IMAGE_BINARY: &str = "/usr/bin/carrack";
const IMAGE_USER: u32 = 65532;
/// Kubernetes' minimum. After its service account was recreated, a pod needs its next token to log in.
const TOKEN_TTL_SECONDS: u32 = 600;
/// The lifetime of a token for the Kubernetes API, which a pod gets if no audience is set.
const API_TOKEN_TTL_SECONDS: u32 = 3600;
/// The proxy would otherwise start one thread for each of the node's cores.
const PROXY_THREADS: u32 = 2;

/// Kubernetes' shortest period. The next container starts only after a probe has succeeded.
const STARTUP_PERIOD_SECONDS: u32 = 1;
/// An overloaded node can exceed the default of 1 s on every attempt.
const STARTUP_TIMEOUT_SECONDS: u32 = 10;
/// Outlasts the 5 minutes for which the agent retries its login, so that the agent exits with its own error.
const STARTUP_FAILURES_MAX: u32 = 600;

/// The validated inputs of a pod's sidecars.
pub(crate) struct Sidecars<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) pod: &'a Pod<'a>,
    pub(crate) annotations: &'a Annotations,
    pub(crate) service_port: Option<ServicePort<'a>>,
    /// `None` for a pod without a service port.
    pub(crate) health: Option<HealthCheck>,
    pub(crate) transparency: Option<Transparency<'a>>,
}

/// Refuses a pod that cannot run the sidecars.
pub(crate) fn check_platform(spec: &Field<'_>) -> Result<(), InjectError> {
    let spec = spec.value;
    if spec["hostNetwork"] == true {
        return Err(InjectError::HostNetwork);
    }
    if spec["os"]["name"] == "windows" || spec["nodeSelector"]["kubernetes.io/os"] == "windows" {
        return Err(InjectError::Windows);
    }
    Ok(())
}

/// Also refuses a pod that already uses the sidecars' names.
pub(crate) fn check_compatibility(pod: &Pod<'_>) -> Result<(), InjectError> {
    check_platform(&pod.spec)?;

    let mut container_names = pod.containers.iter().map(|container| container.name.as_str());
    if let Some(name) = container_names.find(|name| [AGENT, PROXY, REDIRECT_CONTAINER].contains(name)) {
        return Err(InjectError::NameCollision { kind: "container", name: name.into() });
    }

    let volume_names = pod.spec.member("volumes").item_strings("name")?;
    if let Some(name) = volume_names.into_iter().find(|name| VOLUMES.contains(name)) {
        return Err(InjectError::NameCollision { kind: "volume", name: name.into() });
    }

    Ok(())
}

impl Sidecars<'_> {
    pub(crate) fn add_to(&self, injection: &mut Injection) {
        let mut containers = Vec::from_iter(self.transparency.as_ref().map(|transparency| self.redirect(transparency)));
        containers.push(self.agent());
        if self.transparency.is_some() || self.service_port.is_some() || !self.annotations.upstreams.is_empty() {
            containers.push(self.proxy());
        } else {
            injection.warn("the pod has neither a service port nor upstreams, so it gets an agent but no proxy".into());
        }
        self.warn_about_qos_class(&containers, injection);
        self.warn_about_unused_http_ports(injection);

        injection.prepend(&self.pod.spec.member("initContainers"), containers);
        injection.append(&self.pod.spec.member("volumes"), self.volumes());
    }

    fn warn_about_qos_class(&self, sidecars: &[Value], injection: &mut Injection) {
        // If the pod has its own resources, they decide its class.
        let has_pod_resources = !self.pod.spec.value["resources"].is_null();
        let mut own_containers = self.pod.containers.iter().map(|container| container.field.value);
        if has_pod_resources || !own_containers.all(resources::is_guaranteed) {
            return;
        }

        if !sidecars.iter().all(resources::is_guaranteed) {
            injection.warn(format!(
                "the sidecars change the pod's QoS class from Guaranteed to Burstable; to keep it, give both equal \
                 requests and limits with {PREFIX}sidecar-{{agent,proxy}}-{{cpu,memory}}-{{request,limit}}"
            ));
        }
    }

    fn warn_about_unused_http_ports(&self, injection: &mut Injection) {
        let http_ports = &self.annotations.http_ports;
        let is_used =
            self.transparency.is_some() || self.service_port.is_some_and(|port| http_ports.contains(&port.number));

        if !http_ports.is_empty() && !is_used {
            injection.warn(format!(
                "{HTTP_PORTS_KEY} lists no port that the mesh forwards to, so the proxy parses no HTTP; list the port \
                 of {PREFIX}{SERVICE_PORT}"
            ));
        }
    }

    /// Returns the only privileged container. It exits before the sidecars start.
    fn redirect(&self, transparency: &Transparency<'_>) -> Value {
        let mut redirect = self.base_container(REDIRECT_CONTAINER);
        redirect["args"] = transparency.redirect_arguments().into();
        redirect["env"] = json!([pod_field_variable(NAMESPACE_VARIABLE, "metadata.namespace")]);
        redirect["resources"] = self.annotations.agent_resources.to_json();

        let context = &mut redirect["securityContext"];
        context["capabilities"]["add"] = json!(["NET_ADMIN"]);
        context["runAsUser"] = json!(0);
        context["runAsNonRoot"] = json!(false);

        redirect
    }

    fn agent(&self) -> Value {
        let mut agent = self.base_sidecar(AGENT);
        agent["env"] = shared_variables().into();
        agent["resources"] = self.annotations.agent_resources.to_json();
        agent["ports"] = json!([{"name": AGENT, "containerPort": AGENT_METRICS_PORT}]);
        agent["startupProbe"] = startup_probe("/readyz", AGENT_METRICS_PORT);

        agent["args"] = json!([
            "agent",
            "--sidecar",
            format!("--login={}", self.settings.auth_method),
            format!("--bearer-token-file={TOKEN_DIRECTORY}/{TOKEN_FILE}"),
            format!("--http-addr={}", self.settings.server_url),
            format!("--cacert={CA_DIRECTORY}/{CA_FILE}"),
            // Root owns the volume, so only a subdirectory can be private.
            format!("--data-dir={DATA_DIRECTORY}/data"),
            format!("--advertise-address=$({IP_VARIABLE})"),
            format!("--listen-metrics=[::]:{AGENT_METRICS_PORT}"),
        ]);

        agent["volumeMounts"] = json!([
            {"name": SOCKET_VOLUME, "mountPath": SOCKET_DIRECTORY},
            {"name": DATA_VOLUME, "mountPath": DATA_DIRECTORY},
            {"name": TOKEN_VOLUME, "mountPath": TOKEN_DIRECTORY, "readOnly": true},
            {"name": CA_VOLUME, "mountPath": CA_DIRECTORY, "readOnly": true},
        ]);

        agent
    }

    fn proxy(&self) -> Value {
        let mut proxy = self.base_sidecar(PROXY);
        proxy["args"] = self.proxy_arguments().into();
        proxy["env"] = [shared_variables(), self.proxy_variables()].concat().into();
        proxy["resources"] = self.annotations.proxy_resources.to_json();
        proxy["volumeMounts"] = json!([read_only_socket_mount()]);
        // /readyz would deadlock: it waits for the application, which starts only after this probe succeeds.
        proxy["startupProbe"] = startup_probe("/startupz", PROXY_METRICS_PORT);

        let mut ports = vec![json!({"name": PROXY, "containerPort": PROXY_METRICS_PORT})];
        if self.service_port.is_some() {
            ports.push(json!({"name": MTLS_PORT_NAME, "containerPort": EXPLICIT_PORT}));

            // A sidecar receives SIGTERM only after the application exits, but its hook runs immediately.
            let command = json!([IMAGE_BINARY, "proxy", "--deregister", format!("--socket={SOCKET_PATH}")]);
            proxy["lifecycle"] = json!({"preStop": {"exec": {"command": command}}});
        }
        proxy["ports"] = ports.into();

        proxy
    }

    fn proxy_arguments(&self) -> Vec<String> {
        let mut arguments = vec![
            "proxy".into(),
            format!("--socket={SOCKET_PATH}"),
            format!("--threads={PROXY_THREADS}"),
            format!("--listen-metrics=[::]:{PROXY_METRICS_PORT}"),
        ];
        if let Some(service) = &self.annotations.service {
            arguments.push(format!("--service={}", service.as_str()));
        }

        if let Some(port) = self.service_port {
            arguments.extend([
                format!("--listen=[::]:{EXPLICIT_PORT}"),
                format!("--to=localhost:{}", port.number),
                "--register".into(),
                format!("--register-address=$({IP_VARIABLE})"),
            ]);
        }
        if self.service_port.is_some() || self.transparency.is_some() {
            arguments.extend(self.annotations.http_ports.iter().map(|port| format!("--http-port={port}")));
        }
        if let Some(HealthCheck { http: Some(check), .. }) = &self.health {
            arguments.extend([format!("--check={}", check.to_argument()), "--check-allow-redirects".into()]);
        }

        for upstream in &self.annotations.upstreams {
            arguments.push(format!("--upstream={}", upstream.to_argument()));
        }
        arguments.extend(self.transparency.iter().flat_map(Transparency::proxy_arguments));
        arguments
    }

    fn proxy_variables(&self) -> Vec<Value> {
        let mut variables = Vec::new();
        if self.service_port.is_some() && !self.annotations.forwards_to_localhost {
            variables.push(pod_field_variable(POD_ADDRESSES_VARIABLE, "status.podIPs"));
        }
        if let Some(HealthCheck { follow_pod: Some(mode), .. }) = &self.health {
            variables.push(json!({"name": FOLLOW_POD_VARIABLE, "value": mode}));
        }
        variables.extend(self.transparency.iter().flat_map(|_| Transparency::proxy_variables()));
        variables
    }

    /// Returns the fields that both sidecars share. There is no readiness probe, so a server outage leaves pods ready.
    fn base_sidecar(&self, name: &str) -> Value {
        let mut container = self.base_container(name);
        container["restartPolicy"] = json!("Always");

        // Any other user is inherited, because a cluster may restrict each namespace to a range of user IDs.
        if self.pod.spec.value["securityContext"]["runAsUser"] == 0 {
            container["securityContext"]["runAsUser"] = json!(IMAGE_USER);
        }

        // The rules exempt a group, because the sidecars can have the application's user ID.
        if self.transparency.is_some() {
            container["securityContext"]["runAsGroup"] = json!(SIDECAR_GROUP);
        }

        container
    }

    fn base_container(&self, name: &str) -> Value {
        let mut container = json!({
            "name": name,
            "image": self.settings.image,
            // Only the image's user can enter the default working directory.
            "workingDir": "/",
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "capabilities": {"drop": ["ALL"]},
                "readOnlyRootFilesystem": true,
                "runAsNonRoot": true,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
        });

        if let Some(policy) = &self.settings.image_pull_policy {
            container["imagePullPolicy"] = json!(policy);
        }

        container
    }

    fn volumes(&self) -> Vec<Value> {
        // Each login sends this token to the servers, so it should not be valid for the Kubernetes API.
        let token = match &self.settings.token_audience {
            Some(audience) => json!({"path": TOKEN_FILE, "audience": audience, "expirationSeconds": TOKEN_TTL_SECONDS}),
            None => json!({"path": TOKEN_FILE, "expirationSeconds": API_TOKEN_TTL_SECONDS}),
        };

        let ca_volume = if self.settings.ca_pem.is_some() {
            let source = json!({"fieldPath": format!("metadata.annotations['{SERVER_CA_KEY}']")});
            json!({"name": CA_VOLUME, "downwardAPI": {"items": [{"path": CA_FILE, "fieldRef": source}]}})
        } else {
            json!({"name": CA_VOLUME, "configMap": {"name": CA_CONFIG_MAP}})
        };

        // Memory keeps the agent's key off the node's disk, and its syncs out of the pod's startup time.
        vec![
            json!({"name": SOCKET_VOLUME, "emptyDir": {"medium": "Memory"}}),
            json!({"name": DATA_VOLUME, "emptyDir": {"medium": "Memory"}}),
            json!({"name": TOKEN_VOLUME, "projected": {"sources": [{"serviceAccountToken": token}]}}),
            ca_volume,
        ]
    }
}

fn shared_variables() -> Vec<Value> {
    vec![pod_field_variable(IP_VARIABLE, "status.podIP"), pod_field_variable(NAMESPACE_VARIABLE, "metadata.namespace")]
}

pub(crate) fn pod_field_variable(name: &str, field_path: &str) -> Value {
    json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": field_path}}})
}

pub(crate) fn read_only_socket_mount() -> Value {
    json!({"name": SOCKET_VOLUME, "mountPath": SOCKET_DIRECTORY, "readOnly": true})
}

fn startup_probe(path: &str, port: u16) -> Value {
    json!({
        "httpGet": {"path": path, "port": port},
        "periodSeconds": STARTUP_PERIOD_SECONDS,
        "timeoutSeconds": STARTUP_TIMEOUT_SECONDS,
        "failureThreshold": STARTUP_FAILURES_MAX,
    })
}
