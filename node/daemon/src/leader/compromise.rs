//! Carries out the response to a server that an operator has reported as compromised. It runs in the primary
//! datacenter, and retries blocked steps until the response is complete.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    compromise::CompromisedServer,
    plan::compromise::{CompromiseStep, respond},
    root::Ca,
    rotation::{ACK_TIMEOUT, RootSource, RotationCause, RotationRequest},
};
use carrack_base::log;
use carrack_integrations::provider::BuiltinProvider;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use super::server_ca::replacement;
use crate::server::reconciler::{ItemFailures, Step, StepError, Task, TaskScope, propose};

/// Interval between checks while a step is blocked.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The leader task that responds to compromised servers.
pub struct CompromiseTask {
    pub replica: Replica,
    pub builtin: Arc<BuiltinProvider>,
}

impl Task for CompromiseTask {
    fn name(&self) -> &'static str {
        "respond to compromised servers"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[
            WatchKey::Rotation,
            WatchKey::Roots(Ca::Mesh),
            WatchKey::Roots(Ca::Server),
            WatchKey::Members,
            WatchKey::Issuers,
            WatchKey::Datacenters,
        ]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            let mut failures = ItemFailures::default();
            for server in state.compromised_servers() {
                let result = self.advance(state, server).await;
                let item = format!("server {} of {}", server.node, server.datacenter);
                if failures.check(item, result) == Some(Step::Acted) {
                    return Ok(Step::Acted);
                }
            }
            failures.into_result(Step::Idle(CHECK_INTERVAL))
        }
        .boxed()
    }
}

impl CompromiseTask {
    async fn advance(&self, state: &State, server: &CompromisedServer) -> Result<Step, StepError> {
        let Some(command) = self.command(state, server)? else { return Ok(Step::Idle(CHECK_INTERVAL)) };
        propose(&self.replica, command).await?;
        Ok(Step::Acted)
    }

    /// Returns the next command in the response to a compromised server, or `None` if the response must wait.
    fn command(&self, state: &State, server: &CompromisedServer) -> Result<Option<Command>, StepError> {
        let CompromisedServer { datacenter, node, reason, .. } = server;
        Ok(Some(match respond(state, server) {
            CompromiseStep::RevokeIssuer(issuer) => {
                Command::RevokeIssuer { issuer, reason: reason.clone(), is_forced: true }
            }
            CompromiseStep::Remove(node) => Command::RequestRemoval { node },
            CompromiseStep::ReplaceServerRoot => replacement(&self.builtin, state, self.replica.cluster_time())?,
            CompromiseStep::DiscardRequest(key) => {
                log::warn!(%key, %node, "discarding the pending CSR for a new root, because a compromised server could \
                    decrypt its private key");
                Command::DeleteRequestedRoot { key }
            }
            CompromiseStep::Taint(root) => {
                Command::TaintRoot { root, reason: RotationCause::Compromise.as_str().to_owned() }
            }
            CompromiseStep::EvictRetiredRoot(root) => {
                log::warn!(%root, "revoking an unused retired root to make room in the trust bundle for a new root \
                    whose key the compromised server never had");
                Command::RevokeRoot { root, reason: reason.clone(), is_forced: false }
            }
            CompromiseStep::Rotate => compromise_rotation(state)?,
            CompromiseStep::Close => {
                log::warn!(%datacenter, %node, "all roots that the compromised server can issue certificates under are \
                    now retired; each is removed from the trust bundle once no certificate in use depends on it");
                Command::CloseCompromise { datacenter: datacenter.clone(), node: *node }
            }
            CompromiseStep::Wait(_) => return Ok(None),
        }))
    }
}

/// Returns the command that starts a rotation without cross-signing, so that no chain leads from the current root to
/// the new one.
pub fn compromise_rotation(state: &State) -> Result<Command, StepError> {
    let active = state.roots(Ca::Mesh).active().ok_or("there is no active root")?;
    let (provider, key_kind) = (active.made.next_provider(), state.ca_config().config.key_kind);
    Ok(Command::StartRotation(Box::new(RotationRequest {
        cause: RotationCause::Compromise,
        expected_active: active.made.id,
        wanted: RootSource::Generated { provider, key_kind },
        is_cross_signed: false,
        pauses_before_activation: false,
        ack_timeout: ACK_TIMEOUT,
    })))
}
