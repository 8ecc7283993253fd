//! Mesh certificates that this server presents itself, on listeners whose clients verify a mesh identity instead of the
//! server CA.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    State, WatchKey,
    id::KeyId,
    issuance::HolderId,
    key::KeyKind,
    plan::{
        reissue::is_drained_and_retired,
        renew::{RECHECK_INTERVAL, renew_at},
    },
    roots::root::{Ca, RootPhase},
    spiffe::{Identity, SpiffeId, SpiffePath},
    time::Timestamp,
    x509::request::{RequestedName, build_csr},
};
use carrack_base::{
    log,
    tls::identity::{ServerCredential, ServerIdentity},
};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;

use super::service::{DnsNameSelection, IssuanceCredential, IssueRequest, LeafSubject};
use crate::{
    cluster::transport::chain_pem,
    context::ServerContext,
    reconciler::{Step, StepError, Task, TaskScope},
};

/// The interval for polling until this server has an issuer. It has none just after startup.
const ISSUER_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The mesh certificate of one listener.
pub struct ListenerLeaf {
    /// The TLS identity that the listener presents.
    pub tls_identity: Arc<ServerIdentity>,
    /// A label that distinguishes this leaf from the server's other leaves.
    slot: &'static str,
    /// The name of the renewal task in logs and in `carrack status`.
    task_name: &'static str,
    identity: fn(&ServerContext) -> Result<Identity, StepError>,
    schedule: Mutex<Option<LeafRenewalSchedule>>,
}

/// The issuer and the renewal time of the current leaf.
#[derive(Clone, Copy)]
struct LeafRenewalSchedule {
    issuer: KeyId,
    not_before: Timestamp,
    renews_at: Timestamp,
}

impl ListenerLeaf {
    pub fn new(
        slot: &'static str,
        task_name: &'static str,
        identity: fn(&ServerContext) -> Result<Identity, StepError>,
    ) -> Self {
        Self { tls_identity: Arc::default(), slot, task_name, identity, schedule: Mutex::default() }
    }

    /// Returns the root of the current leaf.
    pub(super) fn root(&self, state: &State) -> Option<KeyId> {
        let schedule = (*self.schedule.lock())?;
        Some(state.issuance().issuer(&schedule.issuer)?.root)
    }

    /// Creates the bundle endpoint's leaf, which has this server's own SPIFFE ID.
    pub fn for_bundle_endpoint() -> Self {
        Self::new("bundle", "certificate of the SPIFFE bundle endpoint", |context| {
            let own = &context.identity;
            let path = SpiffePath::Server { datacenter: own.datacenter.clone() };
            Ok(Identity::Spiffe(SpiffeId { trust_domain: own.trust_domain.clone(), path }))
        })
    }
}

/// The task that issues and renews a listener's leaf.
pub struct ListenerLeafTask {
    pub context: Arc<ServerContext>,
    pub leaf: Arc<ListenerLeaf>,
}

impl Task for ListenerLeafTask {
    fn name(&self) -> &'static str {
        self.leaf.task_name
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Roots(Ca::Mesh), WatchKey::Issuers, WatchKey::RevokedIssuers, WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move { self.renew_if_due(&observed.state).await }.boxed()
    }
}

impl ListenerLeafTask {
    async fn renew_if_due(&self, state: &State) -> Result<Step, StepError> {
        if self.context.issuance.service.issuer().is_none() {
            return Ok(Step::Idle(ISSUER_POLL_INTERVAL));
        }

        let now = self.context.replica.cluster_time();
        let schedule = *self.leaf.schedule.lock();
        let schedule = schedule.filter(|leaf| !state.cluster().clock().is_postdated(leaf.not_before, now));

        match schedule.filter(|schedule| schedule.renews_at > now && is_issuer_trusted(state, &schedule.issuer)) {
            Some(schedule) => Ok(Step::Idle(schedule.renews_at.since(now).min(RECHECK_INTERVAL))),
            None => self.renew().await,
        }
    }

    async fn renew(&self) -> Result<Step, StepError> {
        let context = &self.context;
        let identity = (self.leaf.identity)(context)?;
        let key = context.issuance.key_factory.generate(KeyKind::EcP256)?;
        let signer = context.issuance.key_factory.signer(&key)?;
        let csr = build_csr(&*signer, &RequestedName::Leaf(&identity))?.as_bytes().to_vec();

        let request = IssueRequest {
            subject: LeafSubject::Csr(csr),
            granted: IssuanceCredential::Server,
            holder: HolderId::Server(context.identity.node),
            slot: Some(self.leaf.slot.to_owned()),
            ttl: None,
            dns_names: DnsNameSelection::Requested,
        };
        let issued = context.issuance.service.issue(request).await?;

        let chain_pem = chain_pem(&issued.certificate, &issued.chain);
        self.leaf.tls_identity.set_credential(&ServerCredential { key, chain_pem })?;

        let issuance = &issued.issuance;
        let renews_at = renew_at(issuance.not_before, issuance.not_after, &issuance.public_key.0);
        let schedule = LeafRenewalSchedule { issuer: issuance.issuer, not_before: issuance.not_before, renews_at };
        *self.leaf.schedule.lock() = Some(schedule);
        log::info!(name = %identity, until = %issuance.not_after, "installed a new mesh certificate on a listener");
        Ok(Step::Acted)
    }
}

/// Returns whether leaves from this issuer will stay trusted: its root is the active root, and it is neither
/// revoked nor being withdrawn.
fn is_issuer_trusted(state: &State, issuer: &KeyId) -> bool {
    let root = state.issuance().issuer(issuer).and_then(|issuer| state.roots().mesh().find(&issuer.root));
    root.is_some_and(|root| root.phase == RootPhase::Active)
        && !state.revocation().rejects_issuer(issuer)
        && !is_drained_and_retired(state, issuer)
}
