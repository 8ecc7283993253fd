//! Carries out the response to a server or datacenter that an operator has reported as compromised, and retries blocked
//! steps until it is complete. A secondary removes its own server and replaces its server CA. The primary does the
//! rest.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    plan::compromise::{CompromiseStep, respond, respond_to_datacenter, respond_to_revoked_root},
    revocation::{compromise::CompromisedServer, exposure::RemovalDecision},
    roots::{
        root::Ca,
        rotation::{ACK_TIMEOUT, RootSource, RotationCause, RotationRequest},
    },
};
use carrack_base::log;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use super::server_ca::replacement;
use crate::{
    keys::ServerCaKey,
    reconciler::{ItemFailures, Step, StepError, Task, TaskScope, propose},
};

/// Interval between checks while a step is blocked.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The leader task that responds to compromised servers.
pub struct CompromiseTask {
    pub replica: Replica,
    pub server_ca: ServerCaKey,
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

            for server in state.revocation().compromised_servers() {
                let result = self.advance(state, respond(state, server), Some(server), &server.reason).await;
                let item = format!("server {} of {}", server.node, server.datacenter);
                if failures.check(item, result) == Some(Step::Acted) {
                    return Ok(Step::Acted);
                }
            }

            for removed in state.removed_datacenters() {
                let RemovalDecision::Revoked(reason) = &removed.decision else { continue };
                let result = self.advance(state, respond_to_datacenter(state, &removed), None, reason).await;
                if failures.check(format_args!("datacenter {}", removed.name), result) == Some(Step::Acted) {
                    return Ok(Step::Acted);
                }
            }

            let reason = "another primary revoked or tainted it";
            let result = self.advance(state, respond_to_revoked_root(state), None, reason).await;
            let step = failures.check("a root that another primary has revoked or tainted", result);
            failures.into_result(step.unwrap_or(Step::Idle(CHECK_INTERVAL)))
        }
        .boxed()
    }
}

impl CompromiseTask {
    /// Performs one step of a response. `server` is `None` if a whole datacenter or a root is revoked.
    async fn advance(
        &self,
        state: &State,
        step: CompromiseStep,
        server: Option<&CompromisedServer>,
        reason: &str,
    ) -> Result<Step, StepError> {
        let reason = reason.to_owned();
        let command = match (step, server) {
            (CompromiseStep::RevokeIssuer(issuer), _) => Command::RevokeIssuer { issuer, reason, is_forced: true },
            (CompromiseStep::Remove(node), _) => Command::RequestRemoval { node },
            (CompromiseStep::ReplaceServerRoot, _) => replacement(&self.server_ca, state, self.replica.cluster_time())?,
            (CompromiseStep::DiscardRequest(key), _) => {
                log::warn!(%key, "discarding the pending CSR for a new root, because a compromised server could \
                    decrypt its private key");
                Command::DeleteRequestedRoot { key }
            }
            (CompromiseStep::Taint(root), _) => {
                Command::TaintRoot { root, reason: RotationCause::Compromise.as_str().to_owned() }
            }
            (CompromiseStep::EvictRetiredRoot(root), _) => {
                log::warn!(%root, "revoking an unused retired root to make room in the trust bundle for a new root \
                    that is not compromised");
                Command::RevokeRoot { root, reason, is_forced: false }
            }
            (CompromiseStep::Rotate, _) => compromise_rotation(state)?,
            (CompromiseStep::Close, Some(CompromisedServer { datacenter, node, .. })) => {
                log::warn!(%datacenter, %node, "the compromised server is removed, and this datacenter's response is \
                    complete; `carrack status` reports each root that must still leave the trust bundle");
                Command::CloseCompromise { datacenter: datacenter.clone(), node: *node }
            }
            (CompromiseStep::Close, None) | (CompromiseStep::Wait(_), _) => return Ok(Step::Idle(CHECK_INTERVAL)),
        };

        propose(&self.replica, command).await?;
        Ok(Step::Acted)
    }
}

/// Returns the command that starts a rotation without cross-signing, so that no chain leads from the current root to
/// the new one.
pub fn compromise_rotation(state: &State) -> Result<Command, StepError> {
    let active = state.roots().mesh().active().ok_or("there is no active root")?;
    let provider = active.material.next_provider();
    let key_kind = state.roots().ca_config().config.key_kind;

    Ok(Command::StartRotation(Box::new(RotationRequest {
        cause: RotationCause::Compromise,
        expected_active: active.material.id,
        source: RootSource::Generated { provider, key_kind },
        is_cross_signed: false,
        pauses_before_activation: false,
        ack_timeout: ACK_TIMEOUT,
    })))
}
