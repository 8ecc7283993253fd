//! Creates the Secret of a Helm release from a pod in the cluster.

use std::{collections::BTreeMap, sync::Arc};

use carrack_base::{jwt::platform_token::REVIEW_TIMEOUT_MAX, system::SystemEntropy};
use reqwest::StatusCode;
use serde_json::json;
use tokio::time::Instant;

use super::{
    KubernetesError, Pod,
    server::{ApiServer, post},
};
use crate::auth::{endpoint::RemoteEndpoint, http_client::HttpsClientFactory};

impl Pod {
    /// Creates a Secret in this pod's namespace. Returns `false` if the Secret exists, in which case it is unchanged.
    pub async fn create_secret(&self, name: &str, data: &BTreeMap<&str, &str>) -> Result<bool, KubernetesError> {
        let remote = RemoteEndpoint { url: self.url()?, ca: self.ca().await? };
        let server = ApiServer::new(&HttpsClientFactory, &remote, Arc::new(SystemEntropy))?;

        let namespace = self.namespace().await?;
        let path = format!("/api/v1/namespaces/{namespace}/secrets");
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "stringData": data,
            "metadata": { "name": name, "labels": { "app.kubernetes.io/name": "carrack" } },
        });

        let token = self.token().await?;
        let response = server.request((&path, post(&secret)?), &token, Instant::now() + REVIEW_TIMEOUT_MAX).await?;
        match response.status {
            StatusCode::CREATED => Ok(true),
            StatusCode::CONFLICT => Ok(false),
            StatusCode::FORBIDDEN => Err(KubernetesError::Unavailable(format!(
                "the API server responded with HTTP status 403; this pod's service account needs a Role that allows it \
                 to create secrets in the namespace {namespace}, and the namespace needs quota for one more"
            ))),
            StatusCode::UNPROCESSABLE_ENTITY => Err(KubernetesError::Unavailable(
                "the API server rejected it as invalid; a name can have lowercase letters, digits, `-` and `.`".into(),
            )),
            status => Err(KubernetesError::Unavailable(format!(
                "the API server responded with HTTP status {}",
                status.as_u16()
            ))),
        }
    }
}
