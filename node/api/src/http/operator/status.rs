//! `GET /v1/carrack/status`: the server's status overview and list of problems. It uses only local state and needs no
//! quorum.

use std::sync::Arc;

use axum::response::Response;
use carrack_authority::{
    State,
    acl::AccessorId,
    issuer::{Issuer, IssuerPhase},
    leaf::NamesInUse,
    member::Member,
    root::{Ca, Root},
    time::{Timestamp, format_short_duration},
};
use carrack_base::telemetry::{
    expiry::{ExpiryAlarm, WatchedCertificate},
    labels::CertificateKind,
};
use carrack_daemon::{
    leader::{publish_server_ca, reviewer_tokens, rotate::ROTATE, service_accounts},
    server::{
        agent_feed::{connections::ClonedAgent, overdue_agents::OverdueAgent},
        cluster::{clock_problems, leaderless},
        monitoring::{alerts, metrics_task::watched_certificates, reports, reports::settings},
    },
};
use carrack_raft::rejoin_instructions;

use super::{
    federation, health, integration_problems, members, raft, replica_status::ReplicaSummary, snapshot_transfers,
    takeover, upgrade,
};
use crate::http::{
    bodies::status::{
        BundleAcknowledgementEntry, BundleStatus, CaSummary, IssuerSummary, LeaderEntry, RootSummary, StatusResponse,
    },
    ca::revoked_issuers::revoked_issuer_advice,
    error::HttpError,
    login::namespace_references,
    request::context::RequestContext,
};

/// Maximum number of overdue agents that are listed individually. If there are more, they probably share a cause in the
/// network or the servers.
const OVERDUE_AGENTS_LISTED_MAX: usize = 5;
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
    let mut troubles = call.api_state.context.troubles.list();
    // Drop a stale "no leader" error. The task retries only after a pause, and a leader may have been elected since.
    troubles.retain(|(task, _)| *task != leaderless::NAME || standing.leader.is_none());
    let problems = problems(call, state, &standing, &troubles);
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
        problems,
    }
}

fn problems(
    call: &RequestContext,
    state: &State,
    standing: &ReplicaSummary,
    troubles: &[(&'static str, String)],
) -> Vec<String> {
    let context = &call.api_state.context;
    let mut problems: Vec<String> = health::not_ready_reasons(context, state);
    // A removed server's or superseded primary's knowledge of the others is out of date.
    if context.removal_reason().is_some() || state.superseded_by().is_some() {
        return problems;
    }
    problems.extend(alerts::compromised_roots(context, state).into_iter().map(|root| root.problem));
    problems.extend(alerts::stalled_rotation(context, state));
    problems.extend(takeover::problems(state));
    problems.extend(reports::backup_problems(context, state));
    problems.extend(settings::mismatches(context, state));
    problems.extend(privileged_anonymous_token(state));
    problems.extend(namespace_references::problems(state));
    problems.extend(crate::http::login::jwt_warnings::problems(state));
    problems.extend(call.api_state.selectors.problems(state));
    problems.extend(refused_servers(call, state));
    problems.extend(context.replica.unresolved_divergence());
    problems.extend(context.replica.durability_warning().map(str::to_owned));
    problems.extend(low_disk_servers(call, state));
    let replica_status = context.replica.status();
    if clock_problems::not_yet_valid_problem(state, call.now(), &replica_status).is_none() {
        problems.extend(clock_problems::skew_warning(state, &replica_status));
    }
    let name = |node| raft::name(state, node);
    problems.extend(
        context
            .silence
            .wrong_clocks()
            .iter()
            .map(|(node, ahead)| clock_problems::server_clock_problem(&name(*node), *ahead)),
    );
    problems.extend(context.silence.latency.problem(state));
    problems.extend(unreachable_servers(call, state, standing.leader.is_some()));
    problems.extend(federation::problems(call, state));
    problems.extend(pending_removals(standing, state));
    problems.extend(state.roots(Ca::Mesh).bundle().iter().filter_map(|root| revoked_issuer_advice(state, root)));
    problems.extend(NamesInUse::from_services(state).check_roots(state).err());
    problems.extend(overdue_certificates(state, call.now()));
    problems.extend(state.members().filter_map(|member| lagging_agents_problem(state, member, call.now())));
    problems.extend(cloned_agent_problems(call, state));
    problems.extend(overdue_agents(call));
    problems.extend(integration_problems::list(call, state));
    // In the primary, `stalled_rotation` has already reported the rotation task's error.
    let troubles = troubles.iter().filter(|(task, _)| *task != ROTATE || state.primary().is_some());
    problems.extend(troubles.map(|(task, text)| format!("{task}: {text}")));
    problems
}

/// Returns a problem if the anonymous token's permissions let any client take over the CA or a namespace.
fn privileged_anonymous_token(state: &State) -> Option<String> {
    let accessor = AccessorId::ANONYMOUS;
    let authorizer = state.authorizer(state.acl().token(accessor, Timestamp::EPOCH)?);
    let permissions =
        [("acl:write", authorizer.acl_write_somewhere()), ("operator:write", authorizer.operator_write())];
    let granted: Vec<&str> =
        permissions.into_iter().filter_map(|(name, is_granted)| is_granted.then_some(name)).collect();
    (!granted.is_empty()).then(|| {
        format!(
            "the anonymous token has {}, so requests without a token have that permission; inspect it with `carrack \
             acl token read {accessor}` and remove its policies and roles. If no operator granted this, treat the CA \
             as compromised (see docs/reference/advisories.md)",
            granted.join(" and ")
        )
    })
}

/// Returns one problem for each server that does not respond to this server. Removal is suggested only if there is a
/// leader. Without one, no server can be removed, and the cluster may need the unreachable server's data.
fn unreachable_servers(call: &RequestContext, state: &State, has_leader: bool) -> Vec<String> {
    let silent = call.api_state.context.silence.unreachable_servers(call.now()).into_iter();
    let tell = |(node, since)| {
        let name = &state.member(node)?.name;
        if let Some(not_after) = call.api_state.context.outdated_certificate_expiry(node) {
            return Some(format!(
                "server {name} presents a certificate that expired at {not_after}, although a newer one has been \
                 issued to it. The server runs from an old copy of its data directory, so the other servers \
                 reject it; {}",
                rejoin_instructions(node)
            ));
        }
        let next = match has_leader {
            true => format!(
                "; if the unreachable server is permanently lost, run `carrack members remove {name}` and join a \
                 replacement server"
            ),
            false => String::new(),
        };
        Some(format!(
            "server {name} has not responded to this server since {since}; start it, or check the network between \
             the two servers{next}"
        ))
    };
    silent.filter_map(tell).collect()
}

/// Returns one problem for each cloned agent, that is, each agent key that two processes use.
fn cloned_agent_problems(call: &RequestContext, state: &State) -> Vec<String> {
    let twins = call.api_state.context.agents.cloned_agents().into_iter();
    let tell = |twins: ClonedAgent| {
        let node = &state.agent_by_key(&twins.public_key)?.node;
        let (one, other) = twins.addresses;
        Some(format!(
            "two processes run with the key of the agent `{node}`, at {one} and {other}, so one of them has a copy \
             of the other's data directory. On the host with the copy, stop the agent, empty its data directory, and \
             join it under a unique name (`carrack token agent --node NAME`)"
        ))
    };
    twins.filter_map(tell).collect()
}

/// Returns problems for the agents that have stopped renewing their own certificates. Only the first few are named.
fn overdue_agents(call: &RequestContext) -> Vec<String> {
    let overdue = call.api_state.context.overdue_agents.past_grace(call.now());
    let tell = |agent: &OverdueAgent| {
        let OverdueAgent { node, until } = agent;
        let own = match until {
            Some(until) => format!("has not renewed its own certificate, which expires at {until}"),
            None => "no longer has a valid certificate".into(),
        };
        format!(
            "the agent `{node}` {own}, so the certificates of its host's workloads are not being renewed either. \
             Check that the agent is running, and read its log; if the host no longer exists, run `carrack agent \
             remove {node}`"
        )
    };
    let more = overdue.len().saturating_sub(OVERDUE_AGENTS_LISTED_MAX);
    let more = (more > 0).then(|| format!("{more} more agents have not renewed their own certificates"));
    overdue.iter().take(OVERDUE_AGENTS_LISTED_MAX).map(tell).chain(more).collect()
}

/// Returns, on a server that is not the leader, one problem for each server whose removal is pending. The leader
/// reports the reason itself.
fn pending_removals(standing: &ReplicaSummary, state: &State) -> Vec<String> {
    let leader = standing.leader.filter(|leader| *leader != standing.node);
    let leader = leader
        .map_or_else(|| "the leader".into(), |leader| format!("the leader, server {},", raft::name(state, leader)));
    let leaving = state.members().filter(|member| member.is_leaving && !standing.is_leader());
    let tell = |member: &Arc<Member>| {
        format!(
            "the removal of server {} is still pending, so keep that server running; {leader} can report what \
             blocks the removal",
            member.name
        )
    };
    leaving.map(tell).collect()
}

/// Returns one problem for each server that this server refuses as a Raft peer.
fn refused_servers(call: &RequestContext, state: &State) -> Vec<String> {
    let refused = call.api_state.context.replica.excluded_peers().into_iter();
    refused.filter_map(|(node, why)| Some(format!("{}: {why}", state.member(node)?.name))).collect()
}

/// Returns one problem for each server that is low on disk space while the cluster can still accept writes. If so many
/// servers are low that writes are rejected, that is reported elsewhere.
fn low_disk_servers(call: &RequestContext, state: &State) -> Vec<String> {
    let replica = &call.api_state.context.replica;
    if replica.disk_shortage_error().is_some() {
        return Vec::new();
    }
    let lacking = replica.disk_shortages().into_iter().filter_map(|(node, lack)| Some((state.member(node)?, lack)));
    let silent = call.api_state.context.silence.unreachable_servers(call.now());
    let tell = |(member, lack): (&Arc<Member>, String)| {
        if let Some((_, since)) = silent.iter().find(|(node, _)| *node == member.node) {
            return format!(
                "{} has been unreachable since {since}, and last reported low disk space: {lack}; make sure that \
                 the server has free space before it starts again",
                member.name
            );
        }
        format!(
            "{}: {lack}; free space on that server's disk, or enlarge its file system, before the disk fills up \
             and the server exits",
            member.name
        )
    };
    lacking.map(tell).collect()
}

/// Returns one problem for each CA or server certificate that is expired or close to expiry because it was not renewed.
fn overdue_certificates(state: &State, now: Timestamp) -> Vec<String> {
    let overdue = watched_certificates(state).into_iter().filter_map(|certificate| {
        let over = match ExpiryAlarm::for_certificate(&certificate, now)? {
            ExpiryAlarm::Due => return None,
            ExpiryAlarm::Late => "more than 80 % of its lifetime has passed",
            ExpiryAlarm::Critical => "more than 95 % of its lifetime has passed",
            ExpiryAlarm::Expired => "the certificate has expired",
        };
        let WatchedCertificate { kind, id, server, not_after, .. } = certificate;
        let of_server = server.map(|server| format!(" of server {server}")).unwrap_or_default();
        let next = match kind {
            CertificateKind::Issuer if state.primary().is_some() => {
                "the primary should have renewed this issuer certificate at half its lifetime; run `carrack \
                 federation show` to see why it did not"
            }
            CertificateKind::Issuer => {
                "the leader should have renewed this issuer certificate at half its lifetime; check the leader's \
                 log for the cause"
            }
            CertificateKind::Server => {
                "the server should have renewed its certificate at half the certificate's lifetime; check that \
                 server's log for the cause"
            }
            CertificateKind::Root => "replace the root by running `carrack ca rotate` in the primary datacenter",
            CertificateKind::ServerRoot => {
                "check the servers' clocks, then replace the server CA's root with `carrack ca rotate --server-ca`"
            }
        };
        Some(format!("the certificate {id} ({kind}){of_server} is valid until {not_after}: {over}; {next}"))
    });
    overdue.collect()
}

fn bundle(state: &State) -> BundleStatus {
    let entry = |member: &std::sync::Arc<Member>| {
        let told = state.acknowledgement(member.node);
        BundleAcknowledgementEntry {
            node_name: member.name.to_string(),
            acknowledged: told.map(|told| told.bundle.0),
            told_at: told.map(|told| told.told_at.to_string()),
            lagging_count: told.map_or(0, |told| told.lagging.count),
            lagging: told.map(|told| told.lagging.named.iter().map(ToString::to_string).collect()).unwrap_or_default(),
        }
    };
    BundleStatus { revision: state.bundle_revision().0, servers: state.members().map(entry).collect() }
}

/// Returns a problem if any of a server's agents still use an outdated trust bundle.
fn lagging_agents_problem(state: &State, member: &Member, now: Timestamp) -> Option<String> {
    let told = state.acknowledgement(member.node).filter(|told| told.lagging.count > 0)?;
    let named: Vec<_> = told.lagging.named.iter().map(ToString::to_string).collect();
    let more = told.lagging.count.saturating_sub(named.len() as u64);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    Some(format!(
        "some agents connected to server {} have not applied trust bundle revision {} (reported {} ago): \
         {}{more}; check their logs, and run `carrack agent cache` on their hosts",
        member.name,
        state.bundle_revision(),
        format_short_duration(now.since(told.told_at)),
        named.join(", "),
    ))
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
        not_after: issuer.not_after.to_string(),
        phase: match issuer.phase {
            IssuerPhase::Live => "live".into(),
            IssuerPhase::Retired => "retired".into(),
        },
    }
}
