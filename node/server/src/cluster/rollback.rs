//! Holds a server that an operator has started from an older state, until its datacenter has recorded the rollback.
//!
//! `go-on-alone` and `--all-restored` leave a marker in the data directory, so that a crash cannot lose the declaration.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use carrack_authority::{
    State, WatchKey, id::Revision, plan::renew::RECHECK_INTERVAL, recovery::command::RecoveryCommand,
};
use carrack_base::log;
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

use crate::{
    context::ServerContext,
    reconciler::{Step, StepError, Task, TaskScope, propose},
};

const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The server serves no client until the next attempt, so this is short.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A rollback that this server's operator has declared. It is pending in every state that does not show it yet.
#[derive(Debug, Default)]
pub struct PendingRollback {
    /// The end of the log with which this server started.
    last_index: Option<Revision>,
    is_marker_cleared: AtomicBool,
}

impl PendingRollback {
    pub const fn new(last_index: Option<Revision>) -> Self {
        Self { last_index, is_marker_cleared: AtomicBool::new(false) }
    }

    /// Returns why this server serves no trust bundle and issues nothing yet, or `None` if it does.
    pub fn hold_reason(&self, state: &State) -> Option<String> {
        // The caller may have read its state before the rollback was recorded.
        let is_pending = self.last_index.is_some_and(|last_index| !state.has_rollback_after(last_index));
        if !is_pending || state.federation().datacenters().next().is_none() {
            return state.handback_hold();
        }

        let reason = "this server was started from an older state, and serves clients once its datacenter has a leader \
                      and has asked the other datacenters for later revocations";
        Some(reason.into())
    }
}

/// The task that records this server's pending rollback.
pub struct RollbackTask(pub Arc<ServerContext>);

impl Task for RollbackTask {
    fn name(&self) -> &'static str {
        "record a rollback"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[]
    }

    fn step(&self, _observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let context = &self.0;
            let PendingRollback { last_index, is_marker_cleared } = &*context.cluster.rollback;
            let Some(last_index) = last_index.filter(|_| !is_marker_cleared.load(Ordering::Relaxed)) else {
                return Ok(Step::Idle(RECHECK_INTERVAL));
            };

            let applied = match context.replica.read_linearizable(Instant::now() + READ_TIMEOUT).await {
                Ok(applied) => applied,
                // Other tasks report a missing leader.
                Err(error) => {
                    log::debug!(%error, "cannot record the rollback without a leader");
                    return Ok(Step::Idle(RETRY_INTERVAL));
                }
            };

            let state = &applied.state;
            if !state.has_rollback_after(last_index) {
                propose(&context.replica, RecoveryCommand::RecordRollback { last_index }.into()).await?;
                return Ok(Step::Acted);
            }

            // The applied state now has the hold.
            context.data_directory.clear_rollback_marker()?;
            is_marker_cleared.store(true, Ordering::Relaxed);
            Ok(Step::Acted)
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::{
        federation::Datacenter,
        id::FeatureLevel,
        recovery::{command::RecoveryRecord, takeover::Rollback},
        spiffe::Name,
        state::{Cluster, StateRecord},
        time::Timestamp,
    };
    use uuid::Uuid;

    use super::*;

    /// Returns the state of a federated primary, whose latest rollback has finished.
    fn rolled_back_at(revision: Revision) -> State {
        let cluster = Cluster {
            id: Uuid::nil(),
            datacenter: Name::parse("datacenter", "dc1").unwrap(),
            trust_domain: "example.org".parse().unwrap(),
            recovery: None,
            feature_level: FeatureLevel::SUPPORTED,
            is_halted: false,
        };
        let secondary = Datacenter {
            name: Name::parse("datacenter", "dc2").unwrap(),
            cluster: Uuid::max(),
            server_roots: Vec::new(),
            wan_addresses: Vec::new(),
            is_primary: false,
            joined_at: Timestamp::EPOCH,
            created: Revision(1),
            modified: Revision(1),
        };
        let rollback = Rollback { at: Timestamp::EPOCH, revision, position: None, secondaries: [].into() };

        let records = [
            StateRecord::Cluster(cluster.into()),
            StateRecord::Datacenter(secondary.into()),
            StateRecord::Recovery(RecoveryRecord::Rollback(rollback.into())),
        ];
        State::from_records(State::default().to_records().chain(records)).unwrap()
    }

    #[test]
    fn a_state_from_before_the_rollback_is_held_even_after_the_marker_is_cleared() {
        let pending = PendingRollback::new(Some(Revision(10)));
        pending.is_marker_cleared.store(true, Ordering::Relaxed);

        assert!(pending.hold_reason(&rolled_back_at(Revision(10))).is_some());
        assert_eq!(pending.hold_reason(&rolled_back_at(Revision(11))), None);
    }
}
