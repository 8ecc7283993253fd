//! Finds the problems that `carrack status` and the `carrack_problems` metric report.

use std::sync::Arc;

use carrack_authority::{
    State,
    access::acl::AccessorId,
    cluster::member::Member,
    issuance::leaf::NamesInUse,
    plan::{acknowledge::awaits_every_agent, rotate::blocking_waits},
    roots::party::{LocatedParty, PartyId},
    spiffe::Name,
    time::{Timestamp, format_short_duration},
};
use carrack_base::telemetry::{
    expiry::{ExpiryAlarm, WatchedCertificate},
    labels::CertificateKind,
    problems::{Problem, ProblemCode as Code},
};
use carrack_raft::rejoin_instructions;

use super::{
    alerts, capacity, federation, integration_problems, lingering_leaves, meshes, old_peers,
    pod_names::append_pod_names,
    readiness,
    replica::ReplicaSummary,
    reports::{
        server_problems::{Section, ServerProblems},
        settings, stranded_methods,
    },
    supplied_certificates, takeover, waits,
};
use crate::{
    agent_feed::{AgentFeedContext, connections::ClonedAgent, overdue_agents::OverdueAgent},
    cluster::{clock_problems, leaderless, quorum_check::name as server_name},
    context::ServerContext,
    issuance::renewal_loops,
    leader::rotate::ROTATE,
    monitoring::metrics_task::watched_certificates,
    service::{
        compromise::exposure::{self, revoked_issuer_advice},
        login::{jwt_warnings, namespace_references},
        switchover,
    },
};

/// Maximum number of overdue agents that are listed individually. If there are more, they probably share a cause in the
/// network or the servers.
const OVERDUE_AGENTS_LISTED_MAX: usize = 5;

/// Returns the name and the error of each failing background task.
pub fn task_errors(context: &ServerContext, summary: &ReplicaSummary) -> Vec<(&'static str, String)> {
    let mut errors = context.status.task_errors.list();
    // Drop a stale "no leader" error. The task retries only after a pause, and a leader may have been elected since.
    errors.retain(|(task, _)| *task != leaderless::NAME || summary.leader.is_none());

    let https_error = context.https_certificate.as_ref().and_then(|https| https.reload_error());
    errors.extend(https_error.map(|error| ("reload the HTTPS certificate", error)));
    errors
}

/// Returns the problems that this server can see.
pub fn list(context: &ServerContext, state: &State) -> Vec<Problem> {
    let summary = ReplicaSummary::capture(&context.replica);
    let mut problems = readiness::not_ready_reasons(context, state);
    // A removed server's or superseded primary's knowledge of the others is out of date.
    if context.removal_reason().is_some() || state.cluster().superseded_by().is_some() {
        return problems;
    }

    // Readiness needs no token, so only the status names the subscribers.
    for problem in problems.iter_mut().filter(|problem| problem.code == Code::NoIssuer) {
        *problem = waits::with_awaited_subscribers(context, state, context.identity.node, problem.clone());
    }

    let compromised = alerts::compromised_roots(context, state).into_iter().map(|root| root.problem);
    problems.extend(Code::RootCompromised.each(compromised));
    let delays =
        state.roots().tainted_roots().filter_map(|tainted| lingering_leaves::long_lived_under(state, tainted.root));
    problems.extend(Code::RootCompromised.each(delays));
    problems.extend(Code::NamespaceCertificatesUnrevoked.each(lingering_leaves::of_deleted_namespaces(state)));
    problems.extend(
        Code::CertificatesPostdated.each(context.status.reports.postdated_leaves.problem(state, context.now())),
    );
    problems.extend(Code::RenewalLoop.each(renewal_loops::problems(state, context.now())));
    problems.extend(exposure::problems(state));
    problems.extend(crate::service::crl::problems(state, context.now()));
    problems.extend(waits::problems(context, state));
    problems.extend(crate::acme::monitoring::problems(state, context.now()));
    problems.extend(meshes::problems(context, state));
    problems.extend(stalled_rotation(context, state));

    let mut server_problems = ServerProblems::new(context, state);
    problems.extend(takeover::problems(context, state));
    problems.extend(Code::SwitchoverUnfinished.each(switchover::problems::in_federation(context, state)));
    problems.extend(server_problems.list(Section::Recovery));
    problems.extend(super::lost_changes::problems(context, state));
    problems.extend(Code::MembersUnlisted.each(unlisted_members(&context.status.reports.unlisted_members())));

    problems.extend(server_problems.list(Section::Server));

    problems.extend(Code::SettingsMismatch.each(settings::mismatches(context, state)));
    problems.extend(Code::AnonymousPrivileged.each(privileged_anonymous_token(state)));
    problems.extend(Code::NamespaceReferenced.each(namespace_references::problems(state)));
    problems.extend(Code::AuthMethodStranded.each(stranded_methods::problem(context, state)));
    problems.extend(Code::AudienceUnchecked.each(jwt_warnings::problems(state)));
    problems.extend(Code::SelectorInvalid.each(context.login.selectors.problems(state)));

    problems.extend(Code::ServerRefused.each(refused_servers(context, state)));
    problems.extend(Code::StateDiverged.each(context.replica.unresolved_divergence()));
    problems.extend(Code::StorageNotDurable.each(context.replica.durability_warning().map(str::to_owned)));
    problems.extend(capacity::problems(state));
    problems.extend(Code::DiskLow.each(low_disk_servers(context, state)));

    let replica_status = context.replica.status();
    if clock_problems::not_yet_valid_problem(state, context.now(), &replica_status).is_none() {
        problems.extend(Code::ClusterTimeAhead.each(clock_problems::skew_warning(state, &replica_status)));
    }
    for (node, ahead) in context.cluster.peer_health.wrong_clocks().iter() {
        problems.push(Code::ClockWrong.with(clock_problems::server_clock_problem(&server_name(state, *node), *ahead)));
    }
    problems.extend(Code::LinkSlow.each(context.cluster.peer_health.latency.problem(state)));
    problems.extend(Code::ServerUnreachable.each(unreachable_servers(context, state, summary.leader.is_some())));
    problems.extend(old_peers::problems(context, state));
    problems.extend(federation::problems(context, state));
    problems.extend(Code::RemovalPending.each(pending_removals(&summary, state)));

    let roots = state.roots().mesh().bundle();
    problems
        .extend(Code::RevokedIssuerTrusted.each(roots.iter().filter_map(|root| revoked_issuer_advice(state, root))));
    if let Err(error) = NamesInUse::from_services(state).check_roots(state) {
        problems.push(Code::DnsNameNotPermitted.with(error.to_string()));
    }
    problems.extend(Code::CertificateExpiring.each(overdue_certificates(state, context.now())));
    let stored = supplied_certificates::problems(&supplied_certificates::stored(context, state), context.now());
    problems.extend(Code::SuppliedCertificateExpiring.each(stored));
    problems.extend(server_problems.list(Section::Clients));

    if awaits_every_agent(state) {
        problems.extend(Code::AgentsLagging.each(takeover::missing_agents_problem(state, context.now())));
    } else {
        problems.extend(state.cluster().members().filter_map(|member| lagging_agents_problem(context, state, member)));
    }
    problems.extend(Code::AgentCloned.each(cloned_agent_problems(&context.agent_feed, state)));
    problems.extend(overdue_agent_problems(context, state));
    problems.extend(integration_problems::list(context, state));

    // In the primary, `stalled_rotation` has already reported the rotation task's error.
    let errors = task_errors(context, &summary)
        .into_iter()
        .filter(|(task, _)| *task != ROTATE || state.cluster().primary().is_some());
    problems.extend(Code::TaskFailing.each(errors.map(|(task, text)| format!("{task}: {text}"))));
    problems.extend(problems_of_secondaries(context, state));

    problems.iter_mut().for_each(|problem| append_pod_names(state, &mut problem.message));
    problems
}

/// Returns the problem of a stalled rotation. If it waits only for agents and programs, they explain it.
fn stalled_rotation(context: &ServerContext, state: &State) -> Option<Problem> {
    let problem = Code::RotationStalled.with(alerts::stalled_rotation(context, state)?);
    let waits = blocking_waits(state, context.now(), &context.wait_presence());

    let is_for_hosts =
        |owners: &[LocatedParty]| !owners.is_empty() && owners.iter().all(|owner| owner.id.is_workload_host());
    if !waits.iter().all(|wait| is_for_hosts(&wait.parties.owners)) {
        return Some(problem);
    }
    Some(problem.about(waits.into_iter().flat_map(|wait| wait.parties.owners)))
}

/// A revocation in the primary disables a secondary's join secret, and does not reach a server whose disk hangs.
/// Stranded auth methods are resolved in the primary.
fn problems_of_secondaries(context: &ServerContext, state: &State) -> Vec<Problem> {
    let mut problems = Vec::new();

    for other in state.federation().datacenters() {
        let Some(report) = context.status.reports.current(other, context.now()) else { continue };
        let locate = |problem| format!("in datacenter {}, {problem}", other.name);

        problems.extend(Code::TaskFailing.each(report.join_secret_problem.map(locate)));
        problems.extend(Code::DiskStalled.each(report.stalled_disk_problem.map(locate)));
        problems.extend(Code::AuthMethodStranded.each(report.stranded_methods_problem.map(locate)));
    }
    problems
}

fn unlisted_members(members: &[Name]) -> Option<String> {
    (!members.is_empty()).then(|| {
        format!(
            "server_address omits the members {}. If the listed servers lose their disks, they can form a second CA \
             beside those members; list every server in server_address on all servers, and restart them one at a time",
            Vec::from_iter(members.iter().map(Name::as_str)).join(", ")
        )
    })
}

/// Returns a problem if the anonymous token's permissions let any client take over the CA or a namespace.
fn privileged_anonymous_token(state: &State) -> Option<String> {
    let accessor = AccessorId::ANONYMOUS;
    let authorizer = state.authorizer(state.access().acl().token(accessor, Timestamp::EPOCH)?);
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
fn unreachable_servers(context: &ServerContext, state: &State, has_leader: bool) -> Vec<String> {
    let unreachable = context.cluster.peer_health.unreachable_servers(context.now()).into_iter();
    let describe = |(node, since)| {
        let name = &state.cluster().member(node)?.name;
        if let Some(not_after) = context.outdated_certificate_expiry(node) {
            return Some(format!(
                "server {name} presents a certificate that expired at {not_after}, although a newer one has been \
                 issued to it. The server runs from an old copy of its data directory, so the other servers \
                 reject it; {}",
                rejoin_instructions(node)
            ));
        }

        let advice = if has_leader {
            format!(
                "; if the unreachable server is permanently lost, run `carrack members remove {name}` and join a \
                         replacement server"
            )
        } else {
            String::new()
        };
        Some(format!(
            "server {name} has not responded to this server since {since}; start it, or check the network between \
             the two servers{advice}"
        ))
    };
    unreachable.filter_map(describe).collect()
}

/// Returns one problem for each cloned agent, that is, each agent key that two processes use.
fn cloned_agent_problems(agent_feed: &AgentFeedContext, state: &State) -> Vec<String> {
    let cloned = agent_feed.agents.cloned_agents().into_iter();
    let describe = |cloned: ClonedAgent| {
        let node = &state.cluster().agent_by_key(&cloned.public_key)?.node;
        let (one, other) = cloned.addresses;
        Some(format!(
            "two processes run with the key of the agent `{node}`, at {one} and {other}, so one of them has a copy \
             of the other's data directory. On the host with the copy, stop the agent, empty its data directory, and \
             join it under a unique name (`carrack token agent --node NAME`)"
        ))
    };
    cloned.filter_map(describe).collect()
}

/// Returns the agents that have stopped renewing their own certificates, except those of destroyed hosts.
pub(super) fn overdue_agents(context: &ServerContext, state: &State) -> Vec<OverdueAgent> {
    let mut overdue = context.agent_feed.overdue_agents.past_grace(context.now());

    overdue.retain(|agent| {
        state.cluster().agent(&agent.node).is_some()
            && !state.roots().parties().is_gone(&PartyId::Agent(agent.node.clone()))
    });
    overdue
}

/// Names only the first few agents.
fn overdue_agent_problems(context: &ServerContext, state: &State) -> Vec<Problem> {
    let datacenter = &context.identity.datacenter;
    let overdue = overdue_agents(context, state);

    let describe = |OverdueAgent { node, until }: &OverdueAgent| {
        let condition = match until {
            Some(until) => format!("has not renewed its own certificate, which expires at {until}"),
            None => "no longer has a valid certificate".into(),
        };
        let message = format!(
            "the agent `{node}` {condition}, so the certificates of its host's workloads are not being renewed either. \
             Start the agent, and read its log. If its host is destroyed, run `carrack ca dismiss --party agent/{node} \
             --gone --dc {datacenter}`"
        );
        Code::AgentOverdue.with(message).about([PartyId::Agent(node.clone()).in_datacenter(datacenter)])
    };

    let more = overdue.len().saturating_sub(OVERDUE_AGENTS_LISTED_MAX);
    let more = (more > 0).then(|| format!("{more} more agents have not renewed their own certificates"));
    overdue.iter().take(OVERDUE_AGENTS_LISTED_MAX).map(describe).chain(Code::AgentOverdue.each(more)).collect()
}

/// Returns, on a server that is not the leader, one problem for each server whose removal is pending. The leader
/// reports the reason itself.
fn pending_removals(summary: &ReplicaSummary, state: &State) -> Vec<String> {
    let leader = summary.leader.filter(|leader| *leader != summary.node);
    let leader = leader
        .map_or_else(|| "the leader".into(), |leader| format!("the leader, server {},", server_name(state, leader)));

    let leaving = state.cluster().members().filter(|member| member.is_leaving && !summary.is_leader());
    let describe = |member: &Arc<Member>| {
        format!(
            "the removal of server {} is still pending, so keep that server running; {leader} can report what \
             blocks the removal",
            member.name
        )
    };
    leaving.map(describe).collect()
}

/// Returns one problem for each server that this server refuses as a Raft peer.
fn refused_servers(context: &ServerContext, state: &State) -> Vec<String> {
    let refused = context.replica.excluded_peers().into_iter();
    refused.filter_map(|(node, reason)| Some(format!("{}: {reason}", state.cluster().member(node)?.name))).collect()
}

/// Returns one problem for each server that is low on disk space while the cluster can still accept writes. If so many
/// servers are low that writes are rejected, that is reported elsewhere.
fn low_disk_servers(context: &ServerContext, state: &State) -> Vec<String> {
    let replica = &context.replica;
    if replica.disk_shortage_error().is_some() {
        return Vec::new();
    }

    let shortages = replica
        .disk_shortages()
        .into_iter()
        .filter_map(|(node, shortage)| Some((state.cluster().member(node)?, shortage)));
    let unreachable = context.cluster.peer_health.unreachable_servers(context.now());

    let describe = |(member, shortage): (&Arc<Member>, String)| {
        if let Some((_, since)) = unreachable.iter().find(|(node, _)| *node == member.node) {
            return format!(
                "{} has been unreachable since {since}, and last reported low disk space: {shortage}; make sure that \
                 the server has free space before it starts again",
                member.name
            );
        }
        format!(
            "{}: {shortage}; free space on that server's disk, or enlarge its file system, before the disk fills up \
             and the server exits",
            member.name
        )
    };
    shortages.map(describe).collect()
}

/// Returns one problem for each CA or server certificate that is expired or close to expiry because it was not renewed.
fn overdue_certificates(state: &State, now: Timestamp) -> Vec<String> {
    let overdue = watched_certificates(state).into_iter().filter_map(|certificate| {
        let urgency = match ExpiryAlarm::for_certificate(&certificate, now)? {
            ExpiryAlarm::Due => return None,
            ExpiryAlarm::Late => "more than 80 % of its lifetime has passed",
            ExpiryAlarm::Critical => "more than 95 % of its lifetime has passed",
            ExpiryAlarm::Expired => "the certificate has expired",
        };

        let WatchedCertificate { kind, id, server, not_after, .. } = certificate;
        let of_server = server.map(|server| format!(" of server {server}")).unwrap_or_default();
        let advice = match kind {
            CertificateKind::Issuer if state.cluster().primary().is_some() => {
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
            // `watched_certificates` returns no other kind.
            _ => return None,
        };
        Some(format!("the certificate {id} ({kind}){of_server} is valid until {not_after}: {urgency}; {advice}"))
    });
    overdue.collect()
}

/// Returns a problem if any of a server's agents still use an outdated trust bundle.
fn lagging_agents_problem(context: &ServerContext, state: &State, member: &Member) -> Option<Problem> {
    let report = state.roots().acknowledgement(member.node)?;
    let lagging = state.lagging_agents(member.node);
    if lagging.count == 0 {
        return None;
    }

    let named: Vec<_> = lagging.named.iter().map(ToString::to_string).collect();
    let more = lagging.count.saturating_sub(named.len() as u64);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };

    let datacenter = &context.identity.datacenter;
    let message = format!(
        "some agents of server {} have not applied trust bundle revision {} (reported {} ago): {}{more}. Start a host \
         that is down, or check its log and run `carrack agent cache` there. If a host is destroyed, run `carrack ca \
         dismiss --party agent/NAME --gone --dc {datacenter}`",
        member.name,
        state.revisions().bundle_revision(),
        format_short_duration(context.now().since(report.reported_at)),
        named.join(", "),
    );

    let agents = lagging.named.into_iter().map(|name| PartyId::Agent(name).in_datacenter(datacenter));
    Some(Code::AgentsLagging.with(message).about(agents))
}
