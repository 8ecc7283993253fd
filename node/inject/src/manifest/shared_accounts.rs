//! Warns about workloads whose Services distinguish them, although their service account makes them one service.

use std::collections::BTreeMap;

use carrack_authority::catalog::selection::{self, Labels, MeshRole, Pod, SERVICE_ANNOTATION, Service};
use serde_json::Value;

use crate::error::excerpt;

/// The Services and injected pods of a manifest, by namespace. An object without a namespace has the empty one.
#[derive(Default)]
pub(super) struct SharedAccounts {
    pods: BTreeMap<String, Vec<(String, Pod)>>,
    services: BTreeMap<String, Vec<Service>>,
}

impl SharedAccounts {
    pub(super) fn add_service(&mut self, namespace: &str, object: &Value) {
        if object["spec"]["type"] == "ExternalName" {
            return;
        }

        let name = excerpt(object["metadata"]["name"].as_str().unwrap_or_default());
        let service = Service { name, selector: labels(&object["spec"]["selector"]) };
        self.services.entry(namespace.into()).or_default().push(service);
    }

    /// Adds a pod or a pod template that has its sidecars. `label` names its workload in a warning.
    pub(super) fn add_pod(&mut self, namespace: &str, label: &str, pod: &Value) {
        let names = ["serviceAccountName", "serviceAccount"].map(|key| pod["spec"][key].as_str().unwrap_or_default());
        let account = names.into_iter().find(|name| !name.is_empty()).unwrap_or("default");

        let pod = Pod {
            account: excerpt(account),
            annotated_service: pod["metadata"]["annotations"][SERVICE_ANNOTATION].as_str().unwrap_or_default().into(),
            labels: labels(&pod["metadata"]["labels"]),
            role: mesh_role(pod),
        };
        self.pods.entry(namespace.into()).or_default().push((label.into(), pod));
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();

        for (namespace, workloads) in &self.pods {
            let pods = Vec::from_iter(workloads.iter().map(|(_, pod)| pod));
            let services = Vec::from_iter(self.services.get(namespace).into_iter().flatten());
            let selection = match selection::select(&pods, &services) {
                Ok(selection) => selection,
                Err(error) => {
                    warnings.push(error.to_string());
                    continue;
                }
            };

            warnings.extend(selection.conflicts.iter().map(ToString::to_string));
            for ((label, pod), verdict) in workloads.iter().zip(selection.verdicts) {
                if pod.role == MeshRole::FollowsKubernetes && !verdict.is_selected {
                    warnings.push(format!(
                        "{label} gets no connections from the mesh: the Service `{}` decides which pods of the service \
                         account `{}` serve, and does not select it; if it should serve, give it its own account",
                        verdict.service.unwrap_or_default(),
                        pod.account
                    ));
                }
            }
        }

        warnings
    }
}

fn labels(map: &Value) -> Labels {
    let entries = map.as_object().into_iter().flatten();
    entries.map(|(key, value)| (key.clone(), value.as_str().map_or_else(|| value.to_string(), String::from))).collect()
}

fn mesh_role(pod: &Value) -> MeshRole {
    let named = |list: &'_ Value, name: &str| list.as_array()?.iter().find(|item| item["name"] == name).cloned();
    let Some(proxy) = named(&pod["spec"]["initContainers"], selection::PROXY_CONTAINER) else {
        return MeshRole::NotServing;
    };

    MeshRole::of_proxy(
        |port| named(&proxy["ports"], port).is_some(),
        |variable| named(&proxy["env"], variable).is_some(),
    )
}
