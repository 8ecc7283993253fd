//! Answers one PodCertificateRequest. The kubelet treats a denial as final, even for a renewal, so every failure that
//! may be temporary is an error, which leaves the request pending.

use std::{iter, sync::Arc, time::Duration};

use carrack_agent::issue_error::IssueError;
use carrack_authority::{
    issuance::{HolderId, ServiceAccount},
    key::PublicKey,
    spiffe::SpiffeId,
    x509::pem,
};
use carrack_base::log;
use carrack_integrations::auth::kubernetes::{
    KubernetesError,
    signer::{Decision, Denial, PodRequest, RequestKey},
};
use tokio::time::{Instant, sleep};

use super::{PodSigner, READ_TIMEOUT};
use crate::{
    issuance::service::{DnsNameSelection, IssuanceCredential, IssueRequest, LeafSubject, RecordedLeaf},
    reconciler::StepError,
    service::login::pod::bound_service,
};

/// How long the same certificate is offered to the API server, which refuses a `notBefore` older than five minutes.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a request waits for the rate limit before it is read and authorized again.
const RATE_LIMIT_WAIT_MAX: Duration = Duration::from_secs(5);

/// A recorded certificate that the API server has not accepted yet. Reusing it keeps retries from filling the quota.
pub(super) struct UndeliveredCertificate {
    request_uid: String,
    deadline: Instant,
    leaf: RecordedLeaf,
}

impl PodSigner {
    pub(super) async fn answer(
        &self,
        key: &RequestKey,
        undelivered: &mut Option<UndeliveredCertificate>,
    ) -> Result<(), StepError> {
        let Some(request) = self.client.read_pending(key).await? else { return Ok(()) };
        let decision = self.decide(&request, undelivered).await?;
        self.client.answer(&request, &decision, self.context.replica.cluster_time()).await?;

        if let Decision::Denied(Denial { reason, message }) = decision {
            log::info!(method = self.method.name.as_str(), request = %key, reason, why = message, "denied a PodCertificateRequest");
        }
        Ok(())
    }

    async fn decide(
        &self,
        request: &PodRequest,
        undelivered: &mut Option<UndeliveredCertificate>,
    ) -> Result<Decision, StepError> {
        let key = match request.validate() {
            Ok(key) => key,
            Err(denial) => return Ok(Decision::Denied(denial)),
        };
        let pod = match self.client.identify(request).await {
            Err(KubernetesError::TokenRejected(reason)) => {
                return Ok(Decision::Denied(Denial::new("ServiceAccountNotFound", reason)));
            }
            pod => pod?,
        };

        let state = &self.context.replica.read_linearizable(Instant::now() + READ_TIMEOUT).await?.state;
        if state.access().logins().method(&self.method.name) != Some(&self.method) {
            return Err("the auth method has changed".into());
        }
        let id = match bound_service(&self.context, state, (&self.method, &self.client.settings), pod) {
            Ok(id) => id,
            Err(denial) => return Ok(Decision::Denied(denial)),
        };

        let reusable = undelivered.take().filter(|UndeliveredCertificate { request_uid, deadline, leaf }| {
            request_uid == request.uid()
                && Instant::now() < *deadline
                && leaf.issuance.identity.to_string() == id.to_string()
                && self.context.issuance.service.issuer() == Some(leaf.issuance.issuer)
        });
        let certificate = match reusable {
            Some(certificate) => certificate,
            None => {
                let leaf = self.issue(request, key, id).await?;
                UndeliveredCertificate {
                    request_uid: request.uid().into(),
                    deadline: Instant::now() + DELIVERY_TIMEOUT,
                    leaf,
                }
            }
        };

        let leaf = &undelivered.insert(certificate).leaf;
        let chain = pem::encode_certificates(iter::once(&leaf.certificate).chain(&leaf.chain));
        Ok(Decision::Issued { issuance: Box::new(leaf.issuance.clone()), chain })
    }

    async fn issue(&self, request: &PodRequest, key: PublicKey, id: SpiffeId) -> Result<RecordedLeaf, IssueError> {
        let qualified = |name: &str| format!("{}/{name}", request.account.namespace);
        let account = ServiceAccount { method: self.method.name.clone(), name: qualified(&request.account.name) };
        let lifetime_max = request.lifetime_max();
        // A request does not name its volume. Volumes with equal settings share a slot, but also a renewal schedule.
        let slot = format!("{}/{}/{}", request.pod.pod_uid, key.kind, lifetime_max.as_secs());
        let request = IssueRequest {
            subject: LeafSubject::PodKey { key, id, lifetime_max },
            granted: IssuanceCredential::ServiceAccount(Arc::new(account)),
            holder: HolderId::Pod(qualified(&request.pod.pod).into()),
            slot: Some(slot),
            ttl: None,
            dns_names: DnsNameSelection::All,
        };

        let deadline = Instant::now() + RATE_LIMIT_WAIT_MAX;
        loop {
            match self.context.issuance.service.issue(request.clone()).await {
                Err(IssueError::RateLimited { retry_after, .. }) if Instant::now() + retry_after < deadline => {
                    sleep(retry_after).await
                }
                result => return result,
            }
        }
    }
}
