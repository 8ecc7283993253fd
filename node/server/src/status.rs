//! A server's status overview, its readiness and its list of problems. They use only local state and the [`reports`] of
//! other servers, and need no quorum.
//!
//! [`problems::list`] calls every detector. A detector that belongs to one feature stays in that feature's module.

pub mod alerts;
pub mod capacity;
pub(crate) mod causes;
pub mod federation;
mod gateways;
mod integration_problems;
pub(crate) mod lagging_parties;
pub mod lingering_leaves;
pub mod lost_changes;
pub mod meshes;
pub mod old_peers;
pub(crate) mod pod_names;
mod postdated_leaves;
pub mod problems;
pub mod readiness;
pub mod replica;
pub mod reports;
mod snapshot_transfers;
pub mod supplied_certificates;
mod takeover;
pub(crate) mod waits;

use carrack_authority::{
    State,
    cluster::member::Member,
    issuance::issuer::{Issuer, IssuerPhase},
    plan::upgrade::upgrade,
    roots::root::Root,
};
use carrack_client::status::{
    BundleAcknowledgementEntry, BundleStatus, CaSummary, IssuerSummary, LeaderEntry, MemberEntry, OlderServer,
    RootSummary, StatusResponse, UpgradeStatus,
};

use self::{gateways::GatewayWatcher, replica::ReplicaSummary, reports::Reports};
use crate::{
    cluster::quorum_check::name as server_name,
    context::ServerContext,
    leader::{publish_server_ca, reviewer_tokens, service_accounts},
    monitoring::denial_history::DenialHistory,
    reconciler::TaskErrors,
};

/// The background tasks for logins. Their errors are not reported as CA errors.
const LOGIN_TASKS: [&str; 4] =
    [service_accounts::NAME, publish_server_ca::NAME, publish_server_ca::webhook::NAME, reviewer_tokens::NAME];

/// The observations behind the status that are not part of the replicated state.
#[derive(Default)]
pub struct StatusContext {
    /// The reports that other servers and datacenters have sent to this server.
    pub reports: Reports,
    /// The current error of each failing background task.
    pub task_errors: TaskErrors,
    /// The connections that this server's agents have denied recently.
    pub denied_connections: DenialHistory,
    /// The API requests that this server has denied recently.
    pub denied_requests: DenialHistory,
    pub gateway_watcher: GatewayWatcher,
}

pub fn read(context: &ServerContext, state: &State) -> StatusResponse {
    let own = &context.identity;
    let summary = ReplicaSummary::capture(&context.replica);
    let leader = summary.leader.map(|node| LeaderEntry { node_id: node.0, node_name: server_name(state, node) });
    let issuances = state.issuance().log();
    let errors = problems::task_errors(context, &summary);
    let problems = problems::list(context, state);

    StatusResponse {
        datacenter: own.datacenter.to_string(),
        trust_domain: own.trust_domain.to_string(),
        cluster_id: own.cluster.to_string(),
        node_id: own.node.0,
        node_name: own.name.to_string(),
        role: summary.role().into(),
        term: summary.term,
        leader,
        last_log_index: summary.last_log,
        committed_index: summary.committed,
        applied_index: summary.applied,
        snapshot_index: summary.snapshot,
        snapshot_transfers: snapshot_transfers::entries(state, &summary),
        feature_level: state.cluster().feature_level().0,
        upgrade: upgrade(state).is_in_progress().then(|| upgrade_status(context, state)),
        log_time: context.now().to_string(),
        clock_ready: summary.is_clock_ready,
        halted: state.cluster().is_halted(),
        issuance_count: issuances.length(),
        issuance_head: issuances.head().to_string(),
        issuance_live: issuances.unexpired(),
        current_leaves: issuances.current(),
        members: members(context, state, &summary),
        secondary: federation::secondary(context, state),
        bundle: Some(bundle(state)),
        ca: Some(ca(state, errors.into_iter().find(|(task, _)| !LOGIN_TASKS.contains(task)).map(|(_, text)| text))),
        problems: problems.iter().map(|problem| problem.message.clone()).collect(),
        problem_details: problems.iter().cloned().map(causes::entry).collect(),
        causes: causes::group(context, state, problems),
    }
}

fn bundle(state: &State) -> BundleStatus {
    let entry = |member: &std::sync::Arc<Member>| {
        let report = state.roots().acknowledgement(member.node);
        let lagging = state.lagging_agents(member.node);

        BundleAcknowledgementEntry {
            node_name: member.name.to_string(),
            acknowledged: report.map(|report| report.bundle.0),
            acknowledged_at: report.map(|report| report.reported_at.to_string()),
            lagging_count: lagging.count,
            lagging: lagging.named.iter().map(ToString::to_string).collect(),
        }
    };

    BundleStatus {
        revision: state.revisions().bundle_revision().0,
        servers: state.cluster().members().map(entry).collect(),
    }
}

fn ca(state: &State, last_error: Option<String>) -> CaSummary {
    let roots = state.roots().mesh();
    CaSummary {
        initialized: roots.active().is_some(),
        active_root_id: roots.active().map(|root| root.material.id.to_string()),
        roots: roots.bundle().iter().map(|root| root_entry(root)).collect(),
        issuers: state.issuance().issuers().map(|issuer| issuer_entry(state, issuer)).collect(),
        last_error,
    }
}

fn root_entry(root: &Root) -> RootSummary {
    RootSummary {
        id: root.material.id.to_string(),
        phase: root.phase.as_str().into(),
        not_after: root.material.not_after.to_string(),
    }
}

fn issuer_entry(state: &State, issuer: &Issuer) -> IssuerSummary {
    IssuerSummary {
        id: issuer.id.to_string(),
        node_name: server_name(state, issuer.node),
        root_id: issuer.root.to_string(),
        not_before: issuer.not_before.to_string(),
        not_after: issuer.not_after.to_string(),
        phase: match issuer.phase {
            IssuerPhase::Live => "live".into(),
            IssuerPhase::Retired => "retired".into(),
        },
        condition: issuer_condition(state, issuer).map(Into::into),
    }
}

fn issuer_condition(state: &State, issuer: &Issuer) -> Option<&'static str> {
    let revocation = state.revocation();

    if revocation.revoked_issuers().find(&issuer.id).is_some() {
        Some("revoked")
    } else if revocation.is_issuer_withdrawn(&issuer.id) {
        Some("withdrawn")
    } else if revocation.is_issuer_drained(&issuer.id) {
        Some("drained")
    } else {
        None
    }
}

pub fn upgrade_status(context: &ServerContext, state: &State) -> UpgradeStatus {
    let upgrade = upgrade(state);
    let old_peers = Vec::from_iter(old_peers::problems(context, state).into_iter().map(|problem| problem.message));

    let older = upgrade.older.iter();
    let older = older.map(|(name, level)| OlderServer { node_name: name.to_string(), feature_level: level.0 });
    UpgradeStatus {
        feature_level: upgrade.level.0,
        newest_feature_level: upgrade.newest.0,
        can_finish: upgrade.can_finish() && old_peers.is_empty(),
        older_servers: older.collect(),
        old_peers,
    }
}

/// Returns the servers, ordered by node ID.
pub fn members(context: &ServerContext, state: &State, summary: &ReplicaSummary) -> Vec<MemberEntry> {
    state.cluster().members().map(|member| member_entry(context, state, member, summary)).collect()
}

fn member_entry(context: &ServerContext, state: &State, member: &Member, summary: &ReplicaSummary) -> MemberEntry {
    MemberEntry {
        node_id: member.node.0,
        node_name: member.name.to_string(),
        raft_address: member.addresses.raft.clone(),
        grpc_address: member.addresses.grpc.clone(),
        role: summary.role_of(member.node).into(),
        voter: summary.voters.contains(&member.node),
        leaving: member.is_leaving,
        feature_level: member.supports.0,
        certificate_expiry: member.certificate.as_ref().map(|certificate| certificate.not_after.to_string()),
        reachable: summary.is_reachable(member.node),
        replication_lag: summary.lag_of(member.node),
        admitted_by: state.cluster().admitted_by(member.node).map(|creator| creator.to_string()),
        key_encryption: reports::key_encryption(context, member.node),
    }
}
