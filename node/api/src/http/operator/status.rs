//! `GET /v1/carrack/status`: the server's status overview and list of problems. It uses only local state and needs no
//! quorum.

use axum::response::Response;
use carrack_authority::{
    State,
    issuer::{Issuer, IssuerPhase},
    member::Member,
    root::{Ca, Root},
};
use carrack_base::telemetry::problems::Problem;
use carrack_client::status::{
    BundleAcknowledgementEntry, BundleStatus, CaSummary, IssuerSummary, LeaderEntry, ProblemEntry, RootSummary,
    StatusResponse,
};
use carrack_daemon::leader::{publish_server_ca, reviewer_tokens, service_accounts};

use super::{federation, members, problems, raft, replica_status::ReplicaSummary, snapshot_transfers, upgrade};
use crate::http::{error::HttpError, request::context::RequestContext};

/// The background tasks for logins. Their errors are not reported as CA errors.
const LOGIN_TASKS: [&str; 3] = [service_accounts::NAME, publish_server_ca::NAME, reviewer_tokens::NAME];

/// `GET /v1/carrack/status`
pub(crate) async fn read(call: RequestContext) -> Result<Response, HttpError> {
    let view = call.local_view()?;
    let status = status(&call, view.state());
    Ok(call.json(&status)?.with_freshness(view.freshness).into_response())
}

fn status(call: &RequestContext, state: &State) -> StatusResponse {
    let (own, standing) = (&call.api_state.context.identity, ReplicaSummary::capture(&call.api_state.context.replica));
    let leader = standing.leader.map(|node| LeaderEntry { node_id: node.0, node_name: raft::name(state, node) });
    let issuances = state.issuances();
    let (troubles, problems) = (problems::task_errors(call, &standing), problems::list(call, state));
    StatusResponse {
        datacenter: own.datacenter.to_string(),
        trust_domain: own.trust_domain.to_string(),
        cluster_id: own.cluster.to_string(),
        node_id: own.node.0,
        node_name: own.name.to_string(),
        role: standing.role().into(),
        term: standing.term,
        leader,
        last_log_index: standing.last_log,
        committed_index: standing.committed,
        applied_index: standing.applied,
        snapshot_index: standing.snapshot,
        snapshot_transfers: snapshot_transfers::entries(state, &standing),
        feature_level: state.feature_level().0,
        upgrade: upgrade::in_progress(state),
        log_time: call.now().to_string(),
        clock_ready: standing.is_clock_ready,
        halted: state.is_halted(),
        issuance_count: issuances.length(),
        issuance_head: issuances.head().to_string(),
        issuance_live: issuances.unexpired(),
        current_leaves: issuances.current(),
        members: members::entries(state, &standing),
        secondary: federation::secondary(call, state),
        bundle: Some(bundle(state)),
        ca: Some(ca(state, troubles.into_iter().find(|(task, _)| !LOGIN_TASKS.contains(task)).map(|(_, text)| text))),
        problems: problems.iter().map(|problem| problem.message.clone()).collect(),
        problem_details: problems
            .into_iter()
            .map(|Problem { code, message }| ProblemEntry { code: code.as_str().into(), message })
            .collect(),
    }
}

fn bundle(state: &State) -> BundleStatus {
    let entry = |member: &std::sync::Arc<Member>| {
        let told = state.acknowledgement(member.node);
        BundleAcknowledgementEntry {
            node_name: member.name.to_string(),
            acknowledged: told.map(|told| told.bundle.0),
            acknowledged_at: told.map(|told| told.told_at.to_string()),
            lagging_count: told.map_or(0, |told| told.lagging.count),
            lagging: told.map(|told| told.lagging.named.iter().map(ToString::to_string).collect()).unwrap_or_default(),
        }
    };
    BundleStatus { revision: state.bundle_revision().0, servers: state.members().map(entry).collect() }
}

fn ca(state: &State, last_error: Option<String>) -> CaSummary {
    let roots = state.roots(Ca::Mesh);
    CaSummary {
        initialized: roots.active().is_some(),
        active_root_id: roots.active().map(|root| root.made.id.to_string()),
        roots: roots.bundle().iter().map(|root| root_entry(root)).collect(),
        issuers: state.issuers().map(|issuer| issuer_entry(state, issuer)).collect(),
        last_error,
    }
}

fn root_entry(root: &Root) -> RootSummary {
    RootSummary {
        id: root.made.id.to_string(),
        phase: root.phase.as_str().into(),
        not_after: root.made.not_after.to_string(),
    }
}

fn issuer_entry(state: &State, issuer: &Issuer) -> IssuerSummary {
    IssuerSummary {
        id: issuer.id.to_string(),
        node_name: raft::name(state, issuer.node),
        root_id: issuer.root.to_string(),
        not_before: issuer.not_before.to_string(),
        not_after: issuer.not_after.to_string(),
        phase: match issuer.phase {
            IssuerPhase::Live => "live".into(),
            IssuerPhase::Retired => "retired".into(),
        },
    }
}
