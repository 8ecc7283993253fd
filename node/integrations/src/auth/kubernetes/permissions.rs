//! Checks the RBAC permissions of the reviewer token, and generates a manifest that grants the missing ones.

use carrack_authority::spiffe::Name;
use reqwest::StatusCode;

use super::{
    Kubernetes, KubernetesError,
    account::Account,
    bodies::{AccessReviewResponse, ResourceAttributes, SelfSubjectAccessReview},
    server::post,
    settings::Settings,
    subject,
};

/// The permissions that the reviewer token needs.
pub(super) const REQUIRED_PERMISSIONS: [ResourceAttributes; 2] = [
    ResourceAttributes { verb: "create", group: "authentication.k8s.io", resource: "tokenreviews" },
    ResourceAttributes { verb: "get", group: "", resource: "serviceaccounts" },
];

/// The additional permissions for `NodeAgentAccounts`.
const POD_PERMISSIONS: [ResourceAttributes; 2] = [
    ResourceAttributes { verb: "get", group: "", resource: "pods" },
    ResourceAttributes { verb: "list", group: "", resource: "pods" },
];

impl Kubernetes {
    /// Checks the permissions of the reviewer token. Fails if Kubernetes rejects the token or does not let it create
    /// TokenReviews.
    ///
    /// A token that can read service accounts in only some namespaces still works for those. In that case, returns a
    /// warning with the manifest that grants access to the others.
    pub async fn check_reviewer(&self, method: &Name, settings: &Settings) -> Result<Option<String>, KubernetesError> {
        let reviewer = self.reviewer(method, settings).await?;

        let mut missing = Vec::new();
        let identifies_pods = !settings.node_agent_accounts.is_empty();
        for permission in
            REQUIRED_PERMISSIONS.into_iter().chain(POD_PERMISSIONS.into_iter().filter(|_| identifies_pods))
        {
            let body = SelfSubjectAccessReview::new(permission);
            let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
            let request = (path, post(&body)?);
            let response = reviewer.server.request(request, &reviewer.token, reviewer.deadline).await?;
            if response.status == StatusCode::FORBIDDEN {
                // The permissions cannot be checked, so a missing one only shows at the first login.
                return Err(KubernetesError::Unavailable(
                    "the API server does not allow the reviewer token to check its own permissions".into(),
                ));
            }

            reviewer.check_status(response.status, "create selfsubjectaccessreviews")?;
            let reviewed: AccessReviewResponse = response.read("SelfSubjectAccessReview")?;
            if !reviewed.status.allowed {
                missing.push(permission);
            }
        }

        match missing[..] {
            [] => Ok(None),
            [ResourceAttributes { resource: "serviceaccounts", .. }] => {
                Ok(Some(missing_permissions_message(&missing, &reviewer.token)))
            }
            _ => Err(KubernetesError::ReviewerToken(missing_permissions_message(&missing, &reviewer.token))),
        }
    }
}

pub(super) fn missing_permissions_message(missing: &[ResourceAttributes], token: &str) -> String {
    // A separate role, so that applying the manifest for another auth method does not remove the permission.
    let needs_pods = missing.iter().any(|permission| permission.resource == "pods");
    let (role, pod_rule) = if needs_pods {
        ("carrack-pod-reviewer", "- apiGroups: [\"\"]\n  resources: [pods]\n  verbs: [get, list]\n")
    } else {
        ("carrack-reviewer", "")
    };

    let missing: Vec<String> =
        missing.iter().map(|permission| format!("{} {}", permission.verb, permission.resource)).collect();
    let account = subject(token).and_then(|user| Account::from_username(&user, "any"));
    let (namespace, name) =
        account.map_or(("NAMESPACE".into(), "ACCOUNT".into()), |account| (account.namespace, account.name));

    format!(
        "its service account lacks the cluster-wide permission to {}. Apply the following manifest with `kubectl apply -f -`, then update the auth method again:

apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {role}
rules:
- apiGroups: [authentication.k8s.io]
  resources: [tokenreviews]
  verbs: [create]
- apiGroups: [\"\"]
  resources: [serviceaccounts]
  verbs: [get]
{pod_rule}---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {role}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {role}
subjects:
- kind: ServiceAccount
  namespace: {namespace}
  name: {name}
",
        missing.join(" and ")
    )
}
