//! Request and response bodies of the Kubernetes API, limited to the fields that carrack uses.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// An `authentication.k8s.io/v1` request to authenticate a token.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TokenReview<'a> {
    api_version: &'static str,
    kind: &'static str,
    spec: TokenReviewSpec<'a>,
}

#[derive(Serialize)]
struct TokenReviewSpec<'a> {
    token: &'a str,
    /// The accepted audiences. If empty, the API server's own audiences apply.
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    audiences: &'a [String],
}

impl<'a> TokenReview<'a> {
    pub(super) const fn new(token: &'a str, audiences: &'a [String]) -> Self {
        let spec = TokenReviewSpec { token, audiences };
        Self { api_version: "authentication.k8s.io/v1", kind: "TokenReview", spec }
    }
}

/// The response to a TokenReview.
#[derive(Deserialize)]
pub(super) struct TokenReviewResponse {
    pub(super) status: ReviewStatus,
}

/// The result of a TokenReview. Kubernetes omits `authenticated` for a rejected token.
#[derive(Deserialize)]
pub(super) struct ReviewStatus {
    #[serde(default)]
    pub(super) authenticated: bool,
    pub(super) user: Option<User>,
    pub(super) audiences: Option<Vec<String>>,
    pub(super) error: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct User {
    pub(super) username: String,
    pub(super) uid: String,
    /// Additional attributes, such as the pod that a projected token is bound to.
    pub(super) extra: BTreeMap<String, Vec<String>>,
}

impl User {
    /// Returns the first value of the extra attribute `authentication.kubernetes.io/NAME`, or an empty string.
    pub(super) fn extra_value(&self, name: &str) -> String {
        let found = self.extra.get(&format!("authentication.kubernetes.io/{name}"));
        found.and_then(|texts| texts.first()).cloned().unwrap_or_default()
    }
}

#[derive(Deserialize)]
pub(super) struct ServiceAccount {
    pub(super) metadata: Metadata,
}

impl ServiceAccount {
    /// Returns the service name from the account's annotation.
    pub(super) fn annotated_name(self) -> Option<String> {
        self.metadata.annotations?.remove(super::ANNOTATION).filter(|name| !name.is_empty())
    }
}

#[derive(Deserialize)]
pub(super) struct Metadata {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) annotations: Option<BTreeMap<String, String>>,
}

/// The body of a Kubernetes error response.
#[derive(Deserialize)]
pub(super) struct Status {
    #[serde(default)]
    pub(super) reason: String,
    #[serde(default)]
    pub(super) message: String,
    pub(super) details: Option<StatusDetails>,
}

#[derive(Deserialize)]
pub(super) struct StatusDetails {
    #[serde(default)]
    pub(super) kind: String,
}

/// An `authorization.k8s.io/v1` request to check one of the caller's own permissions.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SelfSubjectAccessReview {
    api_version: &'static str,
    kind: &'static str,
    spec: AccessReviewSpec,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AccessReviewSpec {
    resource_attributes: ResourceAttributes,
}

/// A verb on a resource, across all namespaces.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct ResourceAttributes {
    pub(super) verb: &'static str,
    pub(super) group: &'static str,
    pub(super) resource: &'static str,
}

impl SelfSubjectAccessReview {
    pub(super) const fn new(resource_attributes: ResourceAttributes) -> Self {
        let spec = AccessReviewSpec { resource_attributes };
        Self { api_version: "authorization.k8s.io/v1", kind: "SelfSubjectAccessReview", spec }
    }
}

/// The response to a SelfSubjectAccessReview.
#[derive(Deserialize)]
pub(super) struct AccessReviewResponse {
    pub(super) status: AccessStatus,
}

#[derive(Deserialize)]
pub(super) struct AccessStatus {
    #[serde(default)]
    pub(super) allowed: bool,
}
