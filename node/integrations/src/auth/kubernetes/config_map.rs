//! Publishes the server CA in a ConfigMap. Agents and clients in pods use it to trust the servers, even after the
//! server CA's root has been rotated.

use carrack_authority::{spiffe::Name, text::redacted::Redacted};
use reqwest::StatusCode;
use serde_json::json;

use super::{Kubernetes, KubernetesError, settings::Settings, subject};
use crate::auth::http_client::KubeApiRequest;

/// The ConfigMap's name in each namespace.
pub(crate) const CONFIG_MAP: &str = "carrack-server-ca";
/// The ConfigMap key that holds the roots. Servers write a file with the same name.
const KEY: &str = "server-ca.pem";

impl Kubernetes {
    /// Creates or updates the server CA ConfigMap in a namespace. Other keys in the ConfigMap are preserved.
    pub async fn publish_server_ca(
        &self,
        method: &Name,
        settings: &Settings,
        namespace: &str,
        roots: &str,
    ) -> Result<(), KubernetesError> {
        let reviewer = self.reviewer(method, settings).await?;
        let _permit = reviewer.server.acquire_permit(reviewer.deadline).await?;

        // Server-side apply creates the ConfigMap if it is missing, and is idempotent.
        let path = format!("/api/v1/namespaces/{namespace}/configmaps/{CONFIG_MAP}?fieldManager=carrack&force=true");
        let config_map = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": CONFIG_MAP }, "data": { KEY: roots },
        });
        let request = KubeApiRequest::Apply(config_map.to_string().into_bytes());
        let response = reviewer.server.request((&path, request), &reviewer.token, reviewer.deadline).await?;

        match response.status {
            StatusCode::FORBIDDEN => {
                let user = subject(&reviewer.token);
                let user = user
                    .as_deref()
                    .map_or("the reviewer's service account".into(), |user| Redacted::new(user).to_string());
                Err(KubernetesError::ReviewerToken(format!(
                    "{user} may not create and patch configmaps in the Kubernetes namespace {namespace}; bind it to \
                     a Role in that namespace that allows both. If the namespace was deleted, remove it from \
                     inject.namespaces and from the auth method"
                )))
            }
            StatusCode::NOT_FOUND => {
                Err(KubernetesError::Unavailable(format!("the Kubernetes namespace {namespace} does not exist")))
            }
            status => reviewer.check_status(status, "patch configmaps"),
        }
    }
}
