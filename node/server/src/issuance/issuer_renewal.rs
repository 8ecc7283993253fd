//! Obtains and renews this server's issuer certificate. The task generates a key, requests a certificate through the
//! Raft log, verifies the certificate that the leader signs, and activates it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use carrack_authority::{
    Command, State, WatchKey,
    federation::Table,
    id::{KeyId, NodeId, Revision},
    issuance::issuer::{Issuer, IssuerPhase, IssuerRequest},
    plan::{
        renew::{OwnIssuerStatus, RECHECK_INTERVAL, issuer_renewal_time, next_root_to_request, own_issuers},
        sign_crl::is_withdrawn,
    },
    roots::root::Ca,
    time::Timestamp,
    x509::{
        CertificateFacts, RequestedName, build_csr,
        chain::check_issuer,
        csr::{CsrLimits, VerifiedIssuerCsr},
        served_chain::ParentCertificates,
    },
};
use carrack_base::log;
use carrack_keys::server_keys::IssuerKeys;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::service::{ActiveIssuer, IssuanceService};
use crate::reconciler::{PROPOSE_TIMEOUT, Step, StepError, Task, TaskScope};

/// The name of [`OwnIssuerTask`] in logs and in `carrack status`.
pub const OWN_ISSUER: &str = "renew this server's issuer";

/// The issuers that this process has requested, each with the time at which it arrived.
///
/// If cluster time is ahead by about an issuer's TTL, a correctly dated issuer can be due for renewal on arrival. A
/// replacement would be due as well, so renewal waits for half of the issuer's remaining lifetime.
#[derive(Default)]
struct RequestedIssuers(Mutex<BTreeMap<KeyId, Option<Timestamp>>>);

impl RequestedIssuers {
    fn track(&self, issuer: KeyId) {
        self.0.lock().insert(issuer, None);
    }

    fn has(&self, issuer: &KeyId) -> bool {
        self.0.lock().contains_key(issuer)
    }

    /// Returns, for each root, the time until which renewal is deferred because a usable issuer was already due on
    /// arrival.
    fn deferred_until(
        &self,
        state: &State,
        now: Timestamp,
        is_usable: impl Fn(&Issuer) -> bool,
    ) -> BTreeMap<KeyId, Timestamp> {
        let mut requested = self.0.lock();
        let is_pending = |id: &KeyId| state.issuance().issuer_requests().any(|request| request.key == *id);
        requested.retain(|id, _| state.issuance().issuer(id).is_some() || is_pending(id));

        let deferred = requested.iter_mut().filter_map(|(id, arrived_at)| {
            let issuer = state.issuance().issuer(id).filter(|issuer| is_usable(issuer))?;
            let arrived_at = *arrived_at.get_or_insert(now);
            let until = arrived_at.plus(issuer.not_after.since(arrived_at) / 2);
            (issuer_renewal_time(issuer) <= arrived_at && now < until).then_some((issuer.root, until))
        });
        deferred.collect()
    }
}

/// Backoff, per root, for replacing issuers that are not yet valid according to a secondary's clocks.
///
/// A replacement helps if the primary's clocks were ahead and have been corrected. It does not help if the secondary's
/// clocks are behind. The server cannot distinguish the two cases, so it backs off exponentially.
#[derive(Default)]
struct NotYetValidBackoff(Mutex<BTreeMap<KeyId, KeyBackoff>>);

impl NotYetValidBackoff {
    /// Returns, for each root, the time until which no replacement for these not-yet-valid issuers is requested.
    fn deferred_until<'a>(
        &self,
        not_yet_valid: impl Iterator<Item = &'a Issuer>,
        now: Timestamp,
    ) -> BTreeMap<KeyId, Timestamp> {
        let mut backoffs = self.0.lock();
        let former = std::mem::take(&mut *backoffs);
        let mut deferred = BTreeMap::new();

        for issuer in not_yet_valid {
            let backoff = KeyBackoff::after(former.get(&issuer.root).copied(), issuer.id, now);
            backoffs.insert(issuer.root, backoff);
            let until = backoff.since.plus(backoff.delay).min(issuer_renewal_time(issuer));
            deferred.extend((now < until).then_some((issuer.root, until)));
        }
        deferred
    }
}

/// The timeout of this server's pending issuer request. See [`choose_root`].
#[derive(Default)]
struct PendingRequestTimer(Mutex<Option<KeyBackoff>>);

#[derive(Clone, Copy)]
struct KeyBackoff {
    key: KeyId,
    since: Timestamp,
    delay: Duration,
}

impl KeyBackoff {
    const DELAY_MIN: Duration = Duration::from_secs(60);
    /// The backoff grows to an hour, because the primary keeps a record of every issuer that it signs until that issuer
    /// expires.
    const DELAY_MAX: Duration = Duration::from_secs(3600);

    /// Returns the backoff for the issuer key `key`. If the previous backoff (`former`) is for the same key, it
    /// continues. A new key starts a delay that is twice as long.
    fn after(former: Option<Self>, key: KeyId, now: Timestamp) -> Self {
        match former {
            Some(backoff) if backoff.key == key => Self { since: backoff.since.min(now), ..backoff },
            Some(backoff) => Self { key, since: now, delay: (backoff.delay * 2).min(Self::DELAY_MAX) },
            None => Self { key, since: now, delay: Self::DELAY_MIN },
        }
    }
}

impl PendingRequestTimer {
    /// Returns the key of the pending request if that request has timed out. In a secondary, the primary must have been
    /// reachable for long enough.
    fn timed_out_key(&self, state: &State, node: NodeId, now: Timestamp) -> Option<KeyId> {
        let mut current = self.0.lock();
        let request = state.issuance().issuer_requests().find(|request| request.node == node);
        let Some(request) = request.filter(|_| !state.cluster().is_halted()) else {
            *current = None;
            return None;
        };

        let backoff = KeyBackoff::after(*current, request.key, now);
        *current = Some(backoff);

        let was_reachable = state.cluster().primary().is_none()
            || state.federation().replication_progress(Table::Ca).last_contact > backoff.since.plus(backoff.delay / 2);
        (was_reachable && now >= backoff.since.plus(backoff.delay)).then_some(backoff.key)
    }
}

/// Returns the root under which to request an issuer now. `timed_out` is the key of a request that has timed out.
///
/// A server has only one pending request. A root that cannot sign must not block the other root, because the rotation
/// that replaces it waits for this server's issuer. A timed-out request therefore yields to another root.
///
/// If no other root needs a request, a secondary repeats its request with a new key. The primary always returns the
/// same certificate for the same key, and that one is not valid here if the primary's clocks were hours ahead.
fn choose_root(
    state: &State,
    own: &[OwnIssuerStatus],
    deferred: &BTreeMap<KeyId, Timestamp>,
    timed_out: Option<KeyId>,
) -> Option<KeyId> {
    let stalled =
        state.issuance().issuer_requests().find(|request| Some(request.key) == timed_out).map(|request| request.root);
    let other = next_root_to_request(own, |root| deferred.contains_key(root) || Some(*root) == stalled);
    other.or_else(|| state.cluster().primary().and(next_root_to_request(own, |root| deferred.contains_key(root))))
}

/// The task that keeps a valid issuer active on this server.
pub struct OwnIssuerTask {
    node: NodeId,
    replica: Replica,
    keys: IssuerKeys,
    issuance_service: Arc<IssuanceService>,
    requested: RequestedIssuers,
    not_yet_valid: NotYetValidBackoff,
    request_timer: PendingRequestTimer,
}

impl Task for OwnIssuerTask {
    fn name(&self) -> &'static str {
        OWN_ISSUER
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Roots(Ca::Mesh), WatchKey::Issuers, WatchKey::CaConfig, WatchKey::Members, WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move { self.reconcile_issuers(&observed.state).await }.boxed()
    }
}

impl OwnIssuerTask {
    pub fn new(node: NodeId, replica: Replica, keys: IssuerKeys, issuance_service: Arc<IssuanceService>) -> Self {
        Self {
            node,
            replica,
            keys,
            issuance_service,
            requested: RequestedIssuers::default(),
            not_yet_valid: NotYetValidBackoff::default(),
            request_timer: PendingRequestTimer::default(),
        }
    }

    async fn reconcile_issuers(&self, state: &State) -> Result<Step, StepError> {
        if state.cluster().member(self.node).is_none() {
            self.issuance_service.clear_issuer();
            return Ok(Step::Idle(RECHECK_INTERVAL));
        }

        self.promote_certified_keys(state)?;
        let stored_keys = self.keys.held_issuers()?;
        if let Err(error) = self.activate_newest_issuer(state, &stored_keys) {
            // The current issuer may be retired. The log would reject all of its leaves while this server reported no
            // problem, so deactivate it.
            let is_live = self
                .issuance_service
                .issuer()
                .and_then(|id| state.issuance().issuer(&id))
                .is_some_and(|issuer| self.is_own(issuer));
            if !is_live {
                self.issuance_service.clear_issuer();
            }
            return Err(error);
        }

        let now = self.replica.cluster_time();
        let timed_out = self.request_timer.timed_out_key(state, self.node, now);
        let own = own_issuers(state, self.node, now, |id| stored_keys.contains(id) && Some(*id) != timed_out);
        let deferred = self.deferred_until(state, now, &stored_keys);
        if let Some(root) = choose_root(state, &own, &deferred, timed_out) {
            self.request_issuer(root, timed_out).await?;
            return Ok(Step::Acted);
        }
        let mut idle_time = RECHECK_INTERVAL;
        for until in deferred.values() {
            idle_time = idle_time.min(until.since(now));
        }
        for status in own {
            if let OwnIssuerStatus::Valid { renew_at, .. } = status {
                idle_time = idle_time.min(renew_at.since(now));
            }
        }

        self.delete_retired_keys(state).await?;
        Ok(Step::Idle(idle_time))
    }

    /// Returns, for each root, the time until which this server does not request a new issuer.
    fn deferred_until(
        &self,
        state: &State,
        now: Timestamp,
        stored_keys: &BTreeSet<KeyId>,
    ) -> BTreeMap<KeyId, Timestamp> {
        let is_usable = |issuer: &Issuer| self.is_own(issuer) && stored_keys.contains(&issuer.id);
        let mut deferred = self.requested.deferred_until(state, now, is_usable);

        if state.cluster().primary().is_some() {
            let wall_time = state.cluster().clock().to_wall_time(now);
            let not_yet_valid = state
                .issuance()
                .issuers()
                .filter(|issuer| is_usable(issuer) && issuer.not_before > wall_time && self.requested.has(&issuer.id));
            deferred.extend(self.not_yet_valid.deferred_until(not_yet_valid.map(|issuer| &**issuer), now));
        }
        deferred
    }

    /// Activates each pending issuer key in the key store whose certificate is in the replicated state, under any root.
    /// Otherwise the next pending key would overwrite it.
    fn promote_certified_keys(&self, state: &State) -> Result<(), StepError> {
        let stored_keys = self.keys.held_issuers()?;
        let active = self.keys.issuers()?;
        for id in stored_keys.into_iter().filter(|id| !active.contains(id)) {
            if state.issuance().issuer(&id).is_some_and(|issuer| self.is_own(issuer)) {
                self.keys.activate_issuer(id)?;
            }
        }
        Ok(())
    }

    /// Requests an issuer with a new key. Checks the need again with a linearizable read, because a restarted server
    /// may not have applied its earlier request or the response yet.
    async fn request_issuer(&self, root: KeyId, timed_out: Option<KeyId>) -> Result<(), StepError> {
        let read = self.replica.read_linearizable(Instant::now() + PROPOSE_TIMEOUT).await?;
        let state = &read.state;
        self.promote_certified_keys(state)?;

        let stored_keys = self.keys.held_issuers()?;
        let has_key = |id: &KeyId| stored_keys.contains(id) && Some(*id) != timed_out;
        let now = self.replica.cluster_time();
        let own = own_issuers(state, self.node, now, has_key);
        let deferred = self.deferred_until(state, now, &stored_keys);
        if choose_root(state, &own, &deferred, timed_out) != Some(root) {
            return Ok(());
        }

        let cluster = state.cluster().identity().ok_or("the datacenter is not initialized yet")?;
        let key = self.keys.new_issuer_key(state.roots().issuer_key_kind(&root))?;
        let signer = self.keys.signer(&key)?;
        let csr = build_csr(&*signer, &RequestedName::Issuer(&cluster.trust_domain))?;
        let public_key = signer.public_key();
        let request = IssuerRequest {
            node: self.node,
            root,
            csr,
            key: public_key.id,
            key_kind: public_key.kind,
            revision: Revision::default(),
        };

        let proposed = self.replica.propose(Command::RequestIssuer(request), Instant::now() + PROPOSE_TIMEOUT).await?;
        proposed.outcome.into_result()?;
        self.requested.track(public_key.id);

        // Wait until the request is applied locally, or the next step would repeat it.
        self.replica.wait_index(proposed.index, Instant::now() + PROPOSE_TIMEOUT).await;
        Ok(())
    }

    /// Activates the newest live issuer under the active root for which this server has the key. An issuer whose key is
    /// lost is skipped, and gets replaced.
    fn activate_newest_issuer(&self, state: &State, stored_keys: &BTreeSet<KeyId>) -> Result<(), StepError> {
        let active = state.roots().mesh().active();
        let now = self.replica.cluster_time();
        let newest = active.and_then(|root| {
            let own =
                state.issuance().issuers().filter(|issuer| self.is_own(issuer) && issuer.root == root.material.id);
            // An expired issuer stays in the state for a while after a long outage of the datacenter. A not-yet-valid
            // issuer was signed while the clocks were wrong.
            let is_valid = |issuer: &Issuer| issuer.not_before <= now && now <= issuer.not_after;
            let own = own.filter(|issuer| stored_keys.contains(&issuer.id) && is_valid(issuer));
            let own = own.filter(|issuer| !state.revocation().crls().is_pending(&issuer.id));
            own.max_by_key(|issuer| issuer.created).map(|issuer| (root, issuer))
        });
        let Some((root, issuer)) = newest else {
            self.issuance_service.clear_issuer();
            return Ok(());
        };

        let parents = ParentCertificates::among(state.roots().mesh(), root)?;
        if self.issuance_service.is_active_issuer(&issuer.id, &parents) {
            return Ok(());
        }

        let key = self.keys.activate_issuer(issuer.id)?;
        let signer = self.keys.signer(&key)?;

        let cluster = state.cluster().identity().ok_or("the datacenter is not initialized yet")?;
        let trust_domain = cluster.trust_domain.clone();
        let datacenter = cluster.datacenter.clone();
        let root_facts = CertificateFacts::read(root.material.certificate.as_bytes())?;
        let certificate = issuer.certificate.as_bytes();
        check_issuer(certificate, signer.public_key(), &root_facts, &trust_domain, self.replica.cluster_time())?;

        // Self-test the key, so that invalid signatures are detected here instead of by every client.
        let test_csr = build_csr(&*signer, &RequestedName::Issuer(&trust_domain))?;
        if let Err(error) = VerifiedIssuerCsr::verify(test_csr.as_bytes(), &CsrLimits::default()) {
            self.keys.delete_issuer(issuer.id)?;
            let text = format!(
                "the key of issuer {} produces invalid signatures and was deleted; requesting another issuer",
                issuer.id
            );
            return Err(StepError::from(format!("{text}: {error}")));
        }

        self.issuance_service.set_issuer(ActiveIssuer::new(root, parents, issuer, signer, trust_domain, datacenter)?);
        log::info!(issuer = %issuer.id, root = %root.material.id, until = %issuer.not_after, "activated this server's issuer");
        Ok(())
    }

    fn is_own(&self, issuer: &Issuer) -> bool {
        issuer.node == self.node && issuer.phase == IssuerPhase::Live
    }

    /// Deletes the keys of issuers that sign neither leaves nor CRLs. Confirms with a linearizable read, because a
    /// restarted server may not have applied the entry that makes an issuer live yet.
    async fn delete_retired_keys(&self, state: &State) -> Result<(), StepError> {
        let is_needed = |state: &State, id: &KeyId| {
            let signs_crls = !is_withdrawn(state, id) && state.issuance().log().counts(id).unexpired > 0;
            signs_crls || state.issuance().issuer(id).is_some_and(|issuer| self.is_own(issuer))
        };

        let stored_keys = self.keys.issuers()?;
        if stored_keys.iter().all(|id| is_needed(state, id)) {
            return Ok(());
        }

        let read = self.replica.read_linearizable(Instant::now() + PROPOSE_TIMEOUT).await?;
        for id in stored_keys {
            if !is_needed(&read.state, &id) {
                self.keys.delete_issuer(id)?;
            }
        }
        Ok(())
    }
}
