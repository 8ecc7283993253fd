//! Delays the global writes and the new credentials of a datacenter on hold. It may be about to learn that it has been
//! replaced, or that the caller's token was deleted.

use std::time::Duration;

use carrack_authority::{
    Command, State,
    access::{acme::AcmeCommand, people::PersonCommand},
    recovery::takeover::HANDBACK_HOLD_MAX,
};
use carrack_http::error::HttpError;
use carrack_server::context::ServerContext;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Covers the hold, and the election before it.
const DELAY_MAX: Duration = HANDBACK_HOLD_MAX.saturating_add(Duration::from_secs(5));

/// Returns whether `command` must wait for the end of the hold.
pub(super) fn must_wait(context: &ServerContext, state: &State, command: &Command) -> bool {
    if context.hold_reason(state).is_none() || is_urgent(command) {
        return false;
    }

    grants_access(command)
        || state.cluster().acts_as_primary() && state.writes_global_data(context.identity.node, command)
}

pub(super) async fn wait_for_end(context: &ServerContext) -> Result<(), HttpError> {
    let deadline = Instant::now() + DELAY_MAX;

    loop {
        let Some(reason) = context.hold_reason(&context.replica.state().state) else { return Ok(()) };
        if Instant::now() >= deadline {
            return Err(HttpError::Unavailable(reason));
        }

        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether an incident or the recovery itself needs the command immediately. The removal of a datacenter is
/// not among them, because it would cancel the handback that returns the deletion of the caller's token.
fn is_urgent(command: &Command) -> bool {
    if let Command::Person(command) = command {
        return matches!(**command, PersonCommand::Offboard(_));
    }

    matches!(
        command,
        Command::SetHalt { halted: true }
            | Command::RevokeLeaf { .. }
            | Command::RevokeLeaves(_)
            | Command::RevokeIssuer { .. }
            | Command::TaintRoot { .. }
            | Command::RevokeRoot { .. }
            | Command::ReportCompromise { .. }
            | Command::DeleteJwtKey { .. }
            | Command::DeleteToken { .. }
            | Command::RequestRemoval { .. }
            | Command::BootstrapAcl { .. }
            | Command::Recovery(_)
    )
}

/// Returns whether the command can create a credential that would outlast the deletion of the caller's token.
fn grants_access(command: &Command) -> bool {
    if let Command::Person(command) = command {
        return matches!(**command, PersonCommand::TakeOver { .. });
    }

    matches!(
        command,
        Command::PutToken { .. }
            | Command::PutAnnotated { .. }
            | Command::PutAuthMethod { .. }
            | Command::PutBindingRule { .. }
            | Command::CreateJoinToken(_)
            | Command::CreateJoinTokenBy { .. }
            | Command::CreateAgentToken(_)
            | Command::SetRecoveryRecipients { .. }
            | Command::Import(_)
            | Command::Acme(AcmeCommand::CreateCredential(_))
    )
}
