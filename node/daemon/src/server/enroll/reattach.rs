//! Reattaches an existing datacenter to a primary, when a server restarts with a new federation token. A supervisor may
//! also pass the used token of the original join at every start, so a token that the primary rejects is only logged.

use std::{sync::Arc, sync::Mutex, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    federation::{Datacenter, Table},
    levels::TAKEOVER,
    plan::renew::RECHECK_INTERVAL,
    root::Ca,
    time::Timestamp,
};
use carrack_base::log;
use carrack_raft::{AppliedState, Replica, error_chain::describe};
use futures::future::{BoxFuture, FutureExt};
use uuid::Uuid;

use super::join_primary::{JoinPrimaryError, PrimaryContact};
use crate::server::{
    monitoring::reports::lock,
    reconciler::{Step, StepError, Task, TaskScope, propose},
};

/// The delay before an unreachable primary is contacted again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The task that reattaches this datacenter with the federation token on the command line.
pub struct ReattachTask {
    replica: Replica,
    contact: PrimaryContact,
    started_at: Timestamp,
    phase: Mutex<Phase>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The token's primary has not confirmed that the token is unused.
    Unconfirmed,
    /// This datacenter trusts the new primary, which has not admitted it yet.
    Switched,
    Finished,
}

impl ReattachTask {
    pub fn new(replica: Replica, contact: PrimaryContact) -> Self {
        Self { replica, started_at: contact.clock.now(), contact, phase: Mutex::new(Phase::Unconfirmed) }
    }

    /// Switches to the token's primary if the token is unused, and returns the next phase.
    async fn switch(&self, state: &State) -> Result<Phase, StepError> {
        let (primary, replaced) = match self.contact.welcome().await {
            Ok(welcomed) => welcomed,
            Err(error) => {
                // If the token's addresses are outdated, replication from the current primary shows that it is old.
                let is_connected = state.replication_progress(Table::Datacenters).heard_at > self.started_at;
                if is_connected || matches!(error, JoinPrimaryError::Refused { .. }) {
                    return Ok(ignore_token(&error.to_string()));
                }
                log::warn!(%error, "cannot reattach with the federation token (--join-primary) yet; retrying");
                return Ok(Phase::Unconfirmed);
            }
        };
        if let Err(rejection) = state.require(TAKEOVER).and_then(|()| state.check_may_reattach()) {
            return Ok(ignore_token(&rejection.to_string()));
        }
        // An earlier run may have switched already, and then recorded its position in the former primary's log.
        let current = state.primary().and_then(|name| state.datacenter(name)).map(|current| current.cluster);
        let is_successor = current.is_some_and(|current| current == primary.cluster || Some(current) == replaced);
        self.commit(state, primary, current, is_successor).await?;
        Ok(Phase::Switched)
    }

    async fn commit(
        &self,
        state: &State,
        mut primary: Datacenter,
        former: Option<Uuid>,
        is_successor: bool,
    ) -> Result<(), StepError> {
        self.contact.token.add_wan_addresses(&mut primary);
        let name = primary.name.clone();
        propose(&self.replica, Command::Reattach { primary: Box::new(primary), is_successor }).await?;
        let roots = state.roots(Ca::Mesh).bundle().into_iter().map(|root| root.made.id.to_string());
        log::warn!(
            primary = %name,
            former_primary_cluster = former.map(log::display),
            current_roots = Vec::from_iter(roots).join(", "),
            "reattaching: this datacenter no longer trusts its former primary. It replaces its global tokens, policies \
             and intentions with those of the new primary, and stops trusting roots that the new primary does not have"
        );
        Ok(())
    }

    async fn join(&self, state: &State) -> Result<Phase, StepError> {
        let own = state.own_datacenter().ok_or("the datacenter is not initialized yet")?;
        // Replication shows that the primary admitted this datacenter, and that only the response was lost.
        if state.is_reattaching() {
            self.contact.join(&own.into(), true).await?;
        }
        log::info!(primary = %self.contact.token.primary, "this datacenter has reattached to the primary");
        Ok(Phase::Finished)
    }
}

fn ignore_token(reason: &str) -> Phase {
    log::warn!(reason, "the federation token (--join-primary) has no effect");
    Phase::Finished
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

    fn step(&self, _observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let phase = *lock(&self.phase);
            if phase == Phase::Finished {
                return Ok(Step::Idle(RECHECK_INTERVAL));
            }
            let read = match self.replica.read_linearizable(tokio::time::Instant::now() + RETRY_INTERVAL).await {
                Ok(read) => read,
                // Other tasks report a missing leader.
                Err(error) => {
                    log::debug!(error = describe(&error), "cannot use the federation token without a leader");
                    return Ok(Step::Idle(RETRY_INTERVAL));
                }
            };
            let next = match phase {
                Phase::Switched => self.join(&read.state).await?,
                _ => self.switch(&read.state).await?,
            };
            *lock(&self.phase) = next;
            Ok(if next == phase { Step::Idle(RETRY_INTERVAL) } else { Step::Acted })
        }
        .boxed()
    }
}
