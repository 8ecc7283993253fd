//! Raises the feature level of a datacenter whose data is older than the previous release. `plan::level_migration`
//! decides the steps.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State,
    id::FeatureLevel,
    plan::level_migration::{self, MISSING_VOTER_GRACE, MigrationStep, Voters, is_frozen, plan, raise_command},
    time::format_short_duration,
};
use carrack_base::log;
use carrack_ports::error_chain::describe;
use carrack_raft::Replica;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::leaderless;
use crate::{
    context::ServerContext,
    reconciler::{PROPOSE_TIMEOUT, StepError},
};

/// The delay before the next plan, if the last one changed nothing.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns whether the replica's data must be migrated before the server serves. After a crash, the entry that created
/// the datacenter may be in the log but not yet in the state.
pub fn is_needed(replica: &Replica) -> bool {
    let applied = replica.state();
    let level = match applied.state.cluster().identity() {
        Some(identity) => Some(identity.feature_level),
        None => replica.unapplied().into_iter().find_map(|command| match command {
            Command::Bootstrap(bootstrap) | Command::BootstrapSecondary { bootstrap, .. } => {
                Some(bootstrap.feature_level)
            }
            _ => None,
        }),
    };
    level.is_some_and(|level| level_migration::is_needed(level, replica.supported_level()))
}

/// Returns once this server has applied [`FeatureLevel::OLDEST`] or a higher level. Meanwhile, `progress` says what the
/// server is waiting for.
pub async fn run(context: Arc<ServerContext>, progress: &watch::Sender<String>) {
    let mut migration = Migration { context, planned: None };
    let replica = migration.context.replica.clone();

    while !replica.state().state.cluster().supports(FeatureLevel::OLDEST) {
        let reason = match migration.step().await {
            Ok(StepResult::Acted) => continue,
            Ok(StepResult::Waiting(reason)) => reason,
            Err(error) => describe(&*error),
        };

        let text = format!(
            "its data is from an older release, and the datacenter must first reach feature level {}: {reason}; see \
             docs/operations/upgrading.md#open-older-data",
            FeatureLevel::OLDEST
        );
        if *progress.borrow() != text {
            log::info!("this server is not serving yet: {text}");
            progress.send_replace(text);
        }
        sleep(POLL_INTERVAL).await;
    }

    let level = replica.state().state.cluster().feature_level();
    log::info!(%level, "the datacenter has raised its feature level");
}

enum StepResult {
    Acted,
    /// Nothing can be done now, for this reason.
    Waiting(String),
}

struct Migration {
    context: Arc<ServerContext>,
    /// The result of the last plan, and the time since which every plan has had that result.
    planned: Option<(MigrationStep, Instant)>,
}

impl Migration {
    async fn step(&mut self) -> Result<StepResult, StepError> {
        let earlier = self.planned.take();
        let context = &*self.context;
        let replica = &context.replica;
        let node = replica.node();

        // A leader whose entries this server refuses would still accept its announcement. `upgrade finish` would then
        // require this release on all servers.
        let Some(leader) = replica.reachable_leader() else { return Ok(StepResult::Waiting(self.leaderless_reason())) };
        let applied = replica.read_linearizable(Instant::now() + PROPOSE_TIMEOUT).await?;
        let state = &applied.state;
        if state.cluster().supports(FeatureLevel::OLDEST) {
            return Ok(StepResult::Acted);
        }

        let membership = replica.subscribe().borrow().membership.clone();
        let reachable = replica.reachable_voters().await;
        let voters = Voters { leader, all: membership.voters, reachable, is_joint: membership.is_joint };
        let addresses = &context.cluster.peer_discovery.addresses;
        let step = plan(state, node, addresses, &voters);

        let since = match earlier {
            Some((earlier, since)) if earlier == step => since,
            _ => Instant::now(),
        };
        if step == MigrationStep::Wait || since.elapsed() < step.delay() {
            self.planned = Some((step, since));
            return Ok(StepResult::Waiting(self.waiting_reason(state)));
        }

        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        match step {
            MigrationStep::Announce => {
                let supports = replica.supported_level();
                self.propose(Command::AnnounceServer { node, addresses: addresses.clone(), supports }).await?;
            }
            MigrationStep::Raise => self.propose(raise_command(state)).await?,
            MigrationStep::FinishJoint => replica.finish_joint(membership.id, deadline).await?,
            MigrationStep::TransferLeadership(to) => {
                if let Err(error) = replica.transfer_leadership(to, deadline).await {
                    log::info!(%error, "cannot transfer leadership to a server with an older release");
                    return Ok(StepResult::Waiting(self.waiting_reason(state)));
                }
            }
            MigrationStep::Force { .. } => {
                log::warn!(level = %FeatureLevel::SUPPORTED, "forcing the feature level; no older release can start afterwards");
                self.propose(Command::ForceFeatureLevel).await?;
            }
            MigrationStep::Wait => {}
        }
        Ok(StepResult::Acted)
    }

    async fn propose(&self, command: Command) -> Result<(), StepError> {
        crate::reconciler::propose(&self.context.replica, command).await.map(drop)
    }

    fn leaderless_reason(&self) -> String {
        let context = &self.context;
        if let Some(removal) = context.removal_reason() {
            return removal.to_owned();
        }

        let reason = context.replica.exclusion_reason();
        let reason = reason.or_else(|| context.status.task_errors.error_for(leaderless::NAME));
        reason.unwrap_or_else(|| "waiting for a leader; start this release on all servers".into())
    }

    fn waiting_reason(&self, state: &State) -> String {
        let grace = format_short_duration(MISSING_VOTER_GRACE);
        let older = state.cluster().members().filter(|member| member.supports < FeatureLevel::OLDEST);
        let older: Vec<String> = older.map(|member| member.name.to_string()).collect();

        if !older.is_empty() {
            format!(
                "start this release on {}. If a server is lost or stopped, a majority with this release continues \
                 without it after {grace}",
                older.join(", ")
            )
        } else if is_frozen(state, self.context.replica.node()) {
            "a switchover has frozen the writes. Finish or abort it on a server with an older release, or start this \
             release on all servers"
                .into()
        } else {
            "waiting for the leader to raise the level".into()
        }
    }
}
