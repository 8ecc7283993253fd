//! In the primary: what an operator has said of a server in other hands is carried out to its end, whatever is in the way at first.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    compromise::CompromisedServer,
    plan::compromise::{Response, respond},
    root::Ca,
    rotation::{ACK_TIMEOUT, RotationCause, RotationRequest, WantedRoot},
};
use carrack_base::log;
use carrack_integrations::provider::BuiltinProvider;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use super::server_ca::replacement;
use crate::server::reconciler::{ItemFailures, Runs, Step, StepError, Task, propose};

/// How often it is looked again at what comes first.
const LOOK_AGAIN: Duration = Duration::from_secs(5);

/// See the module.
pub struct CompromiseTask {
    pub replica: Replica,
    pub builtin: Arc<BuiltinProvider>,
}

impl Task for CompromiseTask {
    fn name(&self) -> &'static str {
        "servers in other hands"
    }

    fn runs(&self) -> Runs {
        Runs::OnLeader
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
            failures.into_result(Step::Idle(LOOK_AGAIN))
        }
        .boxed()
    }
}

impl CompromiseTask {
    async fn advance(&self, state: &State, server: &CompromisedServer) -> Result<Step, StepError> {
        let Some(command) = self.command(state, server)? else { return Ok(Step::Idle(LOOK_AGAIN)) };
        propose(&self.replica, command).await?;
        Ok(Step::Acted)
    }

    /// The next step about this server; `None`: something else comes first.
    fn command(&self, state: &State, server: &CompromisedServer) -> Result<Option<Command>, StepError> {
        let CompromisedServer { datacenter, node, reason, .. } = server;
        Ok(Some(match respond(state, server) {
            Response::RevokeIssuer(issuer) => Command::RevokeIssuer { issuer, reason: reason.clone(), is_forced: true },
            Response::Remove(node) => Command::RequestRemoval { node },
            Response::ReplaceServerRoot => replacement(&self.builtin, state, self.replica.log_time())?,
            Response::DiscardRequest(key) => {
                log::warn!(%key, %node, "a server in other hands could open the key of the requested root: the request is discarded");
                Command::DeleteRequestedRoot { key }
            }
            Response::Taint(root) => Command::TaintRoot { root, reason: RotationCause::Compromise.as_str().to_owned() },
            Response::MakeRoom(root) => {
                log::warn!(%root, "no leaf under this retired root is in use: it makes room for one that a server in other hands has never had");
                Command::RevokeRoot { root, reason: reason.clone(), is_forced: false }
            }
            Response::Rotate => leading_away(state)?,
            Response::Close => {
                log::warn!(%datacenter, %node, "each root under which this server can sign is retired, and leaves the bundle once no leaf in use is under it");
                Command::CloseCompromise { datacenter: datacenter.clone(), node: *node }
            }
            Response::Wait(_) => return Ok(None),
        }))
    }
}

/// The command that begins a rotation to a root to which nothing leads from the present one.
pub fn leading_away(state: &State) -> Result<Command, StepError> {
    let active = state.roots(Ca::Mesh).active().ok_or("there is no active root")?;
    let (provider, key_kind) = (active.made.provider.clone(), state.ca_config().config.key_kind);
    Ok(Command::StartRotation(Box::new(RotationRequest {
        cause: RotationCause::Compromise,
        expected_active: active.made.id,
        wanted: WantedRoot::Made { provider, key_kind },
        is_bridged: false,
        pauses_before_activation: false,
        ack_timeout: ACK_TIMEOUT,
    })))
}
