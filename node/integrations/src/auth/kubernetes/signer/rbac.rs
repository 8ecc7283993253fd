//! Checks a signer's RBAC permissions, and builds the command that grants them.

use serde_json::json;

use super::{BUNDLES, GROUP, REQUESTS, SignerClient};
use crate::auth::kubernetes::{KubernetesError, Reviewer, account::Account, server::post, subject};

impl SignerClient {
    /// Checks the permissions that only answering a request uses, so that a missing one shows before the first pod.
    pub(super) async fn check_permissions(&self) -> Result<(), KubernetesError> {
        for (action, mut attributes) in [
            ("get PodCertificateRequests", json!({ "verb": "get", "resource": REQUESTS })),
            (
                "answer PodCertificateRequests",
                json!({ "verb": "update", "resource": REQUESTS, "subresource": "status" }),
            ),
            ("sign for this signer", json!({ "verb": "sign", "resource": "signers", "name": self.signer })),
        ] {
            attributes["group"] = GROUP.into();
            let mut is_allowed = self.is_allowed(&attributes).await?;

            // Kubernetes also accepts a permission for all signers of a domain.
            if let Some((domain, _)) =
                self.signer.split_once('/').filter(|_| !is_allowed && attributes["verb"] == "sign")
            {
                attributes["name"] = format!("{domain}/*").into();
                is_allowed = self.is_allowed(&attributes).await?;
            }

            if !is_allowed {
                return Err(self.permission_error(&self.reviewer().await?, action));
            }
        }
        Ok(())
    }

    async fn is_allowed(&self, attributes: &serde_json::Value) -> Result<bool, KubernetesError> {
        let review = json!({
            "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
            "spec": { "resourceAttributes": attributes },
        });

        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        let review = self.send("check its own permissions", path, post(&review)?).await?;
        Ok(review.is_some_and(|review| review["status"]["allowed"] == true))
    }

    /// The command is one line, so that it can be copied from any output.
    pub(super) fn permission_error(&self, reviewer: &Reviewer, action: &str) -> KubernetesError {
        let account = subject(&reviewer.token).and_then(|user| Account::from_username(&user, "any"));
        let (namespace, account) =
            account.map_or(("NAMESPACE".into(), "ACCOUNT".into()), |account| (account.namespace, account.name));

        let rbac = "rbac.authorization.k8s.io";
        let name = format!("carrack-signer:{}", self.signer.replace('/', ":"));
        let role = json!({
            "apiVersion": format!("{rbac}/v1"), "kind": "ClusterRole", "metadata": { "name": name },
            "rules": [
                { "apiGroups": [GROUP], "resources": [REQUESTS], "verbs": ["get", "list", "watch"] },
                { "apiGroups": [GROUP], "resources": [format!("{REQUESTS}/status")], "verbs": ["update"] },
                { "apiGroups": [GROUP], "resources": [BUNDLES], "resourceNames": [self.bundle_name()], "verbs": ["create", "patch"] },
                { "apiGroups": [GROUP], "resources": ["signers"], "resourceNames": [self.signer], "verbs": ["sign", "attest"] },
            ],
        });
        let binding = json!({
            "apiVersion": format!("{rbac}/v1"), "kind": "ClusterRoleBinding", "metadata": { "name": name },
            "roleRef": { "apiGroup": rbac, "kind": "ClusterRole", "name": name },
            "subjects": [{ "kind": "ServiceAccount", "namespace": namespace, "name": account }],
        });

        KubernetesError::ReviewerToken(format!(
            "the service account {namespace}/{account} may not {action}; run `echo '{role} {binding}' | kubectl apply -f -`"
        ))
    }
}
