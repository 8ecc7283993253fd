//! The fields that a server keeps of each watched object. All other fields are skipped while parsing.

use carrack_authority::catalog::selection::{self, Labels, MeshRole, PROXY_CONTAINER, SERVICE_ANNOTATION};
use serde::{Deserialize, de::DeserializeOwned};

use super::{ANNOTATED, MESH_LABEL};
use crate::auth::kubernetes::account::is_namespace;

/// The approximate memory of an object and of each of its labels, without their text.
const OBJECT_OVERHEAD_BYTES: usize = 1024;
const LABEL_OVERHEAD_BYTES: usize = 64;

/// A kind of object that a server can watch.
pub trait WatchedObject: DeserializeOwned + Send + Sync {
    /// The name of the kind in a path.
    const RESOURCE: &'static str;
    const LABEL_SELECTOR: Option<&'static str> = None;

    fn uid(&self) -> &str;

    /// Returns the approximate memory that the object takes.
    fn bytes(&self) -> usize;

    /// Returns whether the object has no effect on the mesh, so that it need not be kept.
    fn is_irrelevant(&self) -> bool;
}

#[derive(Clone, Debug, Deserialize)]
#[serde(from = "Object<PodSpec>")]
pub struct WatchedPod {
    pub uid: String,
    pub version: u64,
    pub is_ready: bool,
    pub pod: selection::Pod,
    has_finished: bool,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(from = "Object<ServiceSpec>")]
pub struct WatchedService {
    uid: String,
    pub version: u64,
    pub service: selection::Service,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(from = "Object<NamespaceSpec>")]
pub struct WatchedNamespace {
    pub uid: String,
    pub name: String,
    pub(super) is_enrolled: bool,
}

#[derive(Deserialize)]
struct Object<S> {
    metadata: Metadata,
    #[serde(default)]
    spec: S,
    #[serde(default)]
    status: Status,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    name: String,
    uid: String,
    #[serde(default)]
    resource_version: String,
    #[serde(default)]
    labels: Labels,
    #[serde(default)]
    annotations: Labels,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    phase: String,
    conditions: Vec<Condition>,
}

#[derive(Deserialize)]
struct Condition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodSpec {
    service_account_name: String,
    init_containers: Vec<Container>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Container {
    name: String,
    ports: Vec<Named>,
    env: Vec<Named>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Named {
    name: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ServiceSpec {
    #[serde(rename = "type")]
    kind: String,
    selector: Labels,
}

#[derive(Default, Deserialize)]
struct NamespaceSpec {}

impl Metadata {
    /// Returns zero for an API server whose versions are not numbers. They are then all equally recent.
    fn version(&self) -> u64 {
        self.resource_version.parse().unwrap_or_default()
    }
}

impl PodSpec {
    fn mesh_role(&self) -> MeshRole {
        let Some(proxy) = self.init_containers.iter().find(|container| container.name == PROXY_CONTAINER) else {
            return MeshRole::NotServing;
        };

        let contains = |list: &[Named], name: &str| list.iter().any(|item| item.name == name);
        MeshRole::of_proxy(|port| contains(&proxy.ports, port), |variable| contains(&proxy.env, variable))
    }
}

impl From<Object<PodSpec>> for WatchedPod {
    fn from(Object { mut metadata, spec, status }: Object<PodSpec>) -> Self {
        let version = metadata.version();
        let is_ready =
            status.conditions.iter().any(|condition| condition.kind == "Ready" && condition.status == "True");
        let has_finished = matches!(status.phase.as_str(), "Succeeded" | "Failed");

        let pod = selection::Pod {
            role: spec.mesh_role(),
            account: spec.service_account_name,
            annotated_service: metadata.annotations.remove(SERVICE_ANNOTATION).unwrap_or_default(),
            labels: metadata.labels,
        };
        Self { uid: metadata.uid, version, is_ready, pod, has_finished }
    }
}

impl From<Object<ServiceSpec>> for WatchedService {
    fn from(Object { metadata, spec, .. }: Object<ServiceSpec>) -> Self {
        let version = metadata.version();

        // Kubernetes ignores the selector of this type.
        let selector = if spec.kind == "ExternalName" { Labels::new() } else { spec.selector };
        Self { uid: metadata.uid, version, service: selection::Service { name: metadata.name, selector } }
    }
}

impl From<Object<NamespaceSpec>> for WatchedNamespace {
    fn from(Object { metadata, status, .. }: Object<NamespaceSpec>) -> Self {
        let has_label = metadata.labels.get(MESH_LABEL).is_some_and(|mode| mode == ANNOTATED);

        // A terminating namespace accepts neither pods nor a ConfigMap.
        let is_enrolled = has_label && status.phase != "Terminating" && is_namespace(&metadata.name);
        Self { uid: metadata.uid, name: metadata.name, is_enrolled }
    }
}

fn label_bytes(labels: &Labels) -> usize {
    labels.iter().map(|(key, value)| LABEL_OVERHEAD_BYTES + key.len() + value.len()).sum()
}

impl WatchedObject for WatchedPod {
    const RESOURCE: &'static str = "pods";

    fn uid(&self) -> &str {
        &self.uid
    }

    fn bytes(&self) -> usize {
        OBJECT_OVERHEAD_BYTES + self.pod.annotated_service.len() + label_bytes(&self.pod.labels)
    }

    fn is_irrelevant(&self) -> bool {
        self.has_finished
    }
}

impl WatchedObject for WatchedService {
    const RESOURCE: &'static str = "services";

    fn uid(&self) -> &str {
        &self.uid
    }

    fn bytes(&self) -> usize {
        OBJECT_OVERHEAD_BYTES + label_bytes(&self.service.selector)
    }

    fn is_irrelevant(&self) -> bool {
        self.service.selector.is_empty()
    }
}

impl WatchedObject for WatchedNamespace {
    const RESOURCE: &'static str = "namespaces";
    const LABEL_SELECTOR: Option<&'static str> = Some(MESH_LABEL);

    fn uid(&self) -> &str {
        &self.uid
    }

    fn bytes(&self) -> usize {
        OBJECT_OVERHEAD_BYTES
    }

    fn is_irrelevant(&self) -> bool {
        !self.is_enrolled
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::catalog::selection::{FOLLOW_POD_VARIABLE, MTLS_PORT_NAME};
    use serde_json::{Value, json};

    use super::*;

    fn parse<T: WatchedObject>(mut object: Value) -> T {
        object["metadata"]["name"] = json!("web");
        object["metadata"]["uid"] = json!("1");
        serde_json::from_value(object).unwrap()
    }

    #[test]
    fn a_pods_role_comes_from_its_proxy() {
        let role = |proxy: Value| parse::<WatchedPod>(json!({ "spec": { "initContainers": [proxy] } })).pod.role;
        let ports = json!([{ "containerPort": 1 }, { "name": MTLS_PORT_NAME }]);

        assert_eq!(role(json!({ "name": "other", "ports": ports })), MeshRole::NotServing);
        assert_eq!(role(json!({ "name": PROXY_CONTAINER })), MeshRole::NotServing);
        assert_eq!(role(json!({ "name": PROXY_CONTAINER, "ports": ports })), MeshRole::OwnCheck);

        let following = json!({ "name": PROXY_CONTAINER, "ports": ports, "env": [{ "name": FOLLOW_POD_VARIABLE }] });
        assert_eq!(role(following), MeshRole::FollowsKubernetes);
    }

    #[test]
    fn only_the_ready_condition_makes_a_pod_ready() {
        let is_ready = |kind: &str, status: &str| {
            parse::<WatchedPod>(json!({ "status": { "conditions": [{ "type": kind, "status": status }] } })).is_ready
        };

        assert!(is_ready("Ready", "True"));
        assert!(!is_ready("Ready", "Unknown") && !is_ready("ContainersReady", "True"));
    }

    #[test]
    fn objects_without_an_effect_are_not_kept() {
        let labeled = |mode: &str, phase: &str| json!({ "metadata": { "labels": { MESH_LABEL: mode } }, "status": { "phase": phase } });
        assert!(!parse::<WatchedNamespace>(labeled(ANNOTATED, "Active")).is_irrelevant());
        assert!(parse::<WatchedNamespace>(labeled(ANNOTATED, "Terminating")).is_irrelevant());
        assert!(parse::<WatchedNamespace>(labeled("true", "Active")).is_irrelevant());

        let external = json!({ "spec": { "type": "ExternalName", "selector": { "app": "web" } } });
        assert!(parse::<WatchedService>(external).is_irrelevant());
        assert!(parse::<WatchedPod>(json!({ "status": { "phase": "Failed" } })).is_irrelevant());
    }
}
