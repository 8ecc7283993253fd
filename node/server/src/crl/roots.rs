//! The task on the primary's leader that has the CA provider sign the CRLs of the roots.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    id::KeyId,
    plan::{
        renew::RECHECK_INTERVAL,
        root_crl::{may_publish, next_root_crl},
        sign_crl::is_postdated,
    },
    revocation::crl::{CrlCommand, CrlRecord},
    roots::root::{Ca, Root},
};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;

use super::commit;
use crate::{
    context::ServerContext,
    keys::RootKeys,
    reconciler::{ItemFailures, Step, StepError, Task, TaskScope},
};

/// Interval between checks whether a signed CRL is old enough to be published.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct RootCrlTask {
    context: Arc<ServerContext>,
    keys: RootKeys,
    /// The signed CRLs that are not published yet, by root. A new leader signs them again.
    unpublished: Mutex<BTreeMap<KeyId, Arc<CrlRecord>>>,
}

impl Task for RootCrlTask {
    fn name(&self) -> &'static str {
        "sign the CRLs of the roots"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[
            WatchKey::Roots(Ca::Mesh),
            WatchKey::CaConfig,
            WatchKey::Cluster,
            WatchKey::RevokedIssuers,
            WatchKey::Datacenters,
            WatchKey::Crls,
        ]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            if state.cluster().primary().is_some() {
                return Ok(Step::Idle(RECHECK_INTERVAL));
            }

            self.discard_outdated(state);

            let mut failures = ItemFailures::default();
            for root in state.roots().mesh().bundle().iter().filter(|root| !root.material.is_key_lost()) {
                failures.check(format!("root {}", root.material.id), self.update(state, root).await);
            }

            let delay = if self.unpublished.lock().is_empty() { RECHECK_INTERVAL } else { POLL_INTERVAL };
            failures.into_result(Step::Idle(delay))
        }
        .boxed()
    }
}

impl RootCrlTask {
    pub(super) fn new(context: Arc<ServerContext>, keys: RootKeys) -> Self {
        Self { context, keys, unpublished: Mutex::default() }
    }

    /// Discards the CRLs that are published or superseded, and those that were signed while the clocks were ahead.
    fn discard_outdated(&self, state: &State) {
        let wall_time = state.cluster().clock().to_wall_time(self.context.now());

        self.unpublished.lock().retain(|_, record| {
            state.revocation().accepts_crl(state.cluster(), state.roots(), &record.crl)
                && !is_postdated(&record.crl, wall_time)
        });
    }

    async fn update(&self, state: &State, root: &Root) -> Result<(), StepError> {
        let Some(record) = self.next_signed(state, root).await? else { return Ok(()) };

        if may_publish(state, &record.crl, self.context.now()) {
            commit(&self.context.replica, Command::Crl(CrlCommand::Publish(record))).await?;
        }
        Ok(())
    }

    /// Returns the root's next CRL. A later revocation does not replace an unpublished CRL, which would restart its
    /// wait.
    async fn next_signed(&self, state: &State, root: &Root) -> Result<Option<Arc<CrlRecord>>, StepError> {
        if let Some(record) = self.unpublished.lock().get(&root.material.id) {
            return Ok(Some(record.clone()));
        }

        let Some(contents) = next_root_crl(state, root, self.context.now())? else { return Ok(None) };
        let serials: Vec<_> = contents.entries.keys().copied().collect();
        let der = self.keys.providers().for_root(state, root)?.sign_crl(root, contents).await?;
        let record = Arc::new(CrlRecord::verify(&root.material, None, der)?);

        // Publishing either kind of CRL would immediately require another one.
        if !record.serials.keys().eq(&serials) {
            return Err("the CA provider has signed a CRL with other entries than requested".into());
        }
        if is_postdated(&record.crl, state.cluster().clock().to_wall_time(self.context.now())) {
            return Err("the CA provider has signed a CRL that is not valid yet; check the provider's clock".into());
        }

        self.unpublished.lock().insert(root.material.id, record.clone());
        Ok(Some(record))
    }
}
