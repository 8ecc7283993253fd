//! What Kubernetes is asked and answers, as far as it matters here.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// `authentication.k8s.io/v1`: who has this token?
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
    /// None: those of the API server.
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    audiences: &'a [String],
}

impl<'a> TokenReview<'a> {
    pub(super) const fn of(token: &'a str, audiences: &'a [String]) -> Self {
        let spec = TokenReviewSpec { token, audiences };
        Self { api_version: "authentication.k8s.io/v1", kind: "TokenReview", spec }
    }
}

/// The answer to a review.
#[derive(Deserialize)]
pub(super) struct Reviewed {
    pub(super) status: ReviewStatus,
}

/// A token that is refused has no `authenticated` at all.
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
    /// What else is known: of a token that Kubernetes has put into a pod, which pod that is.
    pub(super) extra: BTreeMap<String, Vec<String>>,
}

impl User {
    /// The one text of this name; empty: there is none.
    pub(super) fn known(&self, name: &str) -> String {
        let found = self.extra.get(&format!("authentication.kubernetes.io/{name}"));
        found.and_then(|texts| texts.first()).cloned().unwrap_or_default()
    }
}

#[derive(Deserialize)]
pub(super) struct ServiceAccount {
    pub(super) metadata: Metadata,
}

#[derive(Deserialize)]
pub(super) struct Metadata {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) annotations: Option<BTreeMap<String, String>>,
}

/// Why something was refused.
#[derive(Deserialize)]
pub(super) struct Status {
    #[serde(default)]
    pub(super) reason: String,
    pub(super) details: Option<StatusDetails>,
}

#[derive(Deserialize)]
pub(super) struct StatusDetails {
    #[serde(default)]
    pub(super) kind: String,
}

/// `authorization.k8s.io/v1`: may I do that?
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

/// What is to be done, to what, in every namespace.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct ResourceAttributes {
    pub(super) verb: &'static str,
    pub(super) group: &'static str,
    pub(super) resource: &'static str,
}

impl SelfSubjectAccessReview {
    pub(super) const fn of(resource_attributes: ResourceAttributes) -> Self {
        let spec = AccessReviewSpec { resource_attributes };
        Self { api_version: "authorization.k8s.io/v1", kind: "SelfSubjectAccessReview", spec }
    }
}

/// The answer to an access review.
#[derive(Deserialize)]
pub(super) struct AccessReviewed {
    pub(super) status: AccessStatus,
}

#[derive(Deserialize)]
pub(super) struct AccessStatus {
    #[serde(default)]
    pub(super) allowed: bool,
}
