//! The issuance service, which turns a CSR and a token into a leaf certificate. A certificate is returned only after
//! its record is committed to the Raft log.
//!
//! A request first passes the rate limits. The signing pool then verifies the CSR and signs the leaf, and the service
//! proposes the record. Many records are batched into one log entry and one fsync.

mod dns_names;
pub mod jwt_svid;
mod signing;

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
use carrack_agent::issue_error::{HALT_UNKNOWN, ISSUE_TIMEOUT, IssueError, NO_ROOM};
use carrack_authority::{
    Command, Outcome, Rejection, State,
    access::{
        acl::Token,
        acme::{AcmeCommand, Finalization, is_acme_slot},
    },
    id::{KeyId, NodeId, Revision},
    issuance::{Grant, HolderId, Issuance, Review, SLOT_BYTES_MAX, ServiceAccount, issuer::Issuer, leaf::LeafIssuer},
    key::{Der, Signer},
    roots::root::Root,
    spiffe::{Identity, Name, SpiffeId, SpiffePath, TrustDomain},
    text::error_text::variant_words,
    time::Timestamp,
    x509::{
        dns_constraints::DnsConstraints, facts::CertificateFacts, leaf_name::LeafName, served_chain::ParentCertificates,
    },
};
use carrack_base::{
    config::{UNLIMITED, duration},
    keys::secret::SecretKey,
    limits::RateLimiter,
    telemetry::{labels::IssuanceOutcome, metrics::Metrics},
};
use carrack_keys::{
    pool::{PoolError, SigningPool},
    serial::random_serial,
};
use carrack_ports::Entropy;
use carrack_raft::{AppliedState, ProposeError, Replica};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

pub use self::signing::LeafSubject;
use self::signing::{SignedLeaf, sign_leaf};
use super::renewal_loops::RenewalLimit;
use crate::{
    cluster::{clock_problems, rollback::PendingRollback},
    reconciler::StepError,
    service::login::node_pods::served_pod,
};

/// The maximum number of concurrent requests, which is also the default if `CSRMaxConcurrent` is 0. It is roughly the
/// number of records that the log commits per second on two cores, and bounds memory use during a spike.
pub const IN_FLIGHT_MAX: usize = 8192;

/// How long a request waits for the new issuer after a rotation or renewal has replaced the issuer that signed its
/// leaf.
const NEW_ISSUER_TIMEOUT: Duration = Duration::from_secs(2);

/// The error message for a global token in a secondary that has had no contact with the primary for too long.
pub const TOKEN_IS_STALE: &str = "this datacenter has had no contact with the primary for longer than \
    acl.token_staleness_max, and accepts only local tokens until contact is restored. If the primary is lost, run \
    `carrack federation promote` on the machine of a server of this datacenter";

/// The credential that authorizes a request for a leaf.
#[derive(Clone, Debug)]
pub enum IssuanceCredential {
    /// An ACL token.
    Token(Arc<Token>),
    /// An ACL token, and the identity that the request specifies separately from its CSR.
    TokenFor(Arc<Token>, Identity),
    /// An agent that requests its own certificate.
    Agent(Name),
    /// An Istio or Linkerd proxy that a Kubernetes token review has authenticated.
    TokenReview(Arc<Review>, Identity),
    /// The service account in a PodCertificateRequest. The caller derives the identity from the binding rules.
    ServiceAccount(Arc<ServiceAccount>),
    /// This server, which requests a certificate for one of its own listeners.
    Server,
}

/// A request for a leaf.
#[derive(Clone)]
pub struct IssueRequest {
    pub subject: LeafSubject,
    /// The credential that authorizes the request.
    pub granted: IssuanceCredential,
    /// The party that will hold the leaf.
    pub holder: HolderId,
    /// A label that distinguishes several leaves that one holder has for the same identity. If `None`, the label is
    /// derived from the public key.
    pub slot: Option<String>,
    /// The requested TTL, which is capped at the identity's lifetime.
    pub ttl: Option<Duration>,
    pub dns_names: DnsNameSelection,
}

/// Selects which of a service's registered DNS names are added to its leaf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DnsNameSelection {
    /// Only the DNS names that the CSR requests, and the service's common name if the CSR has it too.
    Requested,
    /// The common name, and all registered DNS names and addresses unless the CSR requests specific ones.
    All,
    /// Like `Requested`, with these names from outside of the CSR.
    Additional(BTreeSet<LeafName>),
}

/// A leaf whose record is committed.
#[derive(Debug)]
pub struct RecordedLeaf {
    /// The committed record.
    pub issuance: Issuance,
    pub certificate: Der,
    /// The private key, if the request was for a [`LeafSubject::NewKey`].
    pub key: Option<SecretKey>,
    /// The certificates to send after the leaf: its issuer, then the cross-signed certificate if there is one.
    pub chain: Vec<Der>,
    /// The sequence number of the record in the issuance log.
    pub sequence: u64,
    /// The index of the Raft log entry that contains the record.
    pub index: u64,
    /// The state revision from which the leaf's DNS names were selected.
    pub named_at: Revision,
}

/// The issuer certificate and key that this server currently signs leaves with.
pub struct ActiveIssuer {
    id: KeyId,
    leaf_issuer: LeafIssuer,
    parents: ParentCertificates,
    constraints: DnsConstraints,
}

impl ActiveIssuer {
    pub fn new(
        root: &Root,
        parents: ParentCertificates,
        issuer: &Issuer,
        signer: Arc<dyn Signer>,
        trust_domain: TrustDomain,
        datacenter: Name,
    ) -> Result<Self, StepError> {
        let root_facts = CertificateFacts::read(root.material.certificate.as_bytes())?;
        let certificate = issuer.certificate.clone();
        let leaf_issuer = LeafIssuer::new(certificate, &root_facts, signer, trust_domain, datacenter)?;
        Ok(Self { id: issuer.id, leaf_issuer, parents, constraints: DnsConstraints::for_root(&root.material)? })
    }

    /// Returns the certificates to send after a leaf that expires at `not_after`.
    fn chain(&self, not_after: Timestamp) -> Vec<Der> {
        self.parents.chain_for_leaf(self.leaf_issuer.certificate(), not_after)
    }
}

/// Issues leaves on this server.
pub struct IssuanceService {
    node: NodeId,
    replica: Replica,
    pub pool: SigningPool,
    entropy: Arc<dyn Entropy>,
    metrics: Arc<Metrics>,
    /// Enforces this server's share of `CSRMaxPerSecond`, before a CSR is parsed.
    rate_limiter: RateLimiter,
    in_flight: AtomicUsize,
    active: ArcSwapOption<ActiveIssuer>,
    /// Notifies requests that wait for the next issuer.
    changed: Notify,
    token_staleness_max: Option<Duration>,
    halt_staleness_max: Option<Duration>,
    renewal_limit: RenewalLimit,
    rollback: Arc<PendingRollback>,
}

impl IssuanceService {
    /// Creates the service. It issues nothing until the issuer renewal task activates an issuer.
    pub fn new(
        node: NodeId,
        replica: Replica,
        pool: SigningPool,
        entropy: Arc<dyn Entropy>,
        metrics: Arc<Metrics>,
        token_staleness_max: Option<Duration>,
        halt_staleness_max: Option<Duration>,
    ) -> Self {
        let rate_limiter = RateLimiter::default();
        let in_flight = AtomicUsize::new(0);
        Self {
            node,
            replica,
            pool,
            entropy,
            metrics,
            rate_limiter,
            in_flight,
            active: ArcSwapOption::empty(),
            changed: Notify::new(),
            token_staleness_max,
            halt_staleness_max,
            renewal_limit: RenewalLimit::default(),
            rollback: Arc::default(),
        }
    }

    #[must_use]
    pub fn with_renewal_limit(self, per_hour: u64) -> Self {
        Self { renewal_limit: RenewalLimit { per_hour }, ..self }
    }

    /// Makes the service refuse requests while `rollback` is pending.
    #[must_use]
    pub fn with_rollback(self, rollback: Arc<PendingRollback>) -> Self {
        Self { rollback, ..self }
    }

    /// Returns the key id of the active issuer.
    pub fn issuer(&self) -> Option<KeyId> {
        self.active.load().as_ref().map(|active| active.id)
    }

    /// Returns whether the service already signs with issuer `id`, and already sends the CA certificates in `parents`
    /// as the rest of the chain.
    pub(crate) fn is_active_issuer(&self, id: &KeyId, parents: &ParentCertificates) -> bool {
        self.active.load().as_ref().is_some_and(|active| active.id == *id && active.parents == *parents)
    }

    /// Makes `issuer` the active issuer, and wakes the requests that wait for one.
    pub(crate) fn set_issuer(&self, issuer: ActiveIssuer) {
        self.active.store(Some(Arc::new(issuer)));
        self.changed.notify_waiters();
    }

    /// Removes the active issuer, so that the service stops signing.
    pub(crate) fn clear_issuer(&self) {
        self.active.store(None);
    }

    /// Verifies the request, signs the leaf, records it, and only then returns it.
    pub async fn issue(&self, request: IssueRequest) -> Result<RecordedLeaf, IssueError> {
        let result = self.issue_uncounted(request).await;
        self.metrics.count_issuance(outcome_label(&result));
        result
    }

    async fn issue_uncounted(&self, request: IssueRequest) -> Result<RecordedLeaf, IssueError> {
        let applied = self.replica.state();
        let state = &applied.state;
        let now = self.replica.cluster_time();

        self.check_issuing_enabled(state, now)?;
        if let Some(reason) = clock_problems::issuance_blocker(state) {
            return Err(IssueError::Unavailable(reason));
        }
        if let Some(shortage) = self.replica.disk_shortage_error() {
            self.metrics.count_rejection(NO_ROOM);
            return Err(IssueError::NoDiskSpace(shortage));
        }

        let active = self.active.load_full().ok_or_else(|| self.no_issuer_error(state))?;
        let _permit = self.admit(state)?;
        check_slot(&request)?;

        match self.sign_and_record(&active, request.clone()).await {
            // A rotation or renewal replaced the issuer during the request. Retry with the new issuer instead of
            // returning an error.
            Err(IssueError::IssuerRefused(reason)) => match self.wait_for_new_issuer(active.id).await {
                Some(active) => self.sign_and_record(&active, request).await,
                None => Err(IssueError::IssuerRefused(reason)),
            },
            result => result,
        }
    }

    async fn sign_and_record(
        &self,
        active: &Arc<ActiveIssuer>,
        request: IssueRequest,
    ) -> Result<RecordedLeaf, IssueError> {
        let applied = self.replica.state();
        let state = &applied.state;
        let now = self.replica.cluster_time();

        // Check with the same `now` that the record's deadline is based on, so that no leaf is recorded later than the
        // last contact with the primary allows.
        self.check_issuing_enabled(state, now)?;
        if let IssuanceCredential::Token(token) | IssuanceCredential::TokenFor(token, _) = &request.granted {
            if state.is_stale(token, now, self.token_staleness_max) {
                return Err(IssueError::denied(TOKEN_IS_STALE));
            }
            self.check_limits(state, Grant::Token(token.accessor))?;
        }
        if let IssuanceCredential::ServiceAccount(account) = &request.granted {
            self.check_limits(state, Grant::ServiceAccount(account.clone()))?;
        }

        let order = if let LeafSubject::AcmeOrder { order, .. } = request.subject { Some(order) } else { None };
        let SignedLeaf { issuance, names, certificate, key } = self.sign(active, applied.clone(), request, now).await?;

        let command = match order {
            Some(order) => {
                let issuance = issuance.clone();
                let certificate = certificate.clone();
                Command::Acme(AcmeCommand::Finalize(Box::new(Finalization { order, issuance, names, certificate })))
            }
            None => match served_pod(state, &issuance) {
                Some(pod) => Command::RecordPodLeaf(issuance.clone(), names, Arc::new(pod)),
                None => Command::for_leaf(issuance.clone(), names),
            },
        };
        let (sequence, index) = self.record(&issuance.identity, command).await?;

        let chain = active.chain(issuance.not_after);
        let named_at = Revision(state.index());
        Ok(RecordedLeaf { issuance, certificate, key, chain, sequence, index, named_at })
    }

    fn check_limits(&self, state: &State, grant: Grant) -> Result<(), IssueError> {
        state.issuance().check_issuance_limits(state.cluster(), &Arc::new(grant)).map_err(|rejection| {
            self.metrics.count_rejection(rejection.code());
            IssueError::QuotaExceeded(rejection.to_string())
        })
    }

    /// Fails if this server does not participate in the cluster, if a recovery may have lost revocations, if issuing is
    /// halted, or if the primary may have halted issuing and is unreachable.
    fn check_issuing_enabled(&self, state: &State, now: Timestamp) -> Result<(), IssueError> {
        if let Some(reason) = self.replica.exclusion_reason().or_else(|| self.rollback.hold_reason(state)) {
            return Err(IssueError::Unavailable(reason));
        }

        if state.cluster().is_halted() {
            self.metrics.count_rejection(Rejection::Halted.code());
            return Err(match state.cluster().superseded_by() {
                Some(successor) => IssueError::Fenced(format!(
                    "issuing is halted in this datacenter, because it has given up the primary role for `{successor}`; \
                     `carrack status` shows how to continue"
                )),
                None => IssueError::Halted,
            });
        }
        if let Some(reason) = halt_unknown_reason(state, now, self.halt_staleness_max) {
            self.metrics.count_rejection(HALT_UNKNOWN);
            return Err(IssueError::HaltUnknown(reason));
        }
        Ok(())
    }

    /// Waits briefly for an issuer other than `former` to become active.
    async fn wait_for_new_issuer(&self, former: KeyId) -> Option<Arc<ActiveIssuer>> {
        let deadline = Instant::now() + NEW_ISSUER_TIMEOUT;
        loop {
            let changed = self.changed.notified();
            if let Some(active) = self.active.load_full().filter(|active| active.id != former) {
                return Some(active);
            }
            timeout_at(deadline, changed).await.ok()?;
        }
    }

    fn no_issuer_error(&self, state: &State) -> IssueError {
        let member = state.cluster().member(self.node);
        IssueError::Unavailable(match member {
            None => format!("server {} is not a member of this datacenter", self.node),
            Some(member) if member.is_leaving => format!("server {} is leaving this datacenter", member.name),
            Some(member) => {
                format!("server {} has {}: see `carrack status`", member.name, missing_issuer_reason(state, self.node))
            }
        })
    }

    fn admit(&self, state: &State) -> Result<IssuancePermit<'_>, IssueError> {
        let config = &state.roots().ca_config().config;
        let servers = u32::try_from(state.cluster().members().count()).unwrap_or(u32::MAX).max(1);
        self.rate_limiter.try_acquire_share(config.csr_max_per_second, servers, Instant::now()).map_err(
            |retry_after| {
                let reason = format!(
                    "this datacenter's signing rate limit (CSRMaxPerSecond) is {} per second",
                    config.csr_max_per_second
                );
                IssueError::RateLimited { reason, retry_after }
            },
        )?;

        let configured = usize::try_from(config.csr_max_concurrent).unwrap_or(usize::MAX);
        let limit = if configured == 0 { IN_FLIGHT_MAX } else { configured.min(IN_FLIGHT_MAX) };
        let permit = IssuancePermit::try_acquire(&self.in_flight, limit);
        permit.ok_or_else(|| IssueError::RateLimited {
            reason: format!("this server is at its limit of {limit} concurrent signing requests"),
            retry_after: Duration::from_secs(1),
        })
    }

    async fn sign(
        &self,
        active: &Arc<ActiveIssuer>,
        applied: Arc<AppliedState>,
        request: IssueRequest,
        now: Timestamp,
    ) -> Result<SignedLeaf, IssueError> {
        let serial = random_serial(&*self.entropy);
        let active = active.clone();
        let node = self.node;
        let limit = self.renewal_limit;
        let work = move || sign_leaf(&active, (&applied.state, node), request, serial, now, limit);

        let started_at = Instant::now();
        let signed = self.pool.run(work).await.map_err(|error| match error {
            PoolError::Overloaded { .. } => {
                IssueError::RateLimited { reason: error.to_string(), retry_after: Duration::from_secs(1) }
            }
            PoolError::Stopped => IssueError::Unavailable(error.to_string()),
        })?;
        self.metrics.observe_sign(started_at.elapsed());
        signed
    }

    async fn record(&self, identity: &Identity, command: Command) -> Result<(u64, u64), IssueError> {
        let started_at = Instant::now();
        let proposed = self.replica.propose(command, started_at + ISSUE_TIMEOUT).await.map_err(map_propose_error)?;
        self.metrics.observe_commit(started_at.elapsed());

        match proposed.outcome {
            Outcome::Recorded { sequence } => Ok((sequence, proposed.index)),
            Outcome::Rejected(rejection) => {
                self.metrics.count_rejection(rejection.code());
                Err(map_rejection(rejection, &self.replica.state().state, identity))
            }
            other => Err(IssueError::Unavailable(format!("unexpected result: {}", variant_words(&other)))),
        }
    }
}

fn check_slot(request: &IssueRequest) -> Result<(), IssueError> {
    let slot = request.slot.as_deref().unwrap_or_default();

    if slot.len() > SLOT_BYTES_MAX {
        return Err(IssueError::InvalidRequest(format!(
            "the slot name in the certificate request is longer than {SLOT_BYTES_MAX} bytes"
        )));
    }
    if is_acme_slot(slot) && !matches!(request.subject, LeafSubject::AcmeOrder { .. }) {
        return Err(IssueError::InvalidRequest(
            "slot names of `acme:` and 24 hexadecimal digits are reserved for ACME; choose another name".into(),
        ));
    }
    Ok(())
}

/// Returns the error message for a secondary that must stop issuing because it cannot know whether the primary has
/// halted issuing. Returns `None` if its last contact with the primary is recent enough.
pub fn halt_unknown_reason(state: &State, now: Timestamp, staleness_max: Option<Duration>) -> Option<String> {
    let primary = state.cluster().primary()?;
    let limit = staleness_max?;
    state.is_halt_unknown(now, staleness_max).then(|| {
        format!(
            "this datacenter has had no contact with the primary `{primary}` for longer than ca.halt_staleness_max \
             ({}), and an operator may have halted issuing there; no certificates are issued until the primary is \
             reachable again; `carrack federation show` shows the reason; to issue without the primary, raise \
             ca.halt_staleness_max on the servers or set it to `{UNLIMITED}`",
            duration::format(limit)
        )
    })
}

/// Describes why a server has no issuer and what to do. The result completes the phrase "this server has ...".
pub fn missing_issuer_reason(state: &State, node: NodeId) -> String {
    if state.issuance().issuers().any(|issuer| issuer.node == node && state.revocation().crls().is_pending(&issuer.id))
    {
        return "a new issuer, which waits until the CRL subscribers have loaded its CRL".into();
    }

    let problem = "no valid issuer under the active root";
    let is_root_expired = state.roots().mesh().active().is_some_and(|root| root.material.not_after <= state.now());
    match (is_root_expired, state.cluster().primary()) {
        (true, None) => format!("{problem}, which has expired: replace it with `carrack ca rotate`"),
        (true, Some(primary)) => {
            format!("{problem}, which has expired: replace it with `carrack ca rotate` in the primary `{primary}`")
        }
        (false, Some(primary)) => {
            format!("{problem}, and only the primary datacenter `{primary}` can sign a new issuer")
        }
        (false, None) if state.roots().mesh().active().is_some_and(|root| root.material.is_key_lost()) => {
            format!("{problem}, whose key is lost: `carrack ca status` shows the rotation that replaces it")
        }
        (false, None) => problem.into(),
    }
}

/// Returns the namespace of `identity` if that namespace does not exist. A deleted namespace exists until it is purged.
fn missing_namespace<'a>(state: &State, identity: &'a Identity) -> Option<&'a str> {
    let Identity::Spiffe(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) = identity else { return None };
    Some(service.namespace())
        .filter(|name| !state.access().has_namespace(name) && state.access().namespace(name).is_none())
}

fn map_rejection(rejection: Rejection, state: &State, identity: &Identity) -> IssueError {
    let text = rejection.to_string();
    match rejection {
        // The wire format of a rejection cannot change and has no field for the cause, so check the local state for a
        // missing namespace.
        Rejection::GrantRefused { reason } => match missing_namespace(state, identity) {
            Some(namespace) => IssueError::namespace_not_found(namespace),
            None => IssueError::denied(reason),
        },
        Rejection::Halted => IssueError::Halted,
        Rejection::IssuerRefused { .. } => IssueError::IssuerRefused(text),
        Rejection::DeadlinePassed { .. } => IssueError::OutcomeUnknown,
        Rejection::LimitReached { .. } => IssueError::QuotaExceeded(text),
        _ => IssueError::Unavailable(text),
    }
}

fn map_propose_error(error: ProposeError) -> IssueError {
    match error {
        ProposeError::OutcomeUnknown => IssueError::OutcomeUnknown,
        ProposeError::InsufficientDiskSpace(shortage) => IssueError::NoDiskSpace(shortage),
        ProposeError::Overloaded => {
            IssueError::RateLimited { reason: error.to_string(), retry_after: Duration::from_secs(1) }
        }
        error => IssueError::Unavailable(error.to_string()),
    }
}

fn outcome_label(result: &Result<RecordedLeaf, IssueError>) -> IssuanceOutcome {
    match result {
        Ok(_) => IssuanceOutcome::Recorded,
        Err(IssueError::OutcomeUnknown) => IssuanceOutcome::Unknown,
        Err(_) => IssuanceOutcome::Rejected,
    }
}

/// A permit for one in-flight request. Dropping it releases the permit.
struct IssuancePermit<'a>(&'a AtomicUsize);

impl<'a> IssuancePermit<'a> {
    fn try_acquire(in_flight: &'a AtomicUsize, limit: usize) -> Option<Self> {
        let increment = |count| (count < limit).then(|| count + 1);
        in_flight.fetch_update(Ordering::Relaxed, Ordering::Relaxed, increment).ok()?;

        Some(Self(in_flight))
    }
}

impl Drop for IssuancePermit<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_request_does_not_release_a_permit() {
        let in_flight = AtomicUsize::new(0);
        let permit = IssuancePermit::try_acquire(&in_flight, 1).unwrap();

        assert!(IssuancePermit::try_acquire(&in_flight, 1).is_none());
        assert_eq!(in_flight.load(Ordering::Relaxed), 1);

        drop(permit);
        assert!(IssuancePermit::try_acquire(&in_flight, 1).is_some());
    }
}
