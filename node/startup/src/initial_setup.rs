//! Delays the CA of a new datacenter until a majority of its expected servers are voters, and its initial management
//! token, auth methods and binding rules exist. A server that reports ready therefore already accepts logins.

use std::{path::Path, sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    access::acl::{AccessorId, Token},
    cluster::formation::{initial_quorum, may_create_ca},
    id::Revision,
};
use carrack_base::{config::FormationSettings, identifiers::parse_uuid, input_file::read_text, log};
use carrack_raft::AppliedState;
use carrack_server::{
    context::ServerContext,
    reconciler::{PROPOSE_TIMEOUT, Step, StepError, Task, TaskScope},
    service::login::initial::InitialAuth,
};
use futures::future::{BoxFuture, FutureExt};
use tokio::time::Instant;
use uuid::{Builder, Uuid};

/// Interval between checks while waiting. A change of the Raft membership wakes no task.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const FILE_BYTES_MAX: usize = 1 << 20;

/// A task that creates or joins the CA, wrapped so that it starts only after the initial setup. The wrapper of the
/// leader's task performs that setup.
pub(super) struct AfterInitialSetup {
    task: Arc<dyn Task>,
    context: Arc<ServerContext>,
    settings: FormationSettings,
}

impl AfterInitialSetup {
    pub(super) fn wrap(
        task: Arc<dyn Task>,
        context: &Arc<ServerContext>,
        settings: &FormationSettings,
    ) -> Arc<dyn Task> {
        Arc::new(Self { task, context: context.clone(), settings: settings.clone() })
    }

    /// Returns the required number of voters if the datacenter has neither that many nor a CA.
    fn missing_quorum(&self, state: &State) -> Option<usize> {
        let expected = self.settings.expected_servers.filter(|_| !has_ca(state))?;
        let membership = self.context.replica.subscribe().borrow().membership.clone();
        (membership.is_joint || !may_create_ca(membership.voters.len(), expected)).then(|| initial_quorum(expected))
    }

    async fn next_command(&self, state: &State) -> Result<Option<Command>, StepError> {
        if state.cluster().identity().is_none() {
            return Ok(None);
        }

        let needs_token =
            state.cluster().primary().is_none() && state.access().acl().bootstrapped() == Revision::default();
        if let Some(file) = self.settings.management_token_file.as_ref().filter(|_| needs_token) {
            let mut random = [0; 16];
            self.context.entropy.fill(&mut random);
            let accessor = AccessorId(Builder::from_random_bytes(random).into_uuid());
            let now = state.now();
            let token = Token::initial_management(accessor, &read_management_token(file).await?, now);
            return Ok(Some(Command::BootstrapAcl { token, reset: None }));
        }

        let Some(file) = self.settings.auth_file.as_ref().filter(|_| !has_ca(state)) else { return Ok(None) };
        let command = read_auth(file).await?.next_command(&self.context, state).await;
        command.map_err(|error| format!("cannot apply {}: {error}", file.display()).into())
    }

    async fn commit(&self, command: Command) -> Result<Step, StepError> {
        let accessor = if let Command::BootstrapAcl { token, .. } = &command { Some(token.accessor) } else { None };
        self.context.replica.propose(command, Instant::now() + PROPOSE_TIMEOUT).await?.outcome.into_result()?;

        if let Some(accessor) = accessor {
            log::warn!(%accessor, "created the initial management token from acl.initial_management_token_file");
            self.context.data_directory.delete_bootstrap_files()?;
        }
        Ok(Step::Acted)
    }
}

impl Task for AfterInitialSetup {
    fn name(&self) -> &'static str {
        self.task.name()
    }

    fn scope(&self) -> TaskScope {
        self.task.scope()
    }

    fn watches(&self) -> &'static [WatchKey] {
        self.task.watches()
    }

    fn persistent_errors(&self) -> Option<String> {
        let needed = self.missing_quorum(&self.context.replica.state().state);
        needed.map(|needed| format!("waiting until {needed} of the servers in bootstrap_expect are voters"))
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            if self.missing_quorum(&observed.state).is_some() {
                return Ok(Step::Idle(POLL_INTERVAL));
            }

            match self.next_command(&observed.state).await? {
                None => self.task.step(observed).await,
                Some(command) if self.scope() == TaskScope::OnLeader => self.commit(command).await,
                Some(_) => Ok(Step::Idle(POLL_INTERVAL)),
            }
        }
        .boxed()
    }
}

fn has_ca(state: &State) -> bool {
    !state.roots().mesh().bundle().is_empty()
}

/// Checks the files that a new datacenter needs, so that a mistake stops the server before it creates anything.
pub(super) async fn check_files(settings: &FormationSettings, is_primary: bool) -> Result<(), StepError> {
    if let Some(file) = settings.management_token_file.as_ref().filter(|_| is_primary) {
        read_management_token(file).await?;
    }
    if let Some(file) = &settings.auth_file {
        read_auth(file).await?;
    }
    Ok(())
}

pub(super) async fn read_management_token(file: &Path) -> Result<Uuid, StepError> {
    let description = format!("the initial management token in {}", file.display());
    let text = read_text(file, FILE_BYTES_MAX).await.map_err(|error| format!("cannot read {description}: {error}"))?;
    let secret = parse_uuid(text.trim()).filter(|secret| !AccessorId(*secret).is_reserved() && !secret.is_nil());
    secret.ok_or_else(|| format!("{description} must be a random UUID; generate one with `uuidgen`").into())
}

pub(super) async fn read_auth(file: &Path) -> Result<InitialAuth, StepError> {
    let description = format!("the initial auth methods in {}", file.display());
    let text = read_text(file, FILE_BYTES_MAX).await.map_err(|error| format!("cannot read {description}: {error}"))?;
    let auth = InitialAuth::parse(&text).map_err(|error| format!("{description} are invalid: {error}"))?;

    // The file is applied only once, so a truncated one must not go unnoticed.
    if auth.is_empty() {
        return Err(format!("{} has no AuthMethods; add them, or unset acl.initial_auth_file", file.display()).into());
    }
    Ok(auth)
}
