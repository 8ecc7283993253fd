//! The Kubernetes API calls of a signer of pod certificates: it watches and answers PodCertificateRequests, and
//! publishes a ClusterTrustBundle.
//!
//! Start reading at [`SignerClient::watch`], which reports each pending request. [`SignerClient::read_pending`] fetches
//! the request, [`SignerClient::identify`] checks its service account, and [`SignerClient::answer`] writes the
//! certificate or the denial to its status.

mod rbac;
mod request;
mod watch;

use std::sync::Arc;

use carrack_authority::{spiffe::Name, time::Timestamp};
use reqwest::StatusCode;
use serde_json::{Value, json};

pub use self::{
    request::{Decision, Denial, PodRequest},
    watch::{RequestKey, WatchEvent},
};
use super::{
    Kubernetes, KubernetesError, ReviewedIdentity, Reviewer, account::is_object_name, bodies::Status, redact_reason,
    settings::Settings,
};
use crate::auth::http_client::KubeApiRequest;

const GROUP: &str = "certificates.k8s.io";
/// The supported API versions, in order of preference.
const VERSIONS: [&str; 3] = ["v1", "v1beta1", "v1alpha1"];
const REQUESTS: &str = "podcertificaterequests";
const BUNDLES: &str = "clustertrustbundles";

/// Checks a signer's name against the rules of Kubernetes. A valid name is safe in a URL and in a shell command.
pub fn check_signer_name(name: &str) -> Result<(), &'static str> {
    let (domain, path) = name.split_once('/').unwrap_or_default();
    let has_valid_labels = name.split(['.', '/']).all(|label| label.len() <= 63 && label.trim_matches('-') == label);
    if !(domain.contains('.') && is_object_name(domain) && is_object_name(path) && has_valid_labels) {
        return Err(
            "it must be a domain with a dot, a slash and a name, such as carrack.example/mesh; each part consists of DNS \
             labels of up to 63 lowercase letters, digits and inner hyphens",
        );
    }

    if format!(".{domain}").ends_with(".kubernetes.io") {
        return Err("Kubernetes reserves the domain kubernetes.io; use a domain of your own");
    }
    Ok(())
}

/// A client for the signer of one auth method.
pub struct SignerClient {
    pub kubernetes: Arc<Kubernetes>,
    pub method: Name,
    pub settings: Settings,
    pub signer: String,
}

impl SignerClient {
    async fn reviewer(&self) -> Result<Reviewer, KubernetesError> {
        self.kubernetes.reviewer(&self.method, &self.settings).await
    }

    /// Sends a request. Returns `None` if the object does not exist. `action` describes the request in an error.
    async fn send(&self, action: &str, path: &str, request: KubeApiRequest) -> Result<Option<Value>, KubernetesError> {
        let reviewer = self.reviewer().await?;
        let response = reviewer.server.request((path, request), &reviewer.token, reviewer.deadline).await;
        let host = self.settings.host.as_deref().unwrap_or("of this cluster");
        let response = response
            .map_err(|error| KubernetesError::Unavailable(format!("cannot reach the API server {host}: {error}")))?;

        match response.status {
            StatusCode::NOT_FOUND => Ok(None),
            StatusCode::BAD_REQUEST | StatusCode::CONFLICT | StatusCode::UNPROCESSABLE_ENTITY => {
                let reason =
                    redact_reason(&response.read::<Status>("Kubernetes Status")?.message, [&reviewer.token, ""]);
                Err(KubernetesError::Unavailable(format!("cannot {action}: {reason}")))
            }
            status => {
                self.check_status(&reviewer, action, status)?;
                response.read("Kubernetes object").map(Some)
            }
        }
    }

    fn check_status(&self, reviewer: &Reviewer, action: &str, status: StatusCode) -> Result<(), KubernetesError> {
        if status == StatusCode::FORBIDDEN {
            return Err(self.permission_error(reviewer, action));
        }
        reviewer.check_status(status, action)
    }

    /// Returns the newest API version that serves a resource.
    async fn discover(&self, resource: &str) -> Result<&'static str, KubernetesError> {
        for version in VERSIONS {
            let list = self.send("discover APIs", &format!("/apis/{GROUP}/{version}"), KubeApiRequest::Read).await?;
            let mut resources = list.iter().filter_map(|list| list["resources"].as_array()).flatten();
            if resources.any(|served| served["name"] == resource) {
                return Ok(version);
            }
        }

        Err(KubernetesError::Unavailable(format!(
            "the API server does not serve {resource}; use Kubernetes 1.37, or start 1.34 to 1.36 with \
             --feature-gates=PodCertificateRequest=true,ClusterTrustBundle=true,ClusterTrustBundleProjection=true \
             --runtime-config={GROUP}/v1alpha1=true,{GROUP}/v1beta1=true"
        )))
    }

    fn bundle_name(&self) -> String {
        format!("{}:roots", self.signer.replace('/', ":"))
    }

    /// Creates or updates the signer's ClusterTrustBundle.
    pub async fn publish_bundle(&self, roots: &str) -> Result<(), KubernetesError> {
        let version = self.discover(BUNDLES).await?;
        let name = self.bundle_name();
        let bundle = json!({
            "apiVersion": format!("{GROUP}/{version}"), "kind": "ClusterTrustBundle", "metadata": { "name": name },
            "spec": { "signerName": self.signer, "trustBundle": roots },
        });

        let path = format!("/apis/{GROUP}/{version}/{BUNDLES}/{name}?fieldManager=carrack&force=true");
        let stored =
            self.send("write the ClusterTrustBundle", &path, KubeApiRequest::Apply(bundle.to_string().into())).await?;

        if stored.is_none_or(|stored| stored["spec"]["trustBundle"] != roots) {
            return Err(KubernetesError::Unavailable(format!(
                "the API server did not store the ClusterTrustBundle {name}"
            )));
        }
        Ok(())
    }

    /// Reads a request. Returns `None` if it has been answered or deleted.
    pub async fn read_pending(&self, key: &RequestKey) -> Result<Option<PodRequest>, KubernetesError> {
        let request = self.read_version(key).await?;
        // `v1` has no field for the key of a request that an older kubelet created.
        if key.version == "v1" && request.as_ref().is_some_and(|request| !request.has_key()) {
            return Ok(self.read_version(&RequestKey { version: "v1beta1", ..key.clone() }).await?.or(request));
        }
        Ok(request)
    }

    async fn read_version(&self, key: &RequestKey) -> Result<Option<PodRequest>, KubernetesError> {
        let object = self.send("get PodCertificateRequests", &key.path(), KubeApiRequest::Read).await?;
        object.filter(|object| self.is_pending(object)).map(|object| PodRequest::parse(key, object)).transpose()
    }

    fn is_pending(&self, object: &Value) -> bool {
        let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
        object["spec"]["signerName"] == *self.signer
            && !conditions.any(|condition| matches!(condition["type"].as_str(), Some("Issued" | "Denied" | "Failed")))
    }

    /// Returns the identity that a login of the request's pod would have.
    pub async fn identify(&self, request: &PodRequest) -> Result<ReviewedIdentity, KubernetesError> {
        self.reviewer().await?.identify(request.account.clone(), request.pod.clone()).await
    }

    /// Writes the status of a request. Fails if the request has changed since it was read.
    pub async fn answer(
        &self,
        request: &PodRequest,
        decision: &Decision,
        now: Timestamp,
    ) -> Result<(), KubernetesError> {
        let body = KubeApiRequest::Put(request.with_status(decision, now).to_string().into());
        self.send("answer PodCertificateRequests", &format!("{}/status", request.path), body).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_kubernetes_accepts_are_signers() {
        assert_eq!(check_signer_name("not-kubernetes.io/mesh.v2"), Ok(()));
        for name in ["", "a.b", "a/b", "a.b/", "a.b/c/d", "A.b/c", "a.b/c'", "a.b/..", "a.b/-c", "x.kubernetes.io/c"] {
            assert!(check_signer_name(name).is_err(), "{name}");
        }
    }
}
