//! Federation handlers: list and remove datacenters, and create the tokens with which new ones join. In a secondary,
//! they also report the status of replication from the primary.

pub(crate) mod confirmation;
mod lost_activation;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::response::Response;
use carrack_authority::{
    Command, State,
    federation::{Datacenter, Table},
    issuer::{Issuer, IssuerPhase},
    levels::readers::{Reader, WithheldRecords},
    outcome::WatchKey,
    spiffe::Name,
    time::Timestamp,
};
use carrack_base::telemetry::problems::{Problem, ProblemCode as Code};
use carrack_base::{
    config::{UNLIMITED, duration},
    json_fields::Fields,
};
use carrack_client::federation::{
    DatacenterEntry, FederationResponse, HiddenTokenEntry, SecondaryEntry, StreamEntry, StreamErrorKind,
    UnsignedIssuer, WithheldCounts,
};
use carrack_daemon::server::enroll::{
    federation_token::{ExternalAddresses, create_federation_token_via},
    one_time_token::TOKEN_TTL_DEFAULT,
};
use carrack_federation::{
    ports::WanError,
    secondary::{SecondaryStatus, StreamError},
};
use serde::Serialize;
use zeroize::Zeroizing;

use super::raft;
use crate::http::{error::HttpError, request::context::RequestContext};

/// Maximum number of listed global tokens that are shadowed by a local token. A few examples are enough for an operator
/// to find the cause.
const HIDDEN_TOKENS_LISTED_MAX: usize = 20;

/// How long another datacenter may be out of contact before `status` reports a problem. Contact is recorded in the Raft
/// log only every 30 s, and followers have no other source.
const NO_CONTACT_MAX: Duration = Duration::from_secs(90);

/// `GET /v1/carrack/federation`
pub(crate) async fn list(call: RequestContext) -> Result<Response, HttpError> {
    let view = call.view().await?;
    let own = view.state().own_datacenter().ok_or(HttpError::NoLeader)?;
    let entry = FederationResponse {
        datacenter: own.name.to_string(),
        primary: view.state().primary().unwrap_or(&own.name).to_string(),
        trust_domain: call.api_state.context.identity.trust_domain.to_string(),
        cluster_id: own.cluster.to_string(),
        wan_addresses: own.wan_addresses,
        datacenters: view.state().datacenters().map(|other| datacenter(&call, view.state(), other)).collect(),
        secondary: secondary(&call, view.state()),
    };
    let index = view.state().modified(&WatchKey::Datacenters).0.max(1);
    Ok(call.json(&entry)?.with_index(index).with_freshness(view.freshness).into_response())
}

/// Returns when this datacenter last received a message from the datacenter `other`.
pub(super) fn last_contact(call: &RequestContext, state: &State, other: &Datacenter) -> Option<Timestamp> {
    let recorded = if other.is_primary {
        Table::ALL
            .iter()
            .map(|table| state.replication_progress(*table).heard_at)
            .max()
            .filter(|at| *at != Timestamp::EPOCH)
    } else {
        state.primary().is_none().then(|| last_report_at(state, other))
    };
    let report = call.api_state.context.reports().latest(other, call.now());
    recorded.max(report.map(|report| Timestamp(report.received_at_ms)))
}

fn datacenter(call: &RequestContext, state: &State, other: &Datacenter) -> DatacenterEntry {
    let last_contact = last_contact(call, state, other);
    let issuers = state.remote_issuers().filter(|issuer| issuer.datacenter == other.name);
    let ends: Vec<Timestamp> = issuers.map(|issuer| issuer.not_after).collect();
    let is_primary_here = state.primary().is_none();
    let reads = state.level_of(&Reader::Datacenter(other.name.clone(), other.cluster));
    let WithheldRecords { policies, tokens, intentions } = state.withheld_at(reads);
    let is_all_sent = policies + tokens + intentions == 0;
    DatacenterEntry {
        name: other.name.to_string(),
        cluster_id: other.cluster.to_string(),
        primary: other.is_primary,
        wan_addresses: other.wan_addresses.clone(),
        known_since: other.joined_at.to_string(),
        last_contact: last_contact.map(|at| at.to_string()),
        last_contact_seconds_ago: last_contact.map(|at| call.now().since(at).as_secs()),
        issuers: is_primary_here.then_some(ends.len()),
        issuers_until: ends.into_iter().max().map(|end| end.to_string()),
        feature_level: is_primary_here.then_some(reads.0),
        withheld: (is_primary_here && !is_all_sent).then_some(WithheldCounts { policies, tokens, intentions }),
    }
}

/// Returns this secondary's replication status. Returns `None` in the primary.
pub(crate) fn secondary(call: &RequestContext, state: &State) -> Option<SecondaryEntry> {
    let primary = state.primary()?.to_string();
    let is_live = |issuer: &&Arc<Issuer>| issuer.phase == IssuerPhase::Live && issuer.not_after >= call.now();
    let live = state.issuers().filter(is_live);
    let ends_at = live.map(|issuer| issuer.not_after).max();
    let halt_staleness_max = call.api_state.context.halt_staleness_max;
    let may_until = halt_staleness_max.map(|most| state.replication_progress(Table::Ca).heard_at.plus(most));
    let until = ends_at.map(|end| may_until.map_or(end, |may| may.min(end)));
    let known = call.api_state.context.secondary.borrow().clone();
    let known = known.as_ref();
    let unsigned = known.into_iter().flat_map(|known| &known.unsigned);
    Some(SecondaryEntry {
        primary,
        issues_until: until.map(|until| until.to_string()),
        issues_for_seconds: until.map_or(0, |until| until.since(call.now()).as_secs()),
        token_staleness_max: format_limit(call.api_state.context.token_staleness_max),
        halt_staleness_max: format_limit(halt_staleness_max),
        halt_unknown: state.is_halt_unknown(call.now(), halt_staleness_max),
        streams: Table::ALL.map(|table| stream(state, known, table)).into(),
        leader: raft::remote_leader_name(call, state),
        unsigned_issuers: unsigned
            .map(|(node, reason)| UnsignedIssuer { node_name: raft::name(state, *node), reason: reason.clone() })
            .collect(),
        unannounced: known.and_then(|known| known.unannounced.clone()),
        refused_roots: known.and_then(|known| known.refused_roots.as_ref()).map(lost_activation::refused_roots),
        report_error: known.and_then(|known| known.report_error.clone()),
        hidden_tokens: hidden_tokens(state),
    })
}

fn format_limit(most: Option<Duration>) -> String {
    most.map_or_else(|| UNLIMITED.into(), duration::format)
}

fn hidden_tokens(state: &State) -> Vec<HiddenTokenEntry> {
    let hidden = state.shadowed_tokens().filter_map(|token| {
        let local = state.shadowing_local_token(token)?.accessor.to_string();
        Some(HiddenTokenEntry { accessor: token.accessor.to_string(), local })
    });
    hidden.take(HIDDEN_TOKENS_LISTED_MAX).collect()
}

fn stream(state: &State, known: Option<&SecondaryStatus>, table: Table) -> StreamEntry {
    let progress = state.replication_progress(table);
    let stream = known.and_then(|known| known.streams.get(&table));
    let was_heard = progress.heard_at != Timestamp::EPOCH;
    let error = stream.and_then(|stream| stream.trouble.as_ref());
    StreamEntry {
        table: table.as_str().into(),
        revision: progress.cursor.revision.0,
        reading: progress.cursor.reading.is_some(),
        heard_at: was_heard.then(|| progress.heard_at.to_string()),
        open: known.map(|_| stream.is_some_and(|stream| stream.is_open)),
        // The lag is unknown while the stream is closed.
        lag: stream.filter(|stream| stream.is_open).map(|stream| stream.lag),
        silent_seconds: stream.and_then(|stream| stream.heard).map(|heard| heard.elapsed().as_secs()),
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

/// Returns the federation problems that `status` reports.
pub(crate) fn problems(call: &RequestContext, state: &State) -> Vec<Problem> {
    let Some(entry) = secondary(call, state) else {
        return Code::RootsRefused
            .each(lost_activation::refusing_datacenter_problems(state))
            .chain(Code::SecondaryUnreachable.each(secondary_contact_problems(state, call.now())))
            .collect();
    };
    // The other problems are consequences of the removal, and their advice would be wrong.
    if let Some(removal) = call.api_state.context.reports().removal() {
        return vec![Code::DatacenterRemoved.with(removal)];
    }
    let heard_at = Table::ALL.iter().map(|table| state.replication_progress(*table).heard_at).min().unwrap_or_default();
    let mut silence = primary_contact_problem(call.now(), heard_at, &entry.primary, entry.leader.as_deref());
    if entry.streams.iter().any(|stream| stream.error_kind == StreamErrorKind::Tls) {
        // A TLS error means that the primary has not moved, and the stream problem already names the cause.
        silence = None;
    }
    let mut problems: Vec<Problem> =
        Code::PrimaryUnreachable.each(streams_problem(&entry.streams, silence.is_none())).collect();
    if entry.refused_roots.is_some() {
        problems.extend(Code::RootsRefused.each(entry.refused_roots));
    } else if let Some(reason) = entry.report_error.filter(|_| problems.is_empty()) {
        let message = format!("cannot report this datacenter's root status to the primary datacenter: {reason}");
        problems.push(Code::PrimaryUnreachable.with(message));
    }
    problems.extend(Code::PrimaryUnreachable.each(silence));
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
    problems
        .extend(Code::TokenShadowed.each(hidden_tokens_problem(&entry.hidden_tokens, state.shadowed_tokens().count())));
    problems
}

/// Returns a problem if the last recorded contact with the primary is too old, with advice in case the primary has
/// moved. `leader` names the leader if it is another server, because the leader knows the cause.
fn primary_contact_problem(now: Timestamp, heard_at: Timestamp, primary: &str, leader: Option<&str>) -> Option<String> {
    let is_silent = heard_at != Timestamp::EPOCH && now.since(heard_at) >= NO_CONTACT_MAX;
    let leader = leader.map_or_else(String::new, |leader| format!("; ask the leader (server {leader}) for the cause"));
    is_silent.then(|| {
        format!("the last contact with the primary `{primary}` was at {heard_at}{leader}. {PRIMARY_MOVED_ADVICE}")
    })
}

/// Advice for reconnecting to a primary whose servers have all changed address.
const PRIMARY_MOVED_ADVICE: &str = "If all of the primary's servers have moved or been replaced, restart this datacenter's servers with \
     `--server-address HOST[:8503]` set to the address of one of them";

/// Returns, in the primary, one problem for each secondary that has stopped sending its status, which is due every 20
/// s.
fn secondary_contact_problems(state: &State, now: Timestamp) -> Vec<String> {
    let Some(here) = state.members().next().map(|member| &member.addresses.grpc) else { return Vec::new() };
    let others = state.datacenters();
    others.filter_map(|other| secondary_contact_problem(now, last_report_at(state, other), &other.name, here)).collect()
}

/// Returns when a secondary last reported its status to the primary, or when it joined if it never has.
fn last_report_at(state: &State, other: &Datacenter) -> Timestamp {
    state.standing_of(&other.name).map_or(other.joined_at, |heard| heard.heard_at)
}

/// Returns, in the primary, each secondary and the time since its last status report.
pub(crate) fn time_since_last_reports(state: &State, now: Timestamp) -> impl Iterator<Item = (&Name, Duration)> {
    let others = state.datacenters().filter(move |_| state.primary().is_none());
    others.map(move |other| (&other.name, now.since(last_report_at(state, other))))
}

fn secondary_contact_problem(now: Timestamp, heard_at: Timestamp, name: &Name, here: &str) -> Option<String> {
    (now.since(heard_at) >= NO_CONTACT_MAX).then(|| {
        format!(
            "the last contact with datacenter `{name}` was at {heard_at}. Its servers may be down, partitioned, or \
             unable to find this datacenter; run `carrack status` there for the cause. If all servers in this \
             datacenter have moved or been replaced, restart the servers of `{name}` with `--server-address {here}`"
        )
    })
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
    let told: Vec<String> = tables.iter().map(|(error, tables)| format!("{}: {error}", tables.join(", "))).collect();
    let is_cut_off = |stream: &StreamEntry| stream.error_kind == StreamErrorKind::Unreachable;
    let next = match may_have_moved && streams.iter().all(is_cut_off) {
        true => format!(". {PRIMARY_MOVED_ADVICE}"),
        false => String::new(),
    };
    (!told.is_empty())
        .then(|| format!("replication from the primary is failing for these tables: {}{next}", told.join("; ")))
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

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct FederationTokenEntry<'a> {
    token: &'a str,
    datacenter: String,
    expires_at: String,
    command: &'a str,
}

/// `PUT /v1/carrack/federation/token`
pub(crate) async fn create_token(call: RequestContext) -> Result<Response, HttpError> {
    let mut fields = Fields::from_body("the federation token request", &call.body)?;
    let name = fields.non_empty_text("Datacenter")?;
    let ttl: Duration = fields.duration("TTL")?.unwrap_or(TOKEN_TTL_DEFAULT);
    let external =
        ExternalAddresses { grpc: fields.texts("ExternalAddresses")?, wan: fields.texts("ExternalWanAddresses")? };
    fields.finish()?;
    let name = name.ok_or_else(|| {
        HttpError::BadRequest(
            "Datacenter is missing: a federation token must name the datacenter that it is for".into(),
        )
    })?;
    let name = Name::parse("datacenter", &name).map_err(|error| HttpError::BadRequest(error.to_string()))?;
    call.committed_view().await?;
    let made = create_federation_token_via(&call.api_state.context, name, ttl, &external, Some(&call.trail)).await;
    let (token, expires_at) = made?;
    let text = token.expose_text();
    let datacenter = token.datacenter.to_string();
    let command = Zeroizing::new(format!(
        "carrack server --bootstrap --datacenter {datacenter} --recovery-recipient age1... --join-primary {}",
        *text
    ));
    let entry =
        FederationTokenEntry { token: &text, datacenter, expires_at: expires_at.to_string(), command: &command };
    Ok(call.json(&entry)?.with_no_store().into_response())
}

/// `DELETE /v1/carrack/federation/{datacenter}`
pub(crate) async fn remove(call: RequestContext) -> Result<Response, HttpError> {
    let name = call.name("datacenter")?;
    call.committed_view().await?;
    call.propose(Command::RemoveDatacenter { name }).await?;
    call.respond_true()
}

#[cfg(test)]
mod tests {
    use carrack_federation::WanError;

    use super::*;

    #[test]
    fn a_server_that_does_not_lead_tells_of_silence_and_who_knows_more() {
        let heard_at = Timestamp::from_seconds(1_767_225_600);
        let after =
            |seconds| primary_contact_problem(heard_at.plus(Duration::from_secs(seconds)), heard_at, "dc1", Some("b"));
        assert_eq!(after(89), None);
        let told = "the last contact with the primary `dc1` was at 2026-01-01T00:00:00Z; ask the leader (server b) \
                    for the cause. If all of the primary's servers have moved or been replaced, restart this \
                    datacenter's servers with `--server-address HOST[:8503]` set to the address of one of them";
        assert_eq!(after(90).as_deref(), Some(told));
        assert_eq!(
            primary_contact_problem(heard_at, Timestamp::EPOCH, "dc1", Some("b")),
            None,
            "it has not joined yet"
        );
    }

    #[test]
    fn the_primary_names_a_datacenter_that_may_look_for_it_elsewhere_and_what_brings_it_back() {
        let heard_at = Timestamp::from_seconds(1_767_225_600);
        let name = Name::parse("datacenter", "dc2").unwrap();
        let after = |seconds| {
            secondary_contact_problem(heard_at.plus(Duration::from_secs(seconds)), heard_at, &name, "10.0.0.1:8503")
        };
        assert_eq!(after(89), None);
        let told = after(90).unwrap();
        assert!(told.contains("contact with datacenter `dc2` was at 2026-01-01T00:00:00Z"), "{told}");
        assert!(told.ends_with("restart the servers of `dc2` with `--server-address 10.0.0.1:8503`"), "{told}");
    }

    fn stream(table: Table, trouble: Option<&StreamError>) -> StreamEntry {
        StreamEntry {
            table: table.as_str().into(),
            revision: 1,
            reading: false,
            heard_at: None,
            open: Some(trouble.is_none()),
            lag: None,
            silent_seconds: None,
            error: trouble.map(ToString::to_string),
            error_kind: error_kind(trouble),
        }
    }

    #[test]
    fn what_ends_all_streams_is_one_problem() {
        let problem = |troubles: [Option<&StreamError>; 7]| {
            let streams = Table::ALL.iter().zip(troubles).map(|(table, trouble)| stream(*table, trouble));
            streams_problem(&streams.collect::<Vec<_>>(), true)
        };
        assert_eq!(problem([None; 7]), None);
        let [cut, refused] = ["cut", "refused"].map(|text| StreamError::Other(text.into()));
        let all = problem([Some(&cut); 7]).unwrap();
        assert!(all.ends_with("`tokens`, `intentions`, `revocations`, `revoked-issuers`: cut"), "{all}");
        let datacenter = Name::parse("datacenter", "dc1").unwrap();
        let unreachable = WanError::Unreachable { datacenter: datacenter.clone(), reason: "refused".into() };
        let told = problem([Some(&StreamError::Wan(unreachable)); 7]).unwrap();
        assert!(told.ends_with(PRIMARY_MOVED_ADVICE), "{told}");
        let tls = WanError::Tls { datacenter, reason: "expired".into() };
        let told = problem([Some(&StreamError::Wan(tls.clone())); 7]).unwrap();
        assert!(told.ends_with(&tls.to_string()), "{told}");
        let two = problem([Some(&cut), None, Some(&cut), Some(&refused), None, None, None]).unwrap();
        assert!(two.ends_with("`ca`, `policies`: cut; `tokens`: refused"), "{two}");
    }

    #[test]
    fn a_stream_error_is_serialized_as_its_message() {
        let entry = stream(Table::Ca, Some(&StreamError::Other("cut".into())));
        assert_eq!(serde_json::to_value(entry).unwrap()["Trouble"], "cut");
    }
}
