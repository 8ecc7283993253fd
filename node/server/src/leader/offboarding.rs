//! Revokes the certificates of offboarded people. It also records the people of stored sign-ins that have no creator,
//! so that an offboarding finds their tokens.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    access::{
        acl::Token,
        login::OIDC,
        people::{OidcAccount, PersonCommand},
    },
    plan::offboarding::{leaves_to_revoke, surviving_tokens},
    revocation::{REVOCATIONS_PER_BATCH_MAX, Revocation, SMALL_REVOCATION_MAX},
    time::Timestamp,
};
use carrack_base::log;
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};

use crate::{
    context::ServerContext,
    reconciler::{ItemFailures, Step, StepError, Task, TaskScope, propose},
    service::{
        leaf_revocation::reserve_reached,
        login::oidc::{description::person, method::stored_settings},
    },
};

/// The task does not watch the table of tokens, because every login changes it.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The interval while a secondary waits for the deletion of a global token.
const REPLICATION_POLL_INTERVAL: Duration = Duration::from_secs(1);
const REASON: &str = "its creator was offboarded";

pub struct OffboardingTask(pub Arc<ServerContext>);

impl Task for OffboardingTask {
    fn name(&self) -> &'static str {
        "offboarding"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Tombstones]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            let now = self.0.now();

            let revocations = next_revocations(state, now)?;
            if !revocations.is_empty() {
                let count = revocations.len();
                propose(&self.0.replica, Command::RevokeLeaves(revocations)).await?;
                log::info!(count, "revoked the certificates of an offboarded person");
                return Ok(Step::Acted);
            }

            for command in missing_attributions(state) {
                propose(&self.0.replica, command.into()).await?;
            }
            report_surviving_tokens(state, now)
        }
        .boxed()
    }
}

/// Like every bulk revocation, a large one leaves the table's reserve to single certificates.
fn next_revocations(state: &State, now: Timestamp) -> Result<Vec<Revocation>, StepError> {
    let leaves = leaves_to_revoke(state, now).take(REVOCATIONS_PER_BATCH_MAX);
    let mut revocations = Vec::from_iter(leaves.map(|leaf| Revocation::new(leaf.serial, leaf.not_after, REASON)));
    if revocations.len() <= SMALL_REVOCATION_MAX {
        return Ok(revocations);
    }

    let capacity = state.revocation().unreserved_capacity();
    if capacity == 0 {
        return Err(reserve_reached(revocations.len()).into());
    }
    revocations.truncate(capacity);
    Ok(revocations)
}

fn is_owned(state: &State, token: &Token) -> bool {
    token.is_local || state.cluster().primary().is_none()
}

/// If a sign-in's token was stored without a creator, only its description names the person.
fn missing_attributions(state: &State) -> Vec<PersonCommand> {
    let acl = state.access().acl();
    let mut commands = Vec::new();

    for name in acl.login_methods() {
        // A promoted datacenter also has the tokens of the former primary's methods, whose settings it may lack.
        let method = state.access().logins().method(name);
        let is_foreign = method.is_none() && state.cluster().primary().is_none();
        if !is_foreign && method.is_none_or(|method| method.kind != OIDC) {
            continue;
        }

        let settings = method.and_then(|method| stored_settings(method).ok());
        let issuer = settings.as_ref().map_or("", |settings| settings.discovery_url());

        for accessor in acl.login_tokens(name) {
            let Some(token) = acl.token(accessor, state.now()) else { continue };
            if !is_owned(state, token) || state.access().people().creator_of(&**token).is_some() {
                continue;
            }

            if let Some(person) = person(token, state) {
                let account = OidcAccount { issuer: issuer.into(), subject: person.subject, name: person.name };
                commands.push(PersonCommand::Attribute { accessor, account });
            }
        }
    }
    commands
}

/// An operator must decide about such a token: it may have been taken over in a change that a recovery has lost.
fn report_surviving_tokens(state: &State, now: Timestamp) -> Result<Step, StepError> {
    let mut failures = ItemFailures::default();
    let mut interval = CHECK_INTERVAL;

    for token in surviving_tokens(state, now) {
        let Some(creator) = state.access().people().creator_of(token).filter(|_| is_owned(state, token)) else {
            interval = REPLICATION_POLL_INTERVAL;
            continue;
        };

        let problem = format!(
            "it is still valid, although {} was offboarded; run `carrack acl offboard {}` again, or keep it with \
             `carrack acl token take-over {}`",
            creator.account.name,
            creator.account.id(),
            token.accessor
        );
        failures.add(format_args!("token {}", token.accessor), problem);
    }
    failures.into_result(Step::Idle(interval))
}
