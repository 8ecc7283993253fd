//! Leaves of an agent: a key made here, a request that a server signs and records, an answer that is verified before it is kept.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use carrack_authority::{
    acl::AccessorId,
    id::Revision,
    key::{Der, KeyKind},
    root::RootPhase,
    spiffe::{Identity, Name, SpiffeId},
    time::Timestamp,
    x509::{
        CertificateFacts,
        chain::{Usage, verify_chain},
        request::{RequestedName, build_csr},
    },
};
use carrack_base::{
    jitter::spread,
    keys::secret::{KeyMaker, SecretKey},
    log,
    telemetry::metrics::Metrics,
};
use carrack_proto::server::{SignRequest, SignResponse, certificates_client::CertificatesClient};
use carrack_raft::{error_chain::chain_of, ports::Entropy};
use futures::future::{BoxFuture, FutureExt, TryFutureExt};
use tonic::{
    Code, Request, Status,
    metadata::{Ascii, MetadataValue},
};

use super::{
    data_directory::AgentIdentity,
    leaf_source::{KeptLeaf, LeafSource, RootStanding},
    log_limiter::LogLimiter,
    server_connection::Link,
    state_cache::Followed,
};
use crate::server::{
    error_reason::{ERROR_REASON, ErrorReason},
    grpc_client::{reason, within},
    issuance::service::{ERROR_CODE, HALT_UNKNOWN, IssueError, NO_ROOM},
};

/// The kind of the keys of leaves, whatever the CA's own: as Consul's agents, and every proxy takes it.
const LEAF_KEY_KIND: KeyKind = KeyKind::EcP256;
/// How long a server may take to sign and record a leaf.
const SIGNED_WITHIN: Duration = Duration::from_secs(10);
/// How long a request waits for a server while none is reached.
const REACHED_WITHIN: Duration = Duration::from_secs(1);

/// The most issuers' certificates that leaves share: each server has one, and a new one now and then.
const ISSUERS_MAX: usize = 64;

/// Leaves from the servers.
pub struct AgentSource {
    pub identity: AgentIdentity,
    pub followed: Arc<Followed>,
    pub link: Arc<Link>,
    pub key_maker: Arc<dyn KeyMaker>,
    pub entropy: Arc<dyn Entropy>,
    pub issuers: Mutex<BTreeSet<Der>>,
    pub metrics: Arc<Metrics>,
    pub log_limiter: LogLimiter,
}

impl AgentSource {
    async fn sign(&self, token: AccessorId, service: &Name) -> Result<KeptLeaf, IssueError> {
        let (secret, rights) = self.followed.of_accessor(token).ok_or_else(IssueError::token_not_found)?;
        // Each try would be recorded, and none could be used.
        self.followed.slow_clock().map_or(Ok(()), |text| Err(IssueError::Unavailable(text)))?;
        let own = &self.identity;
        let id = SpiffeId::service(own.trust_domain.clone(), own.datacenter.clone(), service.clone());
        if let Err(lacks) = rights.authorizer.may_be(&id.path) {
            return Err(IssueError::denied(lacks.of(token)));
        }
        let unavailable = |error: &dyn std::error::Error| IssueError::Unavailable(chain_of(error));
        let key = self.key_maker.make(LEAF_KEY_KIND).map_err(|error| unavailable(&error))?;
        let signer = self.key_maker.signer(&key).map_err(|error| unavailable(&error))?;
        let csr = build_csr(&*signer, &RequestedName::Leaf(&Identity::Spiffe(id.clone())));
        let csr = csr.map_err(|error| unavailable(&error))?;
        // The slot parts the leaves of different tokens: none supersedes another's.
        let request = SignRequest { csr: csr.as_bytes().to_vec().into(), slot: token.to_string() };
        let secret = MetadataValue::try_from(secret.to_string()).map_err(|error| unavailable(&error))?;
        let signed = self.ask(&request, &secret).await?;
        self.verified(signed, &id, key, signer.public_key().digest())
    }

    fn is_in_deleted_namespace(&self, service: &Name) -> bool {
        let is_own = |deleted: &Name| deleted.as_str() == service.namespace();
        self.followed.bundle().is_some_and(|bundle| bundle.told.deleted_namespaces.iter().any(is_own))
    }

    async fn ask(&self, request: &SignRequest, secret: &MetadataValue<Ascii>) -> Result<SignResponse, IssueError> {
        let connection = self.link.connection(REACHED_WITHIN).await.ok_or_else(|| {
            let trouble = self.followed.heard().trouble.unwrap_or_else(|| "they are silent".into());
            IssueError::Unavailable(format!("no server is reached that could sign a leaf: {trouble}"))
        })?;
        let send = |channel| {
            within(SIGNED_WITHIN, request.clone(), |mut request: Request<SignRequest>| {
                request.metadata_mut().insert("x-consul-token", secret.clone());
                self.link.say_process(request.metadata_mut());
                async move { CertificatesClient::new(channel).sign(request).await }
            })
        };
        self.link.request_certificate(connection, SIGNED_WITHIN, send).await.map_err(|status| of_status(&status))
    }

    /// Counts a failed issuance or renewal, and logs it at a limited rate.
    fn report_failure(&self, service: &Name, error: &IssueError) {
        let reason = match error {
            IssueError::CallerMistake(_) => "invalid_request",
            IssueError::PermissionDenied { .. } => "permission_denied",
            IssueError::RateLimited { .. } => "rate_limited",
            IssueError::Halted | IssueError::HaltUnknown(_) => "halted",
            IssueError::NoRoom(_) => NO_ROOM,
            _ => "unavailable",
        };
        self.metrics.count_agent_issuance_failure(reason);
        if let Some(suppressed) = self.log_limiter.admit(reason) {
            log::warn!(%service, %error, suppressed, "certificate issuance failed");
        }
    }

    /// The one copy of an issuer's certificate: thousands of leaves have the same.
    fn shared(&self, der: Der) -> Der {
        let mut issuers = self.issuers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = issuers.get(&der) {
            return known.clone();
        }
        if issuers.len() >= ISSUERS_MAX {
            issuers.clear();
        }
        issuers.insert(der.clone());
        der
    }

    /// What a server signed is what was asked for, and leads to a root of the bundle; or it is not kept.
    fn verified(
        &self,
        signed: SignResponse,
        id: &SpiffeId,
        key: SecretKey,
        public_key: carrack_authority::id::Digest,
    ) -> Result<KeptLeaf, IssueError> {
        let wrong = |what: String| IssueError::Unavailable(format!("what a server signed is not kept: {what}"));
        let facts = CertificateFacts::read(&signed.certificate).map_err(|error| wrong(chain_of(&error)))?;
        if facts.public_key.digest() != public_key {
            return Err(wrong("it is not of this agent's key".into()));
        }
        if !self.followed.has_begun(facts.not_before) {
            return Err(wrong(self.followed.slow_clock().unwrap_or_else(|| "it has only just begun".into())));
        }
        let bundle = self.followed.bundle().ok_or_else(|| wrong("no bundle is here".into()))?;
        let anchors: Vec<&[u8]> = bundle.anchors().into_iter().map(Der::as_bytes).collect();
        let chain: Vec<&[u8]> = signed.chain.iter().map(|der| &**der).collect();
        let verify = |usage| verify_chain(&signed.certificate, &chain, &anchors, self.now(), usage);
        let named = verify(Usage::Client).and_then(|_| verify(Usage::Server));
        let named = named.map_err(|error| wrong(chain_of(&error)))?;
        if named != *id {
            return Err(wrong(format!("it names `{named}`")));
        }
        let above = signed.chain.first().and_then(|issuer| CertificateFacts::read(issuer).ok());
        let signed_by = above.and_then(|above| Some((above.public_key.id, above.authority_key_id?)));
        let (issuer, root) =
            signed_by.ok_or_else(|| wrong("its issuer does not come with it, or does not name its root".into()))?;
        Ok(KeptLeaf {
            certificate: Der::from(&*signed.certificate),
            chain: signed.chain.iter().map(|der| self.shared(Der::from(&**der))).collect(),
            serial: facts.serial,
            identity: Arc::new(Identity::Spiffe(named)),
            not_before: facts.not_before,
            not_after: facts.not_after,
            issuer,
            root,
            index: signed.revision,
            // A server of the release before says nothing of it.
            named_at: Revision(if signed.named_at == 0 { signed.revision } else { signed.named_at }),
            key,
        })
    }
}

impl LeafSource for AgentSource {
    fn issue<'a>(&'a self, token: AccessorId, service: &'a Name) -> BoxFuture<'a, Result<KeptLeaf, IssueError>> {
        self.sign(token, service).inspect_err(|error| self.report_failure(service, error)).boxed()
    }

    fn entitled(&self, token: AccessorId, service: &Name) -> bool {
        let found = self.followed.of_accessor(token);
        found.is_some_and(|(_, rights)| rights.authorizer.service_write(service))
            && !self.is_in_deleted_namespace(service)
    }

    fn standing(&self, leaf: &KeptLeaf) -> RootStanding {
        let Some(bundle) = self.followed.bundle() else { return RootStanding::Gone };
        if leaf.service().is_some_and(|service| self.is_in_deleted_namespace(service)) {
            return RootStanding::Gone;
        }
        let is_revoked = bundle.told.revoked_issuers.find(&leaf.issuer).is_some();
        let root = bundle.roots().iter().find(|known| known.made.id == leaf.root);
        match root.map(|root| root.phase) {
            Some(RootPhase::Active) if !is_revoked => RootStanding::Active,
            Some(_) => RootStanding::Leaving,
            None => RootStanding::Gone,
        }
    }

    fn renew_within(&self, leaf: &KeptLeaf) -> Option<Duration> {
        let bundle = self.followed.bundle()?;
        let renamed = leaf.service().and_then(|service| bundle.told.renamed.get(service));
        let is_revoked = self.followed.is_revoked(&leaf.serial);
        leaf.renew_within(is_revoked, renamed.copied(), bundle.told.leaving.get(&leaf.issuer).copied())
    }

    fn now(&self) -> Timestamp {
        self.followed.now()
    }

    fn spread(&self) -> u8 {
        spread(&*self.entropy)
    }
}

/// The code for programs that came with a refusal.
fn code_of(status: &Status) -> Option<&str> {
    status.metadata().get(ERROR_CODE)?.to_str().ok()
}

/// A server's refusal, as its desk said it.
fn of_status(status: &Status) -> IssueError {
    let text = status.message().to_owned();
    match status.code() {
        Code::InvalidArgument => IssueError::CallerMistake(text),
        Code::PermissionDenied | Code::Unauthenticated => {
            let header = status.metadata().get(ERROR_REASON).map(MetadataValue::as_bytes);
            // 403 is the HTTP equivalent of these gRPC codes.
            IssueError::PermissionDenied { reason: ErrorReason::from_response(header, 403, &text), text }
        }
        Code::ResourceExhausted => IssueError::RateLimited { reason: text, retry_after: Duration::from_secs(1) },
        Code::DeadlineExceeded => IssueError::OutcomeUnknown,
        Code::FailedPrecondition => IssueError::Halted,
        Code::Unavailable if code_of(status) == Some(HALT_UNKNOWN) => IssueError::HaltUnknown(text),
        Code::Unavailable if code_of(status) == Some(NO_ROOM) => IssueError::NoRoom(text),
        _ => IssueError::Unavailable(format!("a server did not sign: {}", reason(status))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_namespace_is_recognized_from_current_and_released_servers() {
        let mut current = Status::permission_denied("any wording");
        current.metadata_mut().insert(ERROR_REASON, MetadataValue::from_static("namespace_not_found"));
        let released = Status::permission_denied("Permission denied: namespace `shop` not found");
        for status in [current, released] {
            let (text, reason) = (status.message().into(), Some(ErrorReason::NamespaceNotFound));
            assert_eq!(of_status(&status), IssueError::PermissionDenied { text, reason });
        }
    }
}
