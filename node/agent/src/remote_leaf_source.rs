//! The leaf source of an agent. The agent generates the key, a server signs and records the certificate, and the agent
//! verifies the response before caching it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use carrack_authority::{
    access::acl::AccessorId,
    id::Revision,
    key::Der,
    roots::root::RootPhase,
    spiffe::{Identity, Name, SpiffeId},
    time::Timestamp,
    x509::{
        CertificateFacts,
        chain::verify_chain_for_both_roles,
        request::{RequestedName, build_csr},
        signature_cache::SignatureCache,
    },
};
use carrack_base::{
    grpc_client::{call_with_timeout, failure_reason},
    jitter::spread,
    keys::secret::{KeyFactory, SecretKey},
    log,
    log_limiter::LogLimiter,
    telemetry::metrics::Metrics,
};
use carrack_client::error_reason::{ERROR_REASON, ErrorReason};
use carrack_ports::{Entropy, error_chain::format_chain};
use carrack_proto::server::{SignRequest, SignResponse, certificates_client::CertificatesClient};
use futures::future::{BoxFuture, FutureExt, TryFutureExt};
use parking_lot::Mutex;
use tonic::{
    Code, Request, Status,
    metadata::{Ascii, MetadataValue},
};

use crate::{
    data_directory::AgentIdentity,
    issue_error::{ERROR_CODE, FENCED, HALT_UNKNOWN, IssueError, NO_ROOM},
    leaf_source::{CachedLeaf, LeafSource, LeafTrust},
    server_connection::ServerLink,
    state_cache::StateCache,
};

/// Timeout for a server to sign and record a leaf.
const SIGN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time that a request waits for a server connection.
const CONNECTION_WAIT: Duration = Duration::from_secs(1);

/// Maximum number of interned issuer certificates. Each server has one issuer and replaces it periodically.
const ISSUERS_MAX: usize = 64;

/// A leaf source that requests certificates from the servers.
pub struct RemoteLeafSource {
    pub identity: AgentIdentity,
    pub state_cache: Arc<StateCache>,
    pub link: Arc<ServerLink>,
    pub key_factory: Arc<dyn KeyFactory>,
    pub entropy: Arc<dyn Entropy>,
    pub issuers: Mutex<BTreeSet<Der>>,
    pub signatures: SignatureCache,
    pub metrics: Arc<Metrics>,
    pub log_limiter: LogLimiter,
}

impl RemoteLeafSource {
    async fn sign(&self, token: AccessorId, service: &Name) -> Result<CachedLeaf, IssueError> {
        let (secret, permissions) =
            self.state_cache.token_by_accessor(token).ok_or_else(IssueError::token_not_found)?;

        // With a slow clock, every attempt would be recorded in the issuance log, but no certificate would be valid
        // here.
        if let Some(reason) = self.state_cache.slow_clock() {
            return Err(IssueError::Unavailable(reason));
        }
        // The same applies to a certificate under a revoked root.
        let revoked = self.state_cache.bundle().filter(|bundle| bundle.is_active_root_revoked);
        if let Some(reason) = revoked.and_then(|bundle| bundle.lost_revocation()) {
            return Err(IssueError::Unavailable(reason));
        }

        let agent = &self.identity;
        let id = SpiffeId::service(agent.trust_domain.clone(), agent.datacenter.clone(), service.clone());
        if let Err(denial) = permissions.authorizer.check_identity(&id.path) {
            return Err(IssueError::denied(denial.message_for(token)));
        }

        let unavailable = |error: &dyn std::error::Error| IssueError::Unavailable(format_chain(error));
        let (key, signer) = self
            .key_factory
            .generate_with_signer(self.state_cache.settings().leaf_key_kind())
            .map_err(|error| unavailable(&error))?;
        let csr = build_csr(&*signer, &RequestedName::Leaf(&Identity::Spiffe(id.clone())));
        let csr = csr.map_err(|error| unavailable(&error))?;

        // A new leaf supersedes the previous one in the same slot of the issuance log, so each token gets its own slot.
        let request = SignRequest { csr: csr.as_bytes().to_vec().into(), slot: token.to_string() };
        let secret = MetadataValue::try_from(secret.to_string()).map_err(|error| unavailable(&error))?;
        let signed = self.request_signature(&request, &secret).await?;
        self.verify_response(signed, &id, key, signer.public_key().digest())
    }

    fn is_in_deleted_namespace(&self, service: &Name) -> bool {
        let is_service_namespace = |deleted: &Name| deleted.as_str() == service.namespace();
        self.state_cache
            .bundle()
            .is_some_and(|bundle| bundle.update.deleted_namespaces.iter().any(is_service_namespace))
    }

    async fn request_signature(
        &self,
        request: &SignRequest,
        secret: &MetadataValue<Ascii>,
    ) -> Result<SignResponse, IssueError> {
        let connection = self.link.connection(CONNECTION_WAIT).await.ok_or_else(|| {
            let last_error =
                self.state_cache.last_contact().last_error.unwrap_or_else(|| "no server has responded".into());
            IssueError::Unavailable(format!("no server is reachable to sign the certificate: {last_error}"))
        })?;

        let send = |channel| {
            call_with_timeout(SIGN_TIMEOUT, request.clone(), |mut request: Request<SignRequest>| {
                request.metadata_mut().insert("x-consul-token", secret.clone());
                self.link.add_process_id(request.metadata_mut());
                async move { CertificatesClient::new(channel).sign(request).await }
            })
        };
        self.link
            .request_certificate(connection, SIGN_TIMEOUT, send)
            .await
            .map_err(|status| issue_error_from_status(&status))
    }

    /// Counts a failed issuance or renewal, and logs it at a limited rate.
    fn report_failure(&self, service: &Name, error: &IssueError) {
        let reason = match error {
            IssueError::InvalidRequest(_) => "invalid_request",
            IssueError::PermissionDenied { .. } => "permission_denied",
            IssueError::RateLimited { .. } => "rate_limited",
            IssueError::Halted | IssueError::Fenced(_) | IssueError::HaltUnknown(_) => "halted",
            IssueError::NoDiskSpace(_) => NO_ROOM,
            _ => "unavailable",
        };

        self.metrics.count_agent_issuance_failure(reason);
        if let Some(suppressed) = self.log_limiter.admit(reason) {
            log::warn!(%service, %error, suppressed, "certificate issuance failed");
        }
    }

    /// Interns an issuer certificate, because thousands of leaves share the same one.
    fn intern_issuer(&self, der: Der) -> Der {
        let mut issuers = self.issuers.lock();
        if let Some(known) = issuers.get(&der) {
            return known.clone();
        }

        if issuers.len() >= ISSUERS_MAX {
            issuers.clear();
        }
        issuers.insert(der.clone());
        der
    }

    /// Verifies that a signed certificate matches the request and chains to a root in the trust bundle. Otherwise it is
    /// not cached.
    fn verify_response(
        &self,
        signed: SignResponse,
        id: &SpiffeId,
        key: SecretKey,
        public_key: carrack_authority::id::Digest,
    ) -> Result<CachedLeaf, IssueError> {
        let discarded = |reason: String| {
            IssueError::Unavailable(format!("the agent discarded the certificate that a server signed: {reason}"))
        };

        let facts = CertificateFacts::read(&signed.certificate).map_err(|error| discarded(format_chain(&error)))?;
        if facts.public_key.digest() != public_key {
            return Err(discarded("the certificate does not match the key that this agent generated".into()));
        }
        if !self.state_cache.record_leaf_validity(facts.not_before) {
            return Err(discarded(
                self.state_cache
                    .slow_clock()
                    .unwrap_or_else(|| "the certificate was not yet valid when the agent received it".into()),
            ));
        }

        let bundle = self.state_cache.bundle().ok_or_else(|| discarded("the agent has no trust bundle yet".into()))?;
        let anchors: Vec<&[u8]> = bundle.anchors().into_iter().map(Der::as_bytes).collect();
        let chain: Vec<&[u8]> = signed.chain.iter().map(|der| &**der).collect();
        let verified_id =
            verify_chain_for_both_roles(&signed.certificate, &chain, &anchors, self.now(), &self.signatures);
        let verified_id = verified_id.map_err(|error| discarded(format_chain(&error)))?;
        if verified_id != *id {
            return Err(discarded(format!("the certificate has the wrong SPIFFE ID `{verified_id}`")));
        }

        let issuer_facts = signed.chain.first().and_then(|issuer| CertificateFacts::read(issuer).ok());
        let signed_by =
            issuer_facts.and_then(|issuer_facts| Some((issuer_facts.public_key.id, issuer_facts.authority_key_id?)));
        let (issuer, root) = signed_by
            .ok_or_else(|| discarded("the issuer certificate is missing or has no authority key identifier".into()))?;

        let served_count = if self.state_cache.settings().has_short_chains() { 1 } else { signed.chain.len() };
        Ok(CachedLeaf {
            certificate: Der::from(&*signed.certificate),
            chain: signed.chain.iter().take(served_count).map(|der| self.intern_issuer(Der::from(&**der))).collect(),
            serial: facts.serial,
            identity: Arc::new(Identity::Spiffe(verified_id)),
            not_before: facts.not_before,
            not_after: facts.not_after,
            issuer,
            root,
            index: signed.revision,
            named_at: Revision(signed.named_at),
            key,
        })
    }
}

impl LeafSource for RemoteLeafSource {
    fn issue<'a>(&'a self, token: AccessorId, service: &'a Name) -> BoxFuture<'a, Result<CachedLeaf, IssueError>> {
        self.sign(token, service).inspect_err(|error| self.report_failure(service, error)).boxed()
    }

    fn is_authorized(&self, token: AccessorId, service: &Name) -> bool {
        let found = self.state_cache.token_by_accessor(token);
        found.is_some_and(|(_, permissions)| permissions.authorizer.service_write(service))
            && !self.is_in_deleted_namespace(service)
    }

    fn trust_status(&self, leaf: &CachedLeaf) -> LeafTrust {
        let Some(bundle) = self.state_cache.bundle() else { return LeafTrust::Untrusted };
        if leaf.service().is_some_and(|service| self.is_in_deleted_namespace(service)) {
            return LeafTrust::Untrusted;
        }

        let is_revoked = bundle.update.revoked_issuers.find(&leaf.issuer).is_some()
            || bundle.update.revoked_keys.contains_key(&leaf.issuer);
        let root = bundle.roots().iter().find(|known| known.material.id == leaf.root);
        match root.map(|root| root.phase) {
            Some(RootPhase::Active) if !is_revoked => LeafTrust::Active,
            Some(_) => LeafTrust::Retiring,
            None => LeafTrust::Untrusted,
        }
    }

    fn renew_within(&self, leaf: &CachedLeaf) -> Option<Duration> {
        let bundle = self.state_cache.bundle()?;
        let renamed = leaf.service().and_then(|service| bundle.update.renamed.get(service));
        let is_revoked = self.state_cache.is_revoked(&leaf.serial);
        let is_postdated = self.state_cache.is_postdated(leaf.not_before);

        leaf.renew_within(
            is_revoked || is_postdated,
            renamed.copied(),
            bundle.update.leaving.get(&leaf.issuer).copied(),
        )
    }

    fn now(&self) -> Timestamp {
        self.state_cache.now()
    }

    fn spread(&self) -> u8 {
        spread(&*self.entropy)
    }
}

/// Returns the machine-readable error code of a gRPC status.
fn error_code(status: &Status) -> Option<&str> {
    status.metadata().get(ERROR_CODE)?.to_str().ok()
}

/// Converts a server's gRPC status back to the error of its issuance service.
fn issue_error_from_status(status: &Status) -> IssueError {
    let text = status.message().to_owned();
    match status.code() {
        Code::InvalidArgument => IssueError::InvalidRequest(text),
        Code::PermissionDenied | Code::Unauthenticated => {
            let header = status.metadata().get(ERROR_REASON);
            let reason = header.and_then(|value| ErrorReason::from_header(value.as_bytes()));
            IssueError::PermissionDenied { reason, text }
        }
        Code::ResourceExhausted => IssueError::RateLimited { reason: text, retry_after: Duration::from_secs(1) },
        Code::DeadlineExceeded => IssueError::OutcomeUnknown,
        Code::FailedPrecondition if error_code(status) == Some(FENCED) => IssueError::Fenced(text),
        Code::FailedPrecondition => IssueError::Halted,
        Code::Unavailable if error_code(status) == Some(HALT_UNKNOWN) => IssueError::HaltUnknown(text),
        Code::Unavailable if error_code(status) == Some(NO_ROOM) => IssueError::NoDiskSpace(text),
        _ => IssueError::Unavailable(format!("the server failed to sign the certificate: {}", failure_reason(status))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_namespace_is_recognized_by_its_reason() {
        let mut status = Status::permission_denied("any wording");
        status.metadata_mut().insert(ERROR_REASON, MetadataValue::from_static("namespace_not_found"));

        let expected =
            IssueError::PermissionDenied { text: "any wording".into(), reason: Some(ErrorReason::NamespaceNotFound) };
        assert_eq!(issue_error_from_status(&status), expected);
    }
}
