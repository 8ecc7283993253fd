//! Ends the waits for obsolete programs and certificates. It dismisses the programs and CRL subscribers whose token is deleted
//! and whose certificates are revoked, and releases the socket certificates that a restarted agent has replaced.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, WatchKey,
    issuance::RELEASE_BATCH_MAX,
    plan::{replaced_leaves::replaced_leaves, revoked_programs::revoked_programs},
    roots::party::{PARTIES_PER_COMMAND_MAX, PartyCommand},
};
use carrack_base::log;
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};

use crate::{
    context::ServerContext,
    reconciler::{Step, StepError, Task, TaskScope, propose},
};

/// The task polls, because every login changes the table of tokens.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub struct DismissProgramsTask(pub Arc<ServerContext>);

impl Task for DismissProgramsTask {
    fn name(&self) -> &'static str {
        "dismiss revoked programs and release replaced certificates"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let programs = Vec::from_iter(revoked_programs(&observed.state, self.0.now()));

            for batch in programs.chunks(PARTIES_PER_COMMAND_MAX) {
                propose(&self.0.replica, Command::Party(PartyCommand::Dismiss(batch.to_vec()))).await?;
                log::info!(count = batch.len(), "dismissed programs that have no token and no valid certificate");
            }

            let agents = &self.0.agent_feed.agents;
            let replaced = replaced_leaves(&observed.state, self.0.now(), |agent| agents.is_cloned(&agent.public_key));

            for batch in replaced.chunks(RELEASE_BATCH_MAX) {
                propose(&self.0.replica, Command::Release { logins: Vec::new(), leaves: batch.to_vec() }).await?;
                log::info!(count = batch.len(), "released certificates that their programs have replaced");
            }
            Ok(Step::Idle(CHECK_INTERVAL))
        }
        .boxed()
    }
}
