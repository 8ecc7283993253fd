//! Replaces the server CA's root. The previous root is removed from the trust bundle once no reachable server presents
//! a certificate issued under it. The same task keeps the succession key current.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    plan::server_ca::{ServerCaStep, expired_at, is_succession_key_due, server_ca},
    roots::root::Ca,
    time::Timestamp,
};
use carrack_base::log;
use carrack_integrations::provider::SealRecipients;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use crate::{
    cluster::absent_servers::ServerPresence,
    keys::ServerCaKey,
    reconciler::{Step, StepError, Task, TaskScope, propose},
};

/// Interval for polling which servers are reachable.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The shorter polling interval while a previous root is still in the trust bundle.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The leader task that replaces the server CA's root before it expires.
pub struct ServerCaTask {
    pub replica: Replica,
    pub server_ca: ServerCaKey,
    pub presence: Arc<ServerPresence>,
}

impl ServerCaTask {
    fn new_succession_key(&self, state: &State, now: Timestamp) -> Result<Command, StepError> {
        let cluster = state.cluster().identity().ok_or("the datacenter is not initialized yet")?;
        let seal_to = SealRecipients { slots: Vec::new(), recovery: cluster.recovery.clone() };
        let key = self.server_ca.generate_server_root(&cluster.id, &cluster.datacenter, now, &seal_to)?;
        Ok(Command::SetSuccessionKey(Some(Box::new(key))))
    }
}

impl Task for ServerCaTask {
    fn name(&self) -> &'static str {
        "replace the server CA's root"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Roots(Ca::Server), WatchKey::Members, WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            let now = self.replica.cluster_time();

            match server_ca(state, now, &self.presence.absent(&self.replica)) {
                Some(ServerCaStep::Replace) => {
                    propose(&self.replica, replacement(&self.server_ca, state, now)?).await?;
                    log::info!("replaced the server CA's root, which was about to expire");
                }
                Some(ServerCaStep::Prune { root, expected }) => {
                    propose(&self.replica, Command::PruneServerRoot { root, expected }).await?;
                    log::info!(%root, "removed the server CA's retired root from the trust bundle, because no server uses a \
                         certificate issued under it");
                }
                None if is_succession_key_due(state, now) => {
                    propose(&self.replica, self.new_succession_key(state, now)?).await?;
                    log::info!("generated a succession key, which only the recovery key can decrypt");
                }
                None => {
                    let is_draining = state.roots().server().bundle().len() > 1;
                    return Ok(Step::Idle(if is_draining { DRAIN_CHECK_INTERVAL } else { CHECK_INTERVAL }));
                }
            }
            Ok(Step::Acted)
        }
        .boxed()
    }
}

/// Returns the command for an automatic replacement of the server CA's root. Unlike [`operator_replacement`], it fails
/// if the active root has expired. If the clocks are wrong, a root without a cross-signed certificate locks out every
/// client permanently, so only an operator may make that decision.
pub fn replacement(server_ca: &ServerCaKey, state: &State, now: Timestamp) -> Result<Command, StepError> {
    if let Some(expired) = expired_at(state, now) {
        let remedy = "If the servers' clocks are correct, replace it with `carrack ca rotate --server-ca` on a server";
        return Err(format!("the server CA expired at {expired}. {remedy}").into());
    }
    operator_replacement(server_ca, state, now)
}

/// Generates a new server CA root on this server, and returns the command that replaces the active root with it. The
/// new root is cross-signed unless the active one has expired.
pub fn operator_replacement(server_ca: &ServerCaKey, state: &State, now: Timestamp) -> Result<Command, StepError> {
    let cluster = state.cluster().identity().ok_or("the datacenter is not initialized yet")?;
    let former = state.roots().server().active().ok_or("the server CA has no root")?;
    let seal_to = SealRecipients { slots: state.cluster().sealing_slots(), recovery: cluster.recovery.clone() };

    let root = if expired_at(state, now).is_some() {
        server_ca.generate_server_root(&cluster.id, &cluster.datacenter, now, &seal_to)?
    } else {
        server_ca.generate_next_server_root(&cluster.id, &cluster.datacenter, now, &seal_to, former)?
    };
    Ok(Command::ReplaceServerRoot { expected_active: former.material.id, root: Box::new(root) })
}
