//! The issuing desk: from a CSR and a token to a leaf that the datacenter has committed. Nothing is released before its record.
//!
//! Admission comes first, then the CSR is verified and the leaf signed on the signing pool, then the record is proposed; many
//! requests share one entry and one sync.

mod dns_names;
mod error;
pub mod jwt_svid;

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
use carrack_authority::{
    Command, Outcome, Rejection, State,
    acl::Token,
    error_text::variant_words,
    id::{Digest, KeyId, NodeId, Revision, Serial},
    issuance::{Grant, Holder, Issuance, Keeper, Review, SLOT_BYTES_MAX},
    issuer::Issuer,
    key::{Der, Signer},
    leaf::{LeafIssuer, LeafProfile},
    root::{Ca, Root},
    spiffe::{Identity, Name, SpiffeId, SpiffePath, TrustDomain},
    time::Timestamp,
    x509::{
        authority,
        authority::SignedCertificate,
        csr::{CsrLimits, VerifiedCsr},
        dns_constraints::DnsConstraints,
        dns_name::DnsName,
        facts::CertificateFacts,
        served_chain::Above,
    },
};
use carrack_base::{
    config::{UNLIMITED, duration},
    keys::{
        pool::{PoolError, SigningPool},
        serial::random_serial,
    },
    telemetry::{labels::IssuanceOutcome, metrics::Metrics},
};
use carrack_raft::{ProposeError, Replica, ports::Entropy};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

pub use self::error::IssueError;
use super::rate_limit::Admission;
use crate::server::{cluster::clock_problems, reconciler::StepError};

/// How long a leaf may take from its request to its record. Clients wait for longer.
pub const ISSUE_WITHIN: Duration = Duration::from_secs(10);
/// The most requests at the desk at once, when `CSRMaxConcurrent` is 0: what the log takes in a second on two cores, and a bound
/// on the memory of a herd.
pub const IN_FLIGHT_MAX: usize = 8192;

/// How long a request waits for the next issuer after a rotation or renewal has replaced the one that signed.
const REPLACED_WITHIN: Duration = Duration::from_secs(2);

/// The HTTP header and gRPC metadata with the machine-readable code of a refusal.
pub const ERROR_CODE: &str = "x-carrack-error-code";
/// The code of [`IssueError::HaltUnknown`].
pub const HALT_UNKNOWN: &str = "halt_unknown";
/// The code of [`IssueError::NoRoom`].
pub const NO_ROOM: &str = "no_room";

/// The refusal of a token of all datacenters in a secondary that has had no contact with the primary for too long.
pub const TOKEN_IS_STALE: &str = "this datacenter has had no contact with the primary for longer than \
     acl.token_staleness_max, and accepts only local tokens until it has";

/// What entitles the requester to a leaf.
#[derive(Clone, Debug)]
pub enum Granted {
    /// A token.
    Token(Arc<Token>),
    /// A token, and the identity that the request names beside its CSR.
    TokenFor(Arc<Token>, Identity),
    /// An agent requests its own certificate.
    Agent(Name),
    /// A proxy of another mesh, identified by Kubernetes.
    Reviewed(Arc<Review>, Identity),
    /// This server, for its certificate as Linkerd's identity service.
    Server,
}

/// A request for a leaf.
#[derive(Clone, Debug)]
pub struct IssueRequest {
    /// The PKCS#10 request, DER.
    pub csr: Vec<u8>,
    /// Who asks.
    pub granted: Granted,
    /// Who will hold the leaf.
    pub keeper: Keeper,
    /// Which of the holder's leaves of one identity it is; `None`: the only one of its key.
    pub slot: Option<String>,
    /// A shorter life than `LeafCertTTL`.
    pub ttl: Option<Duration>,
    /// Which DNS names the leaf gets.
    pub dns_names: DnsNames,
}

/// Which DNS names of its service a leaf gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DnsNames {
    /// Those that the CSR asks for.
    AsAsked,
    /// All of them, if the CSR asks for none.
    All,
}

/// A leaf that is not recorded yet, with its DNS names.
type SignedLeaf = (Issuance, BTreeSet<DnsName>, SignedCertificate);

/// A recorded leaf.
#[derive(Clone, Debug)]
pub struct Issued {
    /// What was recorded.
    pub issuance: Issuance,
    /// The leaf.
    pub certificate: Der,
    /// The certificates after the leaf: its issuer, then a bridge while there is one.
    pub chain: Vec<Der>,
    /// Its place in the issuance log.
    pub sequence: u64,
    /// The index of its entry.
    pub index: u64,
    /// The revision up to which changes of the service's DNS names are in it.
    pub named_at: Revision,
}

/// This server's issuer with its key, as it signs leaves.
pub struct ActiveIssuer {
    id: KeyId,
    leaf_issuer: LeafIssuer,
    above: Above,
    constraints: DnsConstraints,
}

impl ActiveIssuer {
    pub fn new(
        root: &Root,
        above: Above,
        issuer: &Issuer,
        signer: Arc<dyn Signer>,
        trust_domain: TrustDomain,
        datacenter: Name,
    ) -> Result<Self, StepError> {
        let root_facts = CertificateFacts::read(root.made.certificate.as_bytes())?;
        let certificate = issuer.certificate.clone();
        let leaf_issuer = LeafIssuer::new(certificate, &root_facts, signer, trust_domain, datacenter)?;
        Ok(Self { id: issuer.id, leaf_issuer, above, constraints: DnsConstraints::of_root(&root.made)? })
    }

    /// The certificates to send after a leaf that expires at this time.
    fn chain(&self, not_after: Timestamp) -> Vec<Der> {
        self.above.serve(self.leaf_issuer.certificate(), not_after)
    }
}

/// Issues leaves on this server.
pub struct IssuingDesk {
    node: NodeId,
    replica: Replica,
    pub pool: SigningPool,
    entropy: Arc<dyn Entropy>,
    metrics: Arc<Metrics>,
    admission: Admission,
    in_flight: AtomicUsize,
    active: ArcSwapOption<ActiveIssuer>,
    /// Notifies requests that wait for the next issuer.
    changed: Notify,
    token_staleness_max: Option<Duration>,
    halt_staleness_max: Option<Duration>,
}

impl IssuingDesk {
    /// The desk of one server. It issues nothing before `work_with` gives it an issuer.
    pub fn new(
        node: NodeId,
        replica: Replica,
        pool: SigningPool,
        entropy: Arc<dyn Entropy>,
        metrics: Arc<Metrics>,
        token_staleness_max: Option<Duration>,
        halt_staleness_max: Option<Duration>,
    ) -> Self {
        let (admission, in_flight) = (Admission::default(), AtomicUsize::new(0));
        Self {
            node,
            replica,
            pool,
            entropy,
            metrics,
            admission,
            in_flight,
            active: ArcSwapOption::empty(),
            changed: Notify::new(),
            token_staleness_max,
            halt_staleness_max,
        }
    }

    /// The issuer that signs now.
    pub fn issuer(&self) -> Option<KeyId> {
        self.active.load().as_ref().map(|active| active.id)
    }

    /// Whether the desk signs with this issuer already, and sends these certificates above it.
    pub(crate) fn works_with(&self, id: &KeyId, above: &Above) -> bool {
        self.active.load().as_ref().is_some_and(|active| active.id == *id && active.above == *above)
    }

    /// Signs with this issuer from now on.
    pub(crate) fn work_with(&self, issuer: ActiveIssuer) {
        self.active.store(Some(Arc::new(issuer)));
        self.changed.notify_waiters();
    }

    /// Signs nothing more.
    pub(crate) fn withdraw(&self) {
        self.active.store(None);
    }

    /// Verifies the request, signs the leaf, records it, and only then returns it.
    pub async fn issue(&self, request: IssueRequest) -> Result<Issued, IssueError> {
        let result = self.issue_uncounted(request).await;
        self.metrics.count_issuance(outcome_label(&result));
        result
    }

    async fn issue_uncounted(&self, request: IssueRequest) -> Result<Issued, IssueError> {
        let applied = self.replica.state();
        let state = &applied.state;
        let now = self.replica.log_time();
        self.check_switch(state, now)?;
        if let Some(reason) = clock_problems::issuing_stands(state) {
            return Err(IssueError::Unavailable(reason));
        }
        if let Some(lack) = self.replica.lack() {
            self.metrics.count_rejection(NO_ROOM);
            return Err(IssueError::NoRoom(lack));
        }
        let active = self.active.load_full().ok_or_else(|| self.no_issuer(state))?;
        let _place = self.admit(state)?;
        if request.slot.as_ref().is_some_and(|slot| slot.len() > SLOT_BYTES_MAX) {
            return Err(IssueError::CallerMistake(format!("the slot is longer than {SLOT_BYTES_MAX} bytes")));
        }
        match self.sign_and_record(&active, request.clone()).await {
            // A rotation or renewal has replaced the issuer meanwhile: the client need not know.
            Err(IssueError::IssuerRefused(reason)) => match self.replaced(active.id).await {
                Some(active) => self.sign_and_record(&active, request).await,
                None => Err(IssueError::IssuerRefused(reason)),
            },
            result => result,
        }
    }

    async fn sign_and_record(&self, active: &Arc<ActiveIssuer>, request: IssueRequest) -> Result<Issued, IssueError> {
        let applied = self.replica.state();
        let (state, now) = (&applied.state, self.replica.log_time());
        // By the same time as the record's deadline: no leaf is recorded later than the last contact with the primary allows.
        self.check_switch(state, now)?;
        if let Granted::Token(token) | Granted::TokenFor(token, _) = &request.granted
            && state.is_stale(token, now, self.token_staleness_max)
        {
            return Err(IssueError::denied(TOKEN_IS_STALE));
        }
        let leaf_ttl = state.ca_config().config.leaf_ttl;
        let ttl = request.ttl.map_or(leaf_ttl, |ttl| ttl.min(leaf_ttl));
        let (issuance, names, signed) = self.sign(active, state, request, now, ttl).await?;
        let (sequence, index) = self.record(&issuance, names).await?;
        let chain = active.chain(issuance.not_after);
        let named_at = Revision(state.index());
        Ok(Issued { issuance, certificate: signed.der, chain, sequence, index, named_at })
    }

    /// Refuses on a server that takes no part, while issuing is halted, and while the primary may have halted it but cannot be reached.
    fn check_switch(&self, state: &State, now: Timestamp) -> Result<(), IssueError> {
        self.replica.refusal().map_or(Ok(()), |refusal| Err(IssueError::Unavailable(refusal)))?;
        let refusal = if state.is_halted() {
            Some((Rejection::Halted.code(), IssueError::Halted))
        } else {
            halt_unknown(state, now, self.halt_staleness_max)
                .map(|reason| (HALT_UNKNOWN, IssueError::HaltUnknown(reason)))
        };
        match refusal {
            Some((code, refusal)) => {
                self.metrics.count_rejection(code);
                Err(refusal)
            }
            None => Ok(()),
        }
    }

    /// Waits a moment for the issuer that replaces this one.
    async fn replaced(&self, former: KeyId) -> Option<Arc<ActiveIssuer>> {
        let deadline = Instant::now() + REPLACED_WITHIN;
        loop {
            let changed = self.changed.notified();
            if let Some(active) = self.active.load_full().filter(|active| active.id != former) {
                return Some(active);
            }
            timeout_at(deadline, changed).await.ok()?;
        }
    }

    fn no_issuer(&self, state: &State) -> IssueError {
        let member = state.member(self.node);
        IssueError::Unavailable(match member {
            None => format!("server {} is not a member of this datacenter", self.node),
            Some(member) if member.is_leaving => format!("server {} is leaving this datacenter", member.name),
            Some(member) => format!("server {} has {}: see `carrack status`", member.name, lacks_issuer(state)),
        })
    }

    fn admit(&self, state: &State) -> Result<Place<'_>, IssueError> {
        let config = &state.ca_config().config;
        let servers = u32::try_from(state.members().count()).unwrap_or(u32::MAX).max(1);
        self.admission.take(config.csr_max_per_second, servers, Instant::now()).map_err(|retry_after| {
            let reason = format!("CSRMaxPerSecond is {} for this datacenter", config.csr_max_per_second);
            IssueError::RateLimited { reason, retry_after }
        })?;
        let configured = usize::try_from(config.csr_max_concurrent).unwrap_or(usize::MAX);
        let limit = if configured == 0 { IN_FLIGHT_MAX } else { configured.min(IN_FLIGHT_MAX) };
        let place = Place::take(&self.in_flight, limit);
        place.ok_or_else(|| IssueError::RateLimited {
            reason: format!("{limit} requests are being worked on"),
            retry_after: Duration::from_secs(1),
        })
    }

    async fn sign(
        &self,
        active: &Arc<ActiveIssuer>,
        state: &State,
        request: IssueRequest,
        now: Timestamp,
        ttl: Duration,
    ) -> Result<SignedLeaf, IssueError> {
        let serial = random_serial(&*self.entropy);
        let (active, state, node) = (active.clone(), state.clone(), self.node);
        let work = move || sign_leaf(&active, (&state, node), request, serial, now, ttl);
        let began = Instant::now();
        let signed = self.pool.run(work).await.map_err(|error| match error {
            PoolError::Overloaded { .. } => {
                IssueError::RateLimited { reason: error.to_string(), retry_after: Duration::from_secs(1) }
            }
            PoolError::Stopped => IssueError::Unavailable(error.to_string()),
        })?;
        self.metrics.observe_sign(began.elapsed());
        signed
    }

    async fn record(&self, issuance: &Issuance, names: BTreeSet<DnsName>) -> Result<(u64, u64), IssueError> {
        let began = Instant::now();
        let (identity, issuance) = (issuance.identity.clone(), issuance.clone());
        let command = match names.is_empty() {
            true => Command::RecordIssuance(issuance),
            false => Command::RecordNamedIssuance { issuance, names },
        };
        let proposed = self.replica.propose(command, began + ISSUE_WITHIN).await.map_err(of_propose_error)?;
        self.metrics.observe_commit(began.elapsed());
        match proposed.outcome {
            Outcome::Recorded { sequence } => Ok((sequence, proposed.index)),
            Outcome::Rejected(rejection) => {
                self.metrics.count_rejection(rejection.code());
                Err(of_rejection(rejection, &self.replica.state().state, &identity))
            }
            other => Err(IssueError::Unavailable(format!("unexpected result: {}", variant_words(&other)))),
        }
    }
}

/// Why a secondary issues nothing although issuing is not known to be halted; `None`: its last contact with the primary is recent enough.
pub fn halt_unknown(state: &State, now: Timestamp, staleness_max: Option<Duration>) -> Option<String> {
    let (primary, most) = (state.primary()?, staleness_max?);
    state.is_halt_unknown(now, staleness_max).then(|| {
        format!(
            "this datacenter has had no contact with the primary `{primary}` for longer than ca.halt_staleness_max ({}), and an operator \
             there may have halted issuing: it issues nothing until the primary answers again; `carrack federation show` gives the reason, \
             and servers with a longer ca.halt_staleness_max, or `{UNLIMITED}`, issue without the primary",
            duration::format(most)
        )
    })
}

/// What a server without an issuer lacks, and what to do.
pub fn lacks_issuer(state: &State) -> String {
    let what = "no valid issuer under the active root";
    let has_ended = state.roots(Ca::Mesh).active().is_some_and(|root| root.made.not_after <= state.now());
    match (has_ended, state.primary()) {
        (true, None) => format!("{what}, which has ended: `carrack ca rotate` replaces it"),
        (true, Some(primary)) => {
            format!("{what}, which has ended: `carrack ca rotate` in the primary `{primary}` replaces it")
        }
        (false, Some(primary)) => format!("{what}, and only the primary `{primary}` signs one"),
        (false, None) => what.into(),
    }
}

/// The slot of a request that names none: its key, so that only a leaf of the same key supersedes it. 64 bits tell one holder's keys apart.
fn slot_of_key(public_key: &Digest) -> String {
    public_key.0[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Verifies the request and signs the leaf: everything that costs CPU, off the async threads.
fn sign_leaf(
    active: &ActiveIssuer,
    (state, node): (&State, NodeId),
    request: IssueRequest,
    serial: Serial,
    now: Timestamp,
    ttl: Duration,
) -> Result<SignedLeaf, IssueError> {
    let mistake = |error: &dyn std::error::Error| IssueError::CallerMistake(carrack_raft::error_chain::chain_of(error));
    let csr = VerifiedCsr::verify(&request.csr, &CsrLimits::default()).map_err(IssueError::CsrRefused)?;
    let grant = check_grant(state, node, &request.granted, csr.identity())?;
    let clocks = state.clock().by_clocks(now);
    let profile = LeafProfile { csr: &csr, serial, now, clocks, ttl };
    let names = dns_names::select(state, &active.constraints, &csr, request.dns_names)?;
    let signed = active.leaf_issuer.sign_with(&profile, &names).map_err(|error| match error {
        authority::IssueError::Foreign(_) | authority::IssueError::ForeignTrustDomain { .. } => mistake(&error),
        error => IssueError::Unavailable(carrack_raft::error_chain::chain_of(&error)),
    })?;
    let public_key = csr.public_key().digest();
    let slot = request.slot.filter(|slot| !slot.is_empty()).unwrap_or_else(|| slot_of_key(&public_key));
    let issuance = Issuance {
        serial,
        identity: Arc::new(csr.identity().clone()),
        grant: Arc::new(grant),
        public_key,
        certificate: signed.der.digest(),
        not_before: signed.facts.not_before,
        not_after: signed.facts.not_after,
        issuer: active.id,
        holder: Arc::new(Holder { keeper: request.keeper, slot: slot.into() }),
        deadline: now.plus(ISSUE_WITHIN),
    };
    Ok((issuance, names, signed))
}

/// Refuses early, on this server's own state, what the log would refuse; the log decides again.
fn check_grant(state: &State, node: NodeId, granted: &Granted, identity: &Identity) -> Result<Grant, IssueError> {
    let token = match granted {
        // The log compares its name and its key.
        Granted::Agent(node) => return Ok(Grant::Agent(node.clone())),
        Granted::Server => return Ok(Grant::Server(node)),
        Granted::Reviewed(review, entitled) => {
            return match identity == entitled {
                true => Ok(Grant::Review(review.clone())),
                false => Err(IssueError::PermissionDenied {
                    text: format!("CSR name does not match requested identity: csr={identity}; req={entitled}"),
                    reason: None,
                }),
            };
        }
        Granted::TokenFor(_, named) if identity != named => {
            return Err(IssueError::OtherIdentity { asked: identity.clone(), named: named.clone() });
        }
        Granted::Token(token) | Granted::TokenFor(token, _) => token,
    };
    let authorizer = state.authorizer(token);
    let Identity::Spiffe(id) = identity else {
        return Err(IssueError::denied("a token entitles to SPIFFE ids, not to DNS names"));
    };
    let may_be = authorizer.may_be(&id.path).map(|()| Grant::Token(token.accessor));
    may_be.map_err(|lacks| IssueError::denied(lacks.of(token.accessor)))
}

/// The namespace of `identity`, if it does not exist. A deleted namespace exists until it is purged.
fn missing_namespace<'a>(state: &State, identity: &'a Identity) -> Option<&'a str> {
    let Identity::Spiffe(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) = identity else { return None };
    Some(service.namespace()).filter(|name| !state.has_namespace(name) && state.namespace(name).is_none())
}

fn of_rejection(rejection: Rejection, state: &State, identity: &Identity) -> IssueError {
    let text = rejection.to_string();
    match rejection {
        // The rejection's frozen wire format has no typed cause, so the local state supplies it.
        Rejection::GrantRefused { reason } => match missing_namespace(state, identity) {
            Some(namespace) => IssueError::namespace_not_found(namespace),
            None => IssueError::denied(reason),
        },
        Rejection::Halted => IssueError::Halted,
        Rejection::IssuerRefused { .. } => IssueError::IssuerRefused(text),
        Rejection::DeadlinePassed { .. } => IssueError::OutcomeUnknown,
        Rejection::LimitReached { .. } => IssueError::ShareUsed(text),
        _ => IssueError::Unavailable(text),
    }
}

fn of_propose_error(error: ProposeError) -> IssueError {
    match error {
        ProposeError::OutcomeUnknown => IssueError::OutcomeUnknown,
        ProposeError::NoRoom(lack) => IssueError::NoRoom(lack),
        ProposeError::Overloaded => {
            IssueError::RateLimited { reason: error.to_string(), retry_after: Duration::from_secs(1) }
        }
        error => IssueError::Unavailable(error.to_string()),
    }
}

fn outcome_label(result: &Result<Issued, IssueError>) -> IssuanceOutcome {
    match result {
        Ok(_) => IssuanceOutcome::Recorded,
        Err(IssueError::OutcomeUnknown) => IssuanceOutcome::Unknown,
        Err(_) => IssuanceOutcome::Rejected,
    }
}

/// One of the places at the desk.
struct Place<'a>(&'a AtomicUsize);

impl<'a> Place<'a> {
    fn take(places: &'a AtomicUsize, limit: usize) -> Option<Self> {
        let taken = places.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |taken| {
            if taken < limit { Some(taken + 1) } else { None }
        });
        taken.is_ok().then_some(Self(places))
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
