//! The server CA's root is replaced, and the former one leaves the bundle when no server that answers shows a certificate of its.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    plan::server_ca::{ServerCa, expired_at, server_ca},
    root::Ca,
    time::Timestamp,
};
use carrack_base::log;
use carrack_integrations::provider::{BuiltinProvider, SealTo};
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use crate::server::{
    cluster::absent_servers::Presence,
    reconciler::{Runs, Step, StepError, Task, propose},
};

/// How often it is looked again at who answers.
const LOOK_AGAIN: Duration = Duration::from_secs(60);
/// The same while a former root is still in the bundle.
const LOOK_SOON: Duration = Duration::from_secs(5);

/// Keeps the server CA's root young.
pub struct ServerCaTask {
    pub replica: Replica,
    pub builtin: Arc<BuiltinProvider>,
    pub presence: Arc<Presence>,
}

impl Task for ServerCaTask {
    fn name(&self) -> &'static str {
        "replace the server CA's root"
    }

    fn runs(&self) -> Runs {
        Runs::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Roots(Ca::Server), WatchKey::Members, WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let (state, now) = (&observed.state, self.replica.log_time());
            match server_ca(state, now, &self.presence.absent(&self.replica)) {
                Some(ServerCa::Replace) => {
                    propose(&self.replica, replacement(&self.builtin, state, now)?).await?;
                    log::info!("the server CA has a new root: the retired one was about to expire");
                }
                Some(ServerCa::Prune { root, expected }) => {
                    propose(&self.replica, Command::PruneServerRoot { root, expected }).await?;
                    log::info!(%root, "no server uses a certificate under the server CA's retired root: it has left the bundle");
                }
                None => {
                    let is_draining = state.roots(Ca::Server).bundle().len() > 1;
                    return Ok(Step::Idle(if is_draining { LOOK_SOON } else { LOOK_AGAIN }));
                }
            }
            Ok(Step::Acted)
        }
        .boxed()
    }
}

/// Like [`operator_replacement`], but fails if the active root has expired. If the clocks are wrong, a root without a cross-signed
/// certificate cuts off every client for good, so only an operator may decide on it.
pub fn replacement(builtin: &BuiltinProvider, state: &State, now: Timestamp) -> Result<Command, StepError> {
    if let Some(expired) = expired_at(state, now) {
        let remedy = "If the servers' clocks are correct, replace it with `carrack ca rotate --server-ca` on a server";
        return Err(format!("the server CA expired at {expired}. {remedy}").into());
    }
    operator_replacement(builtin, state, now)
}

/// The command that puts another root in the place of the active one, made on this server. The new root is cross-signed unless the
/// active one has expired.
pub fn operator_replacement(builtin: &BuiltinProvider, state: &State, now: Timestamp) -> Result<Command, StepError> {
    let cluster = state.cluster().ok_or("the datacenter has not begun")?;
    let former = state.roots(Ca::Server).active().ok_or("the server CA has no root")?;
    let seal_to = SealTo { slots: state.sealing_slots(), recovery: cluster.recovery.clone() };
    let root = if expired_at(state, now).is_some() {
        builtin.make_server_root(&cluster.id, &cluster.datacenter, now, &seal_to)?
    } else {
        builtin.make_next_server_root(&cluster.id, &cluster.datacenter, now, &seal_to, former)?
    };
    Ok(Command::ReplaceServerRoot { expected_active: former.made.id, root: Box::new(root) })
}
