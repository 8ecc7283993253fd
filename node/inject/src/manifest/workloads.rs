//! Finds and patches the pod or pod template of each built-in workload, and warns about annotations without effect.

use super::{error::ManifestProblem, shared_accounts::SharedAccounts, tree::Node};
use crate::{
    Settings,
    annotations::{self, INJECT, PREFIX},
    field::Field,
    patch_pod,
};

/// Maximum number of injected pods in one manifest. Each adds several kilobytes to the output.
pub(super) const PODS_MAX: usize = 10_000;

const USUAL_TEMPLATE_PATH: &[&str] = &["spec", "template"];

#[derive(Default)]
struct ObjectType {
    api_version: String,
    kind: String,
}

impl ObjectType {
    /// The items of a typed list, such as a `PodList`, may omit their type.
    fn from_object(object: &Node, default: &Self) -> Self {
        Self {
            api_version: object.text(&["apiVersion"]).unwrap_or(&default.api_version).into(),
            kind: object.text(&["kind"]).unwrap_or(&default.kind).into(),
        }
    }

    /// Returns the location of the pod or pod template, if this is a built-in workload.
    fn pod_path(&self) -> Option<&'static [&'static str]> {
        let group = self.api_version.split_once('/').map_or("", |(group, _)| group);

        match (group, self.kind.as_str()) {
            ("", "Pod") => Some(&[]),
            ("", "PodTemplate") => Some(&["template"]),
            ("", "ReplicationController")
            | ("apps", "Deployment" | "ReplicaSet" | "StatefulSet" | "DaemonSet")
            | ("batch", "Job") => Some(USUAL_TEMPLATE_PATH),
            ("batch", "CronJob") => Some(&["spec", "jobTemplate", "spec", "template"]),
            _ => None,
        }
    }
}

/// Patches the objects of one manifest.
pub(super) struct WorkloadPatcher<'a> {
    settings: &'a Settings,
    injected_pods: usize,
    shared_accounts: SharedAccounts,
    warnings: Vec<String>,
}

impl<'a> WorkloadPatcher<'a> {
    pub(super) fn new(settings: &'a Settings) -> Self {
        Self { settings, injected_pods: 0, shared_accounts: SharedAccounts::default(), warnings: Vec::new() }
    }

    /// Returns whether the object was changed.
    pub(super) fn patch(&mut self, object: &mut Node) -> Result<bool, ManifestProblem> {
        let injected_before = self.injected_pods;
        self.patch_object(object, &ObjectType::default())?;
        Ok(self.injected_pods > injected_before)
    }

    pub(super) fn into_warnings(mut self) -> Vec<String> {
        if self.injected_pods == 0 {
            self.warnings.push(format!(
                "nothing was injected: no pod or pod template has the annotation `{PREFIX}{INJECT}: \"true\"`, or \
                 all of them are already injected"
            ));
        }

        self.warnings.extend(self.shared_accounts.warnings());
        self.warnings
    }

    fn patch_object(&mut self, object: &mut Node, default_type: &ObjectType) -> Result<(), ManifestProblem> {
        let object_type = ObjectType::from_object(object, default_type);

        if let Some(item_kind) = object_type.kind.strip_suffix("List")
            && let Some(Node::Sequence(items)) = object.find_mut(&["items"])
        {
            let item_type = ObjectType { api_version: object_type.api_version, kind: item_kind.into() };
            return items.iter_mut().try_for_each(|item| self.patch_object(item, &item_type));
        }

        let name = object.text(&["metadata", "name"]).or_else(|| object.text(&["metadata", "generateName"]));
        let label = format!("{} {}", object_type.kind, name.unwrap_or("without a name"));

        let namespace = object.text(&["metadata", "namespace"]).unwrap_or_default().to_owned();
        if object_type.api_version == "v1" && object_type.kind == "Service" {
            self.shared_accounts.add_service(&namespace, &object.to_json());
        }

        let Some(path) = object_type.pod_path() else {
            self.check_unsupported_kind(object, &label);
            return Ok(());
        };

        self.check_annotation_location(object, path, &label);
        object.find_mut(path).map_or(Ok(()), |pod| self.add_sidecars(pod, &namespace, &label))
    }

    fn check_unsupported_kind(&mut self, object: &Node, label: &str) {
        if requests_injection(object, &[]) || requests_injection(object, USUAL_TEMPLATE_PATH) {
            self.warnings.push(format!(
                "{label} was not injected: its apiVersion and kind are not those of a built-in workload; the pods of \
                 a custom resource need the admission webhook"
            ));
        }
    }

    fn check_annotation_location(&mut self, object: &Node, pod_path: &[&str], label: &str) {
        let is_on_workload = (0..pod_path.len()).any(|length| requests_injection(object, &pod_path[..length]));

        if is_on_workload && inject_annotation(object, pod_path).is_none() {
            self.warnings.push(format!(
                "{label} was not injected: {PREFIX}{INJECT} is on the workload instead of its pod template; move \
                 it to {}.metadata.annotations",
                pod_path.join(".")
            ));
        }
    }

    fn add_sidecars(&mut self, pod: &mut Node, namespace: &str, label: &str) -> Result<(), ManifestProblem> {
        let refused = |cause| ManifestProblem::Pod { object: label.into(), cause: Box::new(cause) };
        let Some(injection) = patch_pod(&pod.to_json(), self.settings).map_err(refused)? else { return Ok(()) };

        self.injected_pods += 1;
        if self.injected_pods > PODS_MAX {
            return Err(ManifestProblem::TooManyPods);
        }

        for operation in injection.operations {
            if pod.add(&operation.path, operation.value.into()).is_none() {
                return Err(ManifestProblem::Unpatchable { object: label.into(), path: operation.path });
            }
        }

        self.shared_accounts.add_pod(namespace, label, &pod.to_json());
        self.warnings.extend(injection.warnings.iter().map(|warning| format!("{label}: {warning}")));
        Ok(())
    }
}

fn inject_annotation<'a>(object: &'a Node, path: &[&str]) -> Option<&'a str> {
    object.get(path)?.text(&["metadata", "annotations", &annotations::full_name(INJECT)])
}

/// An invalid value counts as a request, because it deserves the same warning.
fn requests_injection(object: &Node, path: &[&str]) -> bool {
    let map = object.get(path).and_then(|owner| owner.get(&["metadata", "annotations"]));
    map.is_some_and(|map| !matches!(annotations::requests_injection(&Field::root(&map.to_json())), Ok(false)))
}
