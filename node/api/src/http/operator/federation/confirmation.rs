//! `GET /v1/carrack/federation/confirmation/{name}`: waits briefly until every secondary has applied the primary's halt
//! or revocations.

use std::time::Duration;

use carrack_authority::{
    State,
    federation::{Cursor, Datacenter, Table, next_update},
    id::Revision,
};
use carrack_client::federation::{ConfirmationResponse, UnconfirmedDatacenter};
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::{
    service::Session,
    status::{federation::last_contact, reports::exchange::poll_peers},
};
use tokio::time::{Instant, sleep, timeout};

use crate::http::request::context::RequestContext;

/// How long the request waits for confirmations. A connected secondary confirms within two round trips and one commit.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Interval between polls of the other servers in this datacenter, any of which may have received the confirmation.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for one poll, which limits the delay that an unreachable server causes.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subject {
    Halt,
    Roots,
    Issuers,
    Leaves,
}

/// Waits until the secondaries have applied the primary's state as of the time of the request. Later changes are not
/// awaited.
pub(crate) async fn wait(request: RequestContext) -> Reply<ConfirmationResponse> {
    let subject = match request.text() {
        "halt" => Subject::Halt,
        "roots" => Subject::Roots,
        "issuers" => Subject::Issuers,
        "leaves" => Subject::Leaves,
        _ => return Err(HttpError::BadRequest("the path must end with halt, roots, issuers or leaves".into())),
    };

    let view = request.committed_view().await?;
    let deadline = Instant::now() + WAIT_MAX;

    // The primary can only confirm the revocations that it has received.
    while subject == Subject::Leaves
        && request.local_view()?.state().revocation().unforwarded_revocations().next().is_some()
    {
        if Instant::now() >= deadline {
            let text = "the primary has not received this datacenter's revocations; the leader keeps sending them";
            return Err(HttpError::Conflict(text.into()));
        }
        sleep(POLL_INTERVAL).await;
    }

    view.state().cluster().require_primary("the confirmation of a change")?;
    loop {
        let confirmation = check(&request, view.state(), subject);
        if confirmation.unconfirmed.is_empty() || Instant::now() >= deadline {
            return request.json(&confirmation);
        }
        sleep(POLL_INTERVAL).await;
        // After a timeout, the responses that did arrive are still stored.
        let _ = timeout(POLL_TIMEOUT, poll_peers(&request.api_state.context)).await;
    }
}

fn check(request: &RequestContext, target: &State, subject: Subject) -> ConfirmationResponse {
    let applied = request.api_state.context.replica.state();
    let mut confirmation = ConfirmationResponse::default();
    for other in target.federation().datacenters() {
        let name = other.name.to_string();
        if let Some(is_halted) = confirmed_halt_state(request, target, &applied.state, other, subject) {
            confirmation.halted.extend(is_halted.then(|| name.clone()));
            confirmation.confirmed.push(name);
        } else {
            let last_contact = last_contact(request.server(), &applied.state, other).map(|at| at.to_string());
            confirmation.unconfirmed.push(UnconfirmedDatacenter { name, last_contact });
        }
    }
    confirmation
}

/// Returns whether certificate issuance is halted in the datacenter `other`. Returns `None` if that datacenter has not
/// confirmed that it replicated the primary's state `target`.
fn confirmed_halt_state(
    request: &RequestContext,
    target: &State,
    current: &State,
    other: &Datacenter,
    subject: Subject,
) -> Option<bool> {
    let status = current.roots().progress_of(&other.name);
    let report = request.api_state.context.status.reports.current(other, request.now())?;

    let (table, revision) = match subject {
        Subject::Halt | Subject::Roots => (Table::Ca, report.ca_revision),
        Subject::Issuers => (Table::RevokedIssuers, report.revoked_issuers_revision),
        Subject::Leaves => (Table::Revocations, report.revocations_revision),
    };
    let cursor = Cursor { revision: Revision(revision), ..Cursor::default() };
    let is_replicated = next_update(target, table, &cursor).is_none();

    // A secondary keeps a revoked root for as long as it still issues certificates under that root.
    let has_no_revoked_root = || {
        status.is_some_and(|status| {
            status.progress.roots.iter().all(|root| current.roots().mesh().find(&root.root).is_some())
        })
    };
    (is_replicated && (subject != Subject::Roots || has_no_revoked_root())).then_some(report.is_halted)
}
