//! Reports the other datacenters, the status of replication from the primary, and the problems with either.

mod lost_activation;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::{
    State,
    federation::{Datacenter, Table},
    issuance::issuer::{Issuer, IssuerPhase},
    roots::party::{LocatedParty, PartyId},
    spiffe::Name,
    time::Timestamp,
};
use carrack_base::{
    config::{UNLIMITED, duration},
    telemetry::problems::{Problem, ProblemCode as Code},
};
use carrack_client::federation::{
    DatacenterEntry, HiddenTokenEntry, SecondaryEntry, StreamEntry, StreamErrorKind, UnsignedIssuer,
};
use carrack_federation::{
    ports::WanError,
    secondary::{SecondaryStatus, StreamError},
};

use crate::{
    cluster::quorum_check::name as server_name, context::ServerContext, service::ca_status::remote_leader_name,
};

/// Maximum number of listed global tokens that are shadowed by a local token. A few examples are enough for an operator
/// to find the cause.
const HIDDEN_TOKENS_LISTED_MAX: usize = 20;

/// How long another datacenter may be out of contact before `status` reports a problem. Contact is recorded in the Raft
/// log only every 30 s, and followers have no other source.
const NO_CONTACT_MAX: Duration = Duration::from_secs(90);

/// Returns when this datacenter last received a message from the datacenter `other`.
pub fn last_contact(context: &ServerContext, state: &State, other: &Datacenter) -> Option<Timestamp> {
    let recorded = if other.is_primary {
        Table::ALL
            .iter()
            .map(|table| state.federation().replication_progress(*table).last_contact)
            .max()
            .filter(|time| *time != Timestamp::EPOCH)
    } else {
        last_report_at(state, other).filter(|_| state.cluster().primary().is_none())
    };

    let report = context.status.reports.latest(other, context.now());
    recorded.max(report.map(|report| Timestamp(report.received_at_ms)))
}

pub fn datacenter(context: &ServerContext, state: &State, other: &Datacenter) -> DatacenterEntry {
    let last_contact = last_contact(context, state, other);
    let issuers = state.issuance().remote_issuers().filter(|issuer| issuer.datacenter == other.name);
    let expiries: Vec<Timestamp> = issuers.map(|issuer| issuer.not_after).collect();

    let is_local_primary = state.cluster().primary().is_none();
    let level = state.reported_level_of(other);
    let own_round_trip = context.federation.distances.microseconds().remove(other.name.as_str());

    DatacenterEntry {
        name: other.name.to_string(),
        cluster_id: other.cluster.to_string(),
        primary: other.is_primary,
        no_promotion: state.federation().forbidden_promotions().contains(&other.name),
        promotion_refusal: state
            .claim_refusal(&other.name)
            .filter(|_| !other.is_primary)
            .map(|refusal| refusal.to_string()),
        round_trip_microseconds: own_round_trip.or_else(|| context.status.reports.round_trip_to(&other.name)),
        wan_addresses: other.wan_addresses.clone(),
        known_since: other.joined_at.to_string(),
        last_contact: last_contact.map(|time| time.to_string()),
        last_contact_seconds_ago: last_contact.map(|time| context.now().since(time).as_secs()),
        issuers: is_local_primary.then_some(expiries.len()),
        issuers_until: expiries.into_iter().max().map(|expiry| expiry.to_string()),
        feature_level: level.filter(|_| is_local_primary).map(|level| level.0),
        withheld: None,
    }
}

/// Returns this secondary's replication status. Returns `None` in the primary.
pub fn secondary(context: &ServerContext, state: &State) -> Option<SecondaryEntry> {
    let primary = state.cluster().primary()?.to_string();
    let is_live = |issuer: &&Arc<Issuer>| issuer.phase == IssuerPhase::Live && issuer.not_after >= context.now();
    let live = state.issuance().issuers().filter(is_live);
    let expiry = live.map(|issuer| issuer.not_after).max();

    let halt_staleness_max = context.settings.halt_staleness_max;
    let halt_deadline =
        halt_staleness_max.map(|limit| state.federation().replication_progress(Table::Ca).last_contact.plus(limit));
    let until = expiry.map(|expiry| halt_deadline.map_or(expiry, |deadline| deadline.min(expiry)));

    let status = context.federation.secondary.borrow().clone();
    let status = status.as_ref();
    let unsigned = status.into_iter().flat_map(|status| &status.unsigned);

    Some(SecondaryEntry {
        primary,
        issues_until: until.map(|until| until.to_string()),
        issues_for_seconds: until.map_or(0, |until| until.since(context.now()).as_secs()),
        token_staleness_max: format_limit(context.settings.token_staleness_max),
        halt_staleness_max: format_limit(halt_staleness_max),
        halt_unknown: state.is_halt_unknown(context.now(), halt_staleness_max),
        streams: Table::ALL.map(|table| stream(state, status, table)).into(),
        leader: remote_leader_name(context, state),
        unsigned_issuers: unsigned
            .map(|(node, reason)| UnsignedIssuer { node_name: server_name(state, *node), reason: reason.clone() })
            .collect(),
        unannounced: status.and_then(|status| status.unannounced.clone()),
        refused_roots: status.and_then(|status| status.refused_roots.as_ref()).map(lost_activation::refused_roots),
        report_error: status.and_then(|status| status.report_error.clone()),
        hidden_tokens: hidden_tokens(state),
    })
}

fn format_limit(limit: Option<Duration>) -> String {
    limit.map_or_else(|| UNLIMITED.into(), duration::format)
}

fn hidden_tokens(state: &State) -> Vec<HiddenTokenEntry> {
    let hidden = state.access().shadowed_tokens(state.cluster()).filter_map(|token| {
        let local = state.access().shadowing_local_token(token)?.accessor.to_string();
        Some(HiddenTokenEntry { accessor: token.accessor.to_string(), local })
    });
    hidden.take(HIDDEN_TOKENS_LISTED_MAX).collect()
}

fn stream(state: &State, status: Option<&SecondaryStatus>, table: Table) -> StreamEntry {
    let progress = state.federation().replication_progress(table);
    let stream = status.and_then(|status| status.streams.get(&table));
    let had_contact = progress.last_contact != Timestamp::EPOCH;
    let error = stream.and_then(|stream| stream.last_error.as_ref());
    StreamEntry {
        table: table.as_str().into(),
        revision: progress.cursor.revision.0,
        reading: progress.cursor.reading.is_some(),
        last_contact: had_contact.then(|| progress.last_contact.to_string()),
        open: status.map(|_| stream.is_some_and(|stream| stream.is_open)),
        // The lag is unknown while the stream is closed.
        lag: stream.filter(|stream| stream.is_open).map(|stream| stream.lag),
        last_contact_seconds_ago: stream.and_then(|stream| stream.last_contact).map(|time| time.elapsed().as_secs()),
        error: error.map(ToString::to_string),
        error_kind: error_kind(error),
    }
}

const fn error_kind(error: Option<&StreamError>) -> StreamErrorKind {
    match error {
        Some(StreamError::Wan(WanError::Unreachable { .. })) => StreamErrorKind::Unreachable,
        Some(StreamError::Wan(WanError::Tls { .. })) => StreamErrorKind::Tls,
        _ => StreamErrorKind::Other,
    }
}

/// Returns the subject of a problem with another datacenter.
pub(super) fn about_datacenter(context: &ServerContext, name: &Name) -> LocatedParty {
    PartyId::Datacenter(name.clone()).in_datacenter(&context.identity.datacenter)
}

/// Returns the federation problems that `status` reports.
pub fn problems(context: &ServerContext, state: &State) -> Vec<Problem> {
    let Some(entry) = secondary(context, state) else {
        return Code::RootsRefused
            .each(lost_activation::refusing_datacenter_problems(state))
            .chain(secondary_contact_problems(context, state))
            .collect();
    };
    // The other problems are consequences of the removal, and their advice would be wrong.
    if let Some(removal) = context.status.reports.removal() {
        return vec![Code::DatacenterRemoved.with(removal)];
    }
    // `peer_too_old` explains why every request to the primary fails.
    if context.status.reports.too_old_primary.lock().is_some() {
        return Vec::new();
    }

    let contact_at = Table::ALL
        .iter()
        .map(|table| state.federation().replication_progress(*table).last_contact)
        .min()
        .unwrap_or_default();
    let mut no_contact = primary_contact_problem(context.now(), contact_at, &entry.primary, entry.leader.as_deref());
    if entry.streams.iter().any(|stream| stream.error_kind == StreamErrorKind::Tls) {
        // A TLS error means that the primary has not moved, and the stream problem already names the cause.
        no_contact = None;
    }

    let mut problems: Vec<Problem> =
        Code::PrimaryUnreachable.each(streams_problem(&entry.streams, no_contact.is_none())).collect();
    if entry.refused_roots.is_some() {
        problems.extend(Code::RootsRefused.each(entry.refused_roots));
    } else if let Some(reason) = entry.report_error.filter(|_| problems.is_empty()) {
        let message = format!("cannot report this datacenter's root status to the primary datacenter: {reason}");
        problems.push(Code::PrimaryUnreachable.with(message));
    }
    problems.extend(Code::PrimaryUnreachable.each(no_contact));

    for unsigned in entry.unsigned_issuers {
        problems.push(Code::IssuerUnsigned.with(format!(
            "the primary datacenter has not signed an issuer (intermediate CA) certificate for server {}: {}",
            unsigned.node_name, unsigned.reason
        )));
    }
    if let Some(reason) = entry.unannounced {
        let message = format!("cannot report this datacenter's current addresses to the primary: {reason}");
        problems.push(Code::PrimaryUnreachable.with(message));
    }

    let primary = state.cluster().primary().map(|name| about_datacenter(context, name));
    for problem in problems.iter_mut().filter(|problem| problem.code == Code::PrimaryUnreachable) {
        problem.subjects.extend(primary.clone());
    }

    problems.extend(
        Code::TokenShadowed
            .each(hidden_tokens_problem(&entry.hidden_tokens, state.access().shadowed_tokens(state.cluster()).count())),
    );
    problems
}

/// Returns a problem if the last recorded contact with the primary is too old, with advice in case the primary has
/// moved. `leader` names the leader if it is another server, because the leader knows the cause.
fn primary_contact_problem(
    now: Timestamp,
    contact_at: Timestamp,
    primary: &str,
    leader: Option<&str>,
) -> Option<String> {
    let is_overdue = contact_at != Timestamp::EPOCH && now.since(contact_at) >= NO_CONTACT_MAX;
    let leader =
        leader.map_or_else(String::new, |leader| format!("; query the leader (server {leader}) for the cause"));
    is_overdue.then(|| {
        format!(
            "the last contact with the primary `{primary}` was at {contact_at}{leader}. {PRIMARY_MOVED_ADVICE}. If the \
             primary is lost, promote a secondary (docs/runbooks/lost-primary.md)"
        )
    })
}

/// Advice for reconnecting to a primary whose servers have all changed address.
const PRIMARY_MOVED_ADVICE: &str = "If all of the primary's servers have moved or been replaced, restart this datacenter's servers with \
     `--server-address HOST[:8503]` set to the address of one of them";

/// Returns, in the primary, one problem for each secondary that has stopped sending its status, which is due every 20
/// s.
fn secondary_contact_problems(context: &ServerContext, state: &State) -> Vec<Problem> {
    let Some(own_address) = state.cluster().members().next().map(|member| &member.addresses.grpc) else {
        return Vec::new();
    };

    let overdue = state
        .federation()
        .datacenters()
        .filter(|other| time_without_report(state, other, context.now()) >= NO_CONTACT_MAX)
        // The reports of such a secondary are refused, which `peer_too_old` explains.
        .filter(|other| state.too_old_secondary(&other.name).is_none());
    let problems = overdue.map(|other| {
        let message = secondary_contact_problem(last_contact(context, state, other), &other.name, own_address);
        Code::SecondaryUnreachable.with(message).about([about_datacenter(context, &other.name)])
    });
    problems.collect()
}

/// Returns when a secondary last reported its status to the primary, or when it joined if it never has. Returns `None`
/// if this datacenter has taken over since then, because the earlier reports went to the lost servers.
fn last_report_at(state: &State, other: &Datacenter) -> Option<Timestamp> {
    if let Some(report) = state.roots().progress_of(&other.name) {
        return Some(report.received_at);
    }

    let has_taken_over = state.recovery().takeover().is_some_and(|takeover| takeover.at > other.joined_at);
    (!has_taken_over).then_some(other.joined_at)
}

fn time_without_report(state: &State, other: &Datacenter, now: Timestamp) -> Duration {
    let taken_over_at = state.recovery().takeover().map(|takeover| takeover.at);
    now.since(last_report_at(state, other).or(taken_over_at).unwrap_or_default())
}

/// Returns, in the primary, each secondary and the time since its last status report.
pub fn time_since_last_reports(state: &State, now: Timestamp) -> impl Iterator<Item = (&Name, Duration)> {
    let others = state.federation().datacenters().filter(move |_| state.cluster().primary().is_none());
    others.map(move |other| (&other.name, time_without_report(state, other, now)))
}

fn secondary_contact_problem(contact_at: Option<Timestamp>, name: &Name, own_address: &str) -> String {
    let contact = match contact_at {
        Some(time) => format!("the last contact with datacenter `{name}` was at {time}"),
        None => format!("datacenter `{name}` has not connected since this datacenter took over"),
    };

    format!(
        "{contact}. Its servers may be down, partitioned, or unable to find this datacenter; run `carrack status` there \
         for the cause. If it is permanently lost, run `carrack federation remove {name}`. If all servers in this \
         datacenter have moved or been replaced, restart the servers of `{name}` with `--server-address {own_address}`"
    )
}

/// Combines the errors of all replication streams into one problem, because most failures affect every stream.
/// `may_have_moved` enables the advice for a primary whose servers have all changed address.
fn streams_problem(streams: &[StreamEntry], may_have_moved: bool) -> Option<String> {
    let mut tables: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for stream in streams {
        if let Some(error) = &stream.error {
            tables.entry(error.clone()).or_default().push(format!("`{}`", stream.table));
        }
    }
    let messages: Vec<String> =
        tables.iter().map(|(error, tables)| format!("{}: {error}", tables.join(", "))).collect();

    let is_cut_off = |stream: &StreamEntry| stream.error_kind == StreamErrorKind::Unreachable;
    let advice = if may_have_moved && streams.iter().all(is_cut_off) {
        format!(". {PRIMARY_MOVED_ADVICE}")
    } else {
        String::new()
    };
    (!messages.is_empty())
        .then(|| format!("replication from the primary is failing for these tables: {}{advice}", messages.join("; ")))
}

fn hidden_tokens_problem(hidden: &[HiddenTokenEntry], count: usize) -> Option<String> {
    let first = hidden.first()?;
    let HiddenTokenEntry { accessor, local } = first;
    Some(format!(
        "this datacenter ignores {count} of the primary's global tokens because they conflict with local tokens. \
         For example, {accessor} has the same accessor ID or secret as the local token {local}, which stays valid \
         (`carrack federation show` lists {shown} such tokens). Delete the local token, or recreate the primary's \
         token with another accessor ID and another secret",
        shown = hidden.len()
    ))
}

#[cfg(test)]
mod tests {
    use carrack_federation::WanError;

    use super::*;

    #[test]
    fn follower_reports_lost_contact_with_the_primary_and_names_the_leader() {
        let contact_at = Timestamp::from_seconds(1_767_225_600);
        let after = |seconds| {
            primary_contact_problem(contact_at.plus(Duration::from_secs(seconds)), contact_at, "dc1", Some("b"))
        };

        assert_eq!(after(89), None);
        let message = "the last contact with the primary `dc1` was at 2026-01-01T00:00:00Z; query the leader (server b) \
                    for the cause. If all of the primary's servers have moved or been replaced, restart this \
                    datacenter's servers with `--server-address HOST[:8503]` set to the address of one of them. If the \
                    primary is lost, promote a secondary (docs/runbooks/lost-primary.md)";
        assert_eq!(after(90).as_deref(), Some(message));
        assert_eq!(
            primary_contact_problem(contact_at, Timestamp::EPOCH, "dc1", Some("b")),
            None,
            "a datacenter that has not joined yet must report no problem"
        );
    }

    #[test]
    fn primary_reports_an_unreachable_secondary_with_reconnection_advice() {
        let contact_at = Timestamp::from_seconds(1_767_225_600);
        let name = Name::parse("datacenter", "dc2").unwrap();

        let unknown = secondary_contact_problem(None, &name, "10.0.0.1:8503");
        assert!(unknown.starts_with("datacenter `dc2` has not connected since this datacenter took over"), "{unknown}");

        let message = secondary_contact_problem(Some(contact_at), &name, "10.0.0.1:8503");
        assert!(message.contains("contact with datacenter `dc2` was at 2026-01-01T00:00:00Z"), "{message}");
        assert!(message.ends_with("restart the servers of `dc2` with `--server-address 10.0.0.1:8503`"), "{message}");
    }

    fn stream(table: Table, error: Option<&StreamError>) -> StreamEntry {
        StreamEntry {
            table: table.as_str().into(),
            revision: 1,
            reading: false,
            last_contact: None,
            open: Some(error.is_none()),
            lag: None,
            last_contact_seconds_ago: None,
            error: error.map(ToString::to_string),
            error_kind: error_kind(error),
        }
    }

    #[test]
    fn stream_errors_are_combined_into_one_problem() {
        let problem = |errors: [Option<&StreamError>; 7]| {
            let streams = Table::ALL.iter().zip(errors).map(|(table, error)| stream(*table, error));
            streams_problem(&streams.collect::<Vec<_>>(), true)
        };

        assert_eq!(problem([None; 7]), None);

        let [cut, refused] = ["cut", "refused"].map(|text| StreamError::Other(text.into()));
        let all = problem([Some(&cut); 7]).unwrap();
        assert!(all.ends_with("`tokens`, `intentions`, `revocations`, `revoked-issuers`: cut"), "{all}");

        let datacenter = Name::parse("datacenter", "dc1").unwrap();
        let unreachable = WanError::Unreachable { datacenter: datacenter.clone(), reason: "refused".into() };
        let message = problem([Some(&StreamError::Wan(unreachable)); 7]).unwrap();
        assert!(message.ends_with(PRIMARY_MOVED_ADVICE), "{message}");

        let tls = WanError::Tls { datacenter, reason: "expired".into() };
        let message = problem([Some(&StreamError::Wan(tls.clone())); 7]).unwrap();
        assert!(message.ends_with(&tls.to_string()), "{message}");

        let two = problem([Some(&cut), None, Some(&cut), Some(&refused), None, None, None]).unwrap();
        assert!(two.ends_with("`ca`, `policies`: cut; `tokens`: refused"), "{two}");
    }

    #[test]
    fn a_stream_error_is_serialized_as_its_message() {
        let entry = stream(Table::Ca, Some(&StreamError::Other("cut".into())));
        assert_eq!(serde_json::to_value(entry).unwrap()["Trouble"], "cut");
    }
}
