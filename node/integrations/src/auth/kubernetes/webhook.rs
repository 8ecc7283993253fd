//! Sets the `caBundle` with which the API server verifies carrack's admission webhook.

use base64::{Engine, engine::general_purpose::STANDARD};
use carrack_authority::spiffe::Name;
use reqwest::StatusCode;
use serde::Deserialize;
use serde_json::json;

use super::{Kubernetes, KubernetesError, redact_reason, settings::Settings};
use crate::auth::http_client::KubeApiRequest;

const API_VERSION: &str = "admissionregistration.k8s.io/v1";
/// The name of carrack's entry in a MutatingWebhookConfiguration.
const WEBHOOK: &str = "inject.carrack.internal";

/// The Status object with which the API server refuses a request.
#[derive(Deserialize)]
struct RefusalStatus {
    message: String,
}

impl Kubernetes {
    /// Sets the `caBundle` in an existing MutatingWebhookConfiguration, and preserves its other fields.
    pub async fn publish_webhook_ca(
        &self,
        method: &Name,
        settings: &Settings,
        configuration: &str,
        roots: &str,
    ) -> Result<(), KubernetesError> {
        let reviewer = self.reviewer(method, settings).await?;
        let _permit = reviewer.server.acquire_permit(reviewer.deadline).await?;

        // Server-side apply makes carrack the owner of this one field, so `helm upgrade` keeps it.
        let path = format!(
            "/apis/{API_VERSION}/mutatingwebhookconfigurations/{configuration}?fieldManager=carrack&force=true"
        );
        let object = json!({
            "apiVersion": API_VERSION,
            "kind": "MutatingWebhookConfiguration",
            "metadata": { "name": configuration },
            "webhooks": [{ "name": WEBHOOK, "clientConfig": { "caBundle": STANDARD.encode(roots) } }],
        });
        let request = KubeApiRequest::Apply(object.to_string().into_bytes());
        let response = reviewer.server.request((&path, request), &reviewer.token, reviewer.deadline).await?;

        if !matches!(response.status, StatusCode::FORBIDDEN | StatusCode::UNPROCESSABLE_ENTITY) {
            return reviewer.check_status(response.status, "patch mutatingwebhookconfigurations");
        }

        // A missing object, a missing permission and an admission policy share these status codes.
        let refusal: RefusalStatus = response.read("Kubernetes Status")?;
        let reason = redact_reason(&refusal.message, [reviewer.token.as_str(); 2]);
        Err(KubernetesError::Unavailable(format!(
            "check that it exists with the webhook {WEBHOOK}, and that the auth method's reviewer may patch it. \
             Kubernetes responded: {reason}"
        )))
    }
}
