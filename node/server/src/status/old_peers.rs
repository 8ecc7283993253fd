//! Reports the other datacenters and the agents that this datacenter refuses, because their feature level is too low.

use carrack_authority::{
    State,
    levels::readers::{PeerKind, PeerTooOld},
    text::error_text::counted,
};
use carrack_base::telemetry::problems::{Problem, ProblemCode as Code};
use carrack_federation::WanError;

use crate::{context::ServerContext, federation::wan::WanServerChannel};

/// Maximum number of agents that are listed individually.
const AGENTS_LISTED_MAX: usize = 5;

/// Returns one problem for each refused datacenter, and for the first few refused agents.
pub(super) fn problems(context: &ServerContext, state: &State) -> Vec<Problem> {
    let primary = context.status.reports.too_old_primary.lock().clone();
    let secondaries = state.federation().datacenters().filter_map(|other| state.too_old_secondary(&other.name));
    let mut agents = state.too_old_agents();

    let listed = primary.into_iter().chain(secondaries).chain(agents.by_ref().take(AGENTS_LISTED_MAX));
    let mut problems = Vec::from_iter(listed.map(|peer| problem(state, &peer)));

    let more = agents.count() as u64;
    if more > 0 {
        let more = counted(more, "more agent");
        problems
            .push(Code::PeerTooOld.with(format!("the feature level of {more} is too low; see `carrack agent list`")));
    }
    problems
}

fn problem(state: &State, peer: &PeerTooOld) -> Problem {
    let name = &peer.name;
    let consequence = match peer.kind {
        PeerKind::Agent => format!(
            "it receives no revocations, intentions or roots. If it no longer exists, run `carrack agent remove {name}`"
        ),
        PeerKind::Datacenter if state.cluster().primary() == Some(name) => {
            "this datacenter replicates nothing from its primary, and obtains no issuers".into()
        }
        PeerKind::Datacenter => format!(
            "it receives no revocations, tokens, intentions or issuers. If it no longer exists, run `carrack \
             federation remove {name}`"
        ),
    };

    Code::PeerTooOld.with(format!("{peer}. Until then, {consequence}"))
}

/// Checks the feature level of this secondary's primary, and keeps the result for the status.
pub async fn check_primary(context: &ServerContext, state: &State) {
    if let Some(primary) = state.cluster().primary().and_then(|name| state.federation().datacenter(name)) {
        record_primary(context, &context.federation.wan.connect_primary(primary).await);
    }
}

/// Keeps what an attempt to connect to the primary has shown about its feature level.
pub(super) fn record_primary(context: &ServerContext, attempt: &Result<WanServerChannel, WanError>) {
    // The level of an unreachable primary is unknown, and `primary_unreachable` reports that primary instead.
    let too_old = if let Err(WanError::TooOld(refusal)) = attempt { Some(refusal.clone()) } else { None };
    *context.status.reports.too_old_primary.lock() = too_old;
}
