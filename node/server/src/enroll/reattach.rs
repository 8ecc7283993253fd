//! Runs a reattachment with the federation token on the command line.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    WatchKey, federation::DatacenterInfo, id::FeatureLevel, plan::renew::RECHECK_INTERVAL, time::Timestamp,
};
use carrack_base::log;
use carrack_federation::{
    Log,
    takeover::reattachment::{NewPrimaryPort, Phase, ReattachError, Reattachment, Welcome},
};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;

use super::join_primary::{JoinPrimaryError, PrimaryContact};
use crate::reconciler::{Step, StepError, Task, TaskScope};

/// The delay before an unreachable primary is contacted again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The task that reattaches this datacenter.
pub struct ReattachTask {
    log: Arc<dyn Log>,
    contact: PrimaryContact,
    started_at: Timestamp,
    phase: Mutex<Phase>,
}

impl ReattachTask {
    pub fn new(log: Arc<dyn Log>, contact: PrimaryContact) -> Self {
        Self { log, started_at: contact.clock.now(), contact, phase: Mutex::new(Phase::Unconfirmed) }
    }
}

impl From<JoinPrimaryError> for ReattachError {
    fn from(error: JoinPrimaryError) -> Self {
        match error {
            JoinPrimaryError::Refused { .. } => Self::Refused(error.to_string()),
            _ => Self::Failed(error.to_string()),
        }
    }
}

impl NewPrimaryPort for PrimaryContact {
    fn welcome(&self) -> BoxFuture<'_, Result<Welcome, ReattachError>> {
        async move {
            let mut welcome = self.fetch_welcome().await?;
            self.token.add_wan_addresses(&mut welcome.primary);
            Ok(welcome)
        }
        .boxed()
    }

    fn rejoin(&self, own: DatacenterInfo, level: FeatureLevel) -> BoxFuture<'_, Result<(), ReattachError>> {
        async move { Ok(self.join(&own, level, true).await?) }.boxed()
    }
}

impl Task for ReattachTask {
    fn name(&self) -> &'static str {
        "reattach to the primary datacenter"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[]
    }

    fn step(&self, _: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let phase = *self.phase.lock();
            if phase == Phase::Finished {
                return Ok(Step::Idle(RECHECK_INTERVAL));
            }

            let state = match self.log.confirmed_state(RETRY_INTERVAL).await {
                Ok(state) => state,
                // Other tasks report a missing leader.
                Err(error) => {
                    log::debug!(%error, "cannot use the federation token without a leader");
                    return Ok(Step::Idle(RETRY_INTERVAL));
                }
            };

            let secret = self.contact.token.digest();
            let reattachment =
                Reattachment { log: &*self.log, port: &self.contact, secret, started_at: self.started_at };
            let next = reattachment.advance(phase, &state).await?;
            *self.phase.lock() = next;
            Ok(if next == phase { Step::Idle(RETRY_INTERVAL) } else { Step::Acted })
        }
        .boxed()
    }
}
