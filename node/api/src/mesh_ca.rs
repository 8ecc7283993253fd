//! Implements the CA protocols of Istio and Linkerd for their proxies. A proxy's identity is the service account that
//! Kubernetes confirms for its token.

pub mod istio;
pub mod linkerd;

use std::{fmt::Display, net::IpAddr, sync::Arc, time::Duration};

use carrack_agent::issue_error::IssueError;
use carrack_authority::{
    audit::Actor,
    id::Digest,
    issuance::{HolderId, Review, SLOT_BYTES_MAX},
    spiffe::{Identity, Name},
};
use carrack_base::{jwt::platform_token::TOKEN_BYTES_MAX, log};
use carrack_http::request::source::{RequestSource, new_request_id};
use carrack_integrations::auth::kubernetes::{
    BoundPod, KubernetesError,
    account::{Account, is_object_name},
    mesh::Mesh,
    settings::Settings,
};
use carrack_server::{
    audit::trail::{Refusal, RequestTrail},
    context::ServerContext,
    issuance::service::{DnsNameSelection, IssuanceCredential, IssueRequest, LeafSubject, RecordedLeaf},
};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::audited_rpc;

/// How long a newly started server waits to catch up with the Raft log before it reviews a token.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(7);

/// Authenticates the proxies of one mesh with Kubernetes TokenReviews, and issues their certificates.
struct Reviewer {
    context: Arc<ServerContext>,
    mesh: Arc<Mesh>,
    /// The audience of this mesh's service account tokens. Tokens for any other audience are rejected.
    audience: &'static str,
}

/// The service account that a token belongs to, and the auth method that verified it.
struct ReviewedAccount {
    method: Name,
    account: Account,
    pod: BoundPod,
}

/// The reason why a token review failed.
enum ReviewError {
    /// The token is invalid.
    InvalidToken(String),
    /// The token cannot be verified now, for a reason that the proxy cannot fix.
    Unavailable(String),
}

impl Reviewer {
    /// Records a denied request for a certificate in the audit log.
    fn audit_denial(&self, address: Option<IpAddr>, actor: Actor, reason: &dyn Display) {
        let source = RequestSource { id: new_request_id(&*self.context.entropy), address, via: None };
        let trail = RequestTrail::new(source, audited_rpc::ISSUE);
        trail.set_actor(actor);
        trail.refuse(&self.context, Refusal::Denied, reason);
    }

    async fn review(&self, token: &str, address: Option<IpAddr>) -> Result<ReviewedAccount, ReviewError> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(ReviewError::InvalidToken(format!("the token has more than {TOKEN_BYTES_MAX} bytes")));
        }

        let caught_up = self.context.catch_up(Instant::now() + CATCH_UP_TIMEOUT).await;
        caught_up.map_err(|error| ReviewError::Unavailable(error.to_string()))?;

        let method = self.mesh.method(&self.context.replica.state().state).cloned();
        let method = method.map_err(|error| ReviewError::Unavailable(error.to_string()))?;
        let settings =
            Settings::from_stored(&method.config).map_err(|error| ReviewError::Unavailable(error.to_string()))?;
        let settings = Settings { audiences: vec![self.audience.into()], ..settings };

        let name = &method.name;
        let reviewed = match self.context.login.kubernetes.authenticate(name, &settings, token).await {
            Ok(proven) => Ok(ReviewedAccount { method: name.clone(), account: proven.account, pod: proven.bound_pod }),
            Err(KubernetesError::TokenRejected(reason)) => {
                self.audit_denial(address, Actor::Unknown, &reason);
                Err(ReviewError::InvalidToken(reason))
            }
            Err(
                error @ (KubernetesError::ReviewerToken(_) | KubernetesError::Unavailable(_) | KubernetesError::Busy),
            ) => {
                let culprit = if matches!(error, KubernetesError::ReviewerToken(_)) {
                    "the auth method cannot use its reviewer token"
                } else {
                    "the Kubernetes API server"
                };
                let text = format!(
                    "cannot verify the proxy's token with Kubernetes (auth method `{name}`): {culprit}: {error}"
                );
                log::warn!("{text}");
                // Overload is temporary and does not indicate a broken auth method.
                if error != KubernetesError::Busy {
                    self.mesh.record_review(&method, Some(text.clone()));
                }
                return Err(ReviewError::Unavailable(text));
            }
        };

        self.mesh.record_review(&method, None);
        reviewed
    }

    async fn issue(
        &self,
        reviewed: &ReviewedAccount,
        identity: Identity,
        csr: Vec<u8>,
        ttl: Option<Duration>,
    ) -> Result<RecordedLeaf, IssueError> {
        let Account { namespace, name, uid } = &reviewed.account;
        let digest = Digest(Sha256::digest(format!("{namespace}/{name}/{uid}")).into());
        let review = Review { method: reviewed.method.clone(), digest };
        let granted = IssuanceCredential::TokenReview(Arc::new(review), identity);

        let (holder, slot) = self.holder(reviewed);
        let issued = self
            .context
            .issuance
            .service
            .issue(IssueRequest {
                subject: LeafSubject::Csr(csr),
                granted,
                holder,
                slot,
                ttl,
                dns_names: DnsNameSelection::Requested,
            })
            .await?;

        let issuance = &issued.issuance;
        log::info!(identity = %issuance.identity, until = %issuance.not_after, "issued a certificate to a mesh proxy");
        Ok(issued)
    }

    /// Returns the holder whose previous certificate the new one supersedes. If the token names no pod, the slot is
    /// derived from the public key, which matches only if the proxy keeps its key and its server.
    fn holder(&self, reviewed: &ReviewedAccount) -> (HolderId, Option<String>) {
        let BoundPod { pod, pod_uid, .. } = &reviewed.pod;
        let is_uid =
            (1..=SLOT_BYTES_MAX).contains(&pod_uid.len()) && pod_uid.bytes().all(|byte| byte.is_ascii_graphic());

        if is_uid && is_object_name(pod) {
            (HolderId::Pod(format!("{}/{pod}", reviewed.account.namespace).into()), Some(pod_uid.clone()))
        } else {
            (HolderId::Server(self.context.identity.node), None)
        }
    }

    /// Records the result of an authenticated proxy's request for `carrack status`. The causes of `Unavailable` have
    /// their own problems.
    fn record_result<T>(&self, result: &Result<T, Status>) {
        match result {
            Ok(_) => self.mesh.record_success(),
            Err(status) if status.code() == Code::Unavailable => {}
            Err(status) => self.mesh.record_refusal(status.message()),
        }
    }
}
