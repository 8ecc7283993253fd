//! Merges the servers' live traffic into one row for each pair of a client and a service.

mod figures;

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::{
    State,
    access::{
        acl::Token,
        dropped_traffic::TrafficScope,
        intention::{Decider, Source, Target, decide},
        traffic::{FLOWS_MAX, TrafficObservation},
    },
    levels::DROPPED_TRAFFIC,
    roots::party::{PartyConnection, PartyId},
    spiffe::{Name, SpiffeId},
    time::{Timestamp, format_short_duration},
};
use carrack_base::live_traffic::{Cause, Pair, Peer, REPORT_INTERVAL, Role};
use carrack_client::{
    live_traffic::{LiveEdge, LiveTraffic, TrafficPeer},
    warning::{Warning, WarningCode},
};
use carrack_proto::{
    convert::{agent::traffic_from_wire, mesh::decode},
    traffic::{PendingFlowsQuery, Series, SeriesQuery, peer_query::Query},
};

use self::figures::{BothSides, EdgeCounts};
use super::ServiceError;
use crate::{
    agent_feed::live_traffic::{
        HISTORY, WINDOW,
        peers::{Responses, read_from_all},
    },
    context::ServerContext,
};

/// How long a dropped pair counts as missing. A daily job has connected again by then.
const DROPPED_PAIRS_PERIOD: Duration = Duration::from_secs(86_400);

/// The filters of a read.
pub struct TrafficFilter<'a> {
    /// The service at either end.
    pub service: Option<&'a Name>,
    /// The namespace of either end.
    pub namespace: Option<&'a Name>,
}

/// The periods for which a server's reports are missing for every pair.
#[derive(Default)]
struct Gaps {
    reasons: Vec<String>,
    /// The history is incomplete before this time.
    complete_since: Timestamp,
    /// Whether the current window is incomplete.
    affects_window: bool,
}

pub async fn read(
    context: &ServerContext,
    state: &State,
    token: &Token,
    filter: TrafficFilter<'_>,
) -> Result<LiveTraffic, ServiceError> {
    let namespaces = readable_namespaces(state, token)?;
    let own_namespace = state.access().namespace_of(token);
    let _permit = context.agent_feed.live_traffic.try_start_read(own_namespace).ok_or(ServiceError::Busy)?;

    let now = context.now();
    let query =
        SeriesQuery { service: filter.service.map(Name::to_string).unwrap_or_default(), namespaces, now_ms: now.0 };
    let responses = read_from_all(context, state, Query::Series(query)).await;
    let gaps = find_gaps(state, &responses, now);

    let mut by_ends = BTreeMap::<(TrafficPeer, TrafficPeer), EdgeCounts>::new();
    let responses = responses.received.into_iter().filter_map(|(_, response)| response.series);
    for series in responses.flat_map(|response| response.series) {
        let Some(pair) = series.pair.as_ref().and_then(Pair::from_wire) else { continue };
        let own = TrafficPeer { name: pair.service.to_string(), is_service: true, datacenter: None };
        let other = describe_peer(context, &pair.peer);

        let ends = if pair.role == Role::Source { (own, other) } else { (other, own) };
        let counts = by_ends.entry(ends).or_default();
        counts.is_plaintext = pair.peer == Peer::Plaintext;
        counts.add(pair.role, &series, lost_agent_since(state, &series));
    }

    let is_in_namespace = |peer: &TrafficPeer| {
        filter
            .namespace
            .is_none_or(|selected| service_of(peer).is_some_and(|name| name.namespace() == selected.as_str()))
    };
    by_ends.retain(|(source, destination), _| is_in_namespace(source) || is_in_namespace(destination));

    let edges = by_ends.into_iter().map(|((source, destination), counts)| {
        let verdict = verdict(context, state, &source, &destination, &counts.window);
        LiveEdge { source, destination, verdict, ..counts.into_edge(&gaps, now) }
    });
    let edges = edges.collect();
    Ok(LiveTraffic { window_seconds: WINDOW.as_secs(), edges, gaps: gaps.reasons })
}

/// Returns the namespaces whose proxies' reports the token may read, or none for all of them. The other end of a pair
/// would reveal the health of another tenant's application.
fn readable_namespaces(state: &State, token: &Token) -> Result<Vec<String>, ServiceError> {
    let authorizer = state.authorizer(token);
    if authorizer.operator_read() {
        return Ok(Vec::new());
    }

    let others = state.access().namespaces().filter_map(|role| Name::parse_namespace(role.namespace()).ok());
    let mut namespaces = Vec::from_iter(others.chain([Name::default_namespace()]));
    namespaces.retain(|namespace| authorizer.acl_write(namespace));
    if namespaces.is_empty() {
        return Err(ServiceError::PermissionDenied(
            "reading the live traffic needs the permission 'operator:read', or 'acl:write' in a namespace".into(),
        ));
    }
    Ok(namespaces.iter().map(Name::to_string).collect())
}

fn find_gaps(state: &State, responses: &Responses, now: Timestamp) -> Gaps {
    let mut gaps = Gaps::default();

    for (server, error) in &responses.missing {
        gaps.reasons.push(format!("the reports to server {} are missing: {error}", server.name));
        gaps.complete_since = now;

        // The current figures are complete again once its agents have moved to other servers.
        let mut agents = state.roots().parties().all().filter(|party| matches!(party.id, PartyId::Agent(_)));
        gaps.affects_window |= agents.any(|party| party.connection == PartyConnection::Connected(server.node));
    }

    for (server, response) in &responses.received {
        let Some(response) = &response.series else { continue };

        let uptime = Duration::from_millis(response.uptime_ms);
        if uptime < HISTORY {
            let uptime_text = format_short_duration(Duration::from_secs(uptime.as_secs()));
            gaps.reasons.push(format!("server {server} started {uptime_text} ago, so it has no earlier reports"));
            gaps.complete_since = gaps.complete_since.max(now.minus(uptime));
            gaps.affects_window |= uptime < REPORT_INTERVAL;
        }

        for namespace in &response.full_namespaces {
            gaps.reasons.push(format!(
                "server {server} or one of its agents omits pairs of the namespace {namespace}, which has too many"
            ));
        }
    }
    gaps
}

/// Returns the time of a series' last report, if the agent that sent it is disconnected. Its silence is then no sign
/// that the traffic has stopped.
fn lost_agent_since(state: &State, series: &Series) -> Option<Timestamp> {
    let agent = PartyId::Agent(Name::parse("node name", &series.last_agent).ok()?);
    let party = state.roots().parties().find(&agent)?;

    let is_lost = matches!(party.connection, PartyConnection::Disconnected(_)) && !party.is_dismissed;
    is_lost.then_some(Timestamp(series.last_report_ms))
}

fn describe_peer(context: &ServerContext, peer: &Peer) -> TrafficPeer {
    if let Some((service, datacenter)) = peer.service(&context.identity.trust_domain) {
        let datacenter = (datacenter != context.identity.datacenter).then(|| datacenter.to_string());
        return TrafficPeer { name: service.to_string(), is_service: true, datacenter };
    }

    let name = match peer {
        Peer::Id(id) => id.to_string(),
        Peer::Plaintext => "(plaintext)".into(),
        Peer::Unidentified => "(unidentified)".into(),
    };
    TrafficPeer { name, is_service: false, datacenter: None }
}

fn service_of(peer: &TrafficPeer) -> Option<Name> {
    Name::parse_service("service", &peer.name).ok().filter(|_| peer.is_service)
}

fn verdict(
    context: &ServerContext,
    state: &State,
    source: &TrafficPeer,
    destination: &TrafficPeer,
    window: &BothSides,
) -> Option<String> {
    let source = service_of(source)?;
    let destination = service_of(destination)?;
    let source = Source::Service(&source);

    let rows = Vec::from_iter(state.access().intentions().matching(&source, &destination).map(|row| &**row));
    let ports = rows.iter().filter_map(|row| row.destination.port()).map(Some);
    let of_service = rows.iter().copied().filter(|row| row.destination.port().is_none());

    let default = context.settings.default_policy;
    let mut decisions = vec![decide(of_service, &source, &destination, None, default)];
    decisions.extend(ports.map(|port| {
        let target = Target { service: &destination, port };
        decide(rows.iter().copied(), &source, target, None, default)
    }));

    let verdicts = decisions.iter().map(|decision| match decision.decider {
        Decider::L7(..) => "http_rules",
        _ if decision.is_allowed => "allow",
        _ => "deny",
    });
    let verdicts = Vec::from_iter(verdicts);

    // The counts have no port, so if the ports differ, the observed denials choose among them.
    let has_denials = window.failures_of(Cause::Denied) > 0;
    let preference = if has_denials { ["deny", "http_rules", "allow"] } else { ["http_rules", "allow", "deny"] };
    preference.into_iter().find(|verdict| verdicts.contains(verdict)).map(String::from)
}

/// Returns a warning if pairs may be missing in the namespaces that `is_listed` selects.
pub fn incompleteness(state: &State, now: Timestamp, is_listed: impl Fn(&str) -> bool) -> Option<Warning> {
    let has_listed_pairs = |scope: &TrafficScope| matches!(scope, TrafficScope::Pairs(name) if is_listed(name));

    // An evicted pair may have been idle for weeks, so every drop counts while the table stays full.
    let is_full = state.access().flows().count() >= FLOWS_MAX;
    let since = if is_full { Timestamp(0) } else { now.minus(DROPPED_PAIRS_PERIOD) };
    let is_incomplete = (is_full && !state.cluster().supports(DROPPED_TRAFFIC))
        || state.access().dropped_traffic().affects(since, has_listed_pairs);

    let message =
        "clients may be missing, because a limit has dropped pairs; see docs/reference/intentions.md#traffic-counts";
    is_incomplete.then(|| Warning::new(WarningCode::IncompleteTraffic, message.to_owned()))
}

/// Returns the allowed and denied counts that the servers have not yet committed to the Raft log, by destination and
/// source. Without a server's response, the result is only as current as the Raft log.
pub async fn uncommitted_flows(
    context: &ServerContext,
    state: &State,
    token: &Token,
) -> BTreeMap<(Name, SpiffeId), (u64, u64)> {
    let mut counts = BTreeMap::<_, (u64, u64)>::new();

    // Too many reads are no error, because the committed counts are a valid response too.
    let Some(_permit) = context.agent_feed.live_traffic.try_start_read(state.access().namespace_of(token)) else {
        return counts;
    };

    let responses = read_from_all(context, state, Query::PendingFlows(PendingFlowsQuery {})).await;
    for pending in responses.received.into_iter().filter_map(|(_, response)| response.pending_flows) {
        let flows = decode(&pending.traffic).and_then(traffic_from_wire).unwrap_or_default();
        for TrafficObservation { source, destination, allowed, denied, .. } in flows {
            let (all_allowed, all_denied) = counts.entry((destination, source)).or_default();
            *all_allowed = all_allowed.saturating_add(allowed);
            *all_denied = all_denied.saturating_add(denied);
        }
    }
    counts
}
