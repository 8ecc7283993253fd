//! Handlers that list, match, check and explain intentions. A blocking query on specific destinations wakes up only for
//! changes to those destinations or to `*`.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU16,
    sync::Arc,
};

use carrack_authority::{
    State, WatchKey,
    access::{
        acl::rules::Resource,
        intention::{
            Action, Decider, Decision, DefaultPolicy, Effect, Intention, Intentions, OWN_FULL_ID, Party, Request,
            Source, Target, claims::VerifiedClaims, decide, not_federated, parse_service_param,
        },
    },
    spiffe::Name,
    text::redacted::Redacted,
};
use carrack_client::{
    intention::{CheckResponse, ExplainResponse, IntentionEntry},
    omission::{Omission, Omissions},
};
use carrack_http::{error::HttpError, request::permission::RequiredPermission, response::Reply};
use carrack_server::service::{intention::entries::intention_entry, omissions::covers_closed_namespace, parse_id};
use uuid::Uuid;

use super::{
    authorize::partner_roots,
    parties::{party, source},
};
use crate::http::request::context::{RequestContext, StateView};

/// Maximum number of names in one match request. Each name needs its own watcher.
const MATCHED_NAMES_MAX: usize = 32;
/// Maximum number of `header` parameters in an explain request.
const HEADERS_MAX: usize = 32;

/// `GET /v1/connect/intentions`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<IntentionEntry>> {
    let (view, index) = request.watched(WatchKey::Intentions).await?;
    let authorizer = view.state().authorizer(view.token()?);
    let all = view.state().access().intentions();

    let is_readable =
        |row: &&Intention| authorizer.intention_read(&row.source) || authorizer.intention_read(&row.destination);
    let namespace = request.listed_namespace();
    let is_in_namespace = |party: &Party| matches!(party.namespace(), "*") || party.namespace() == namespace.as_str();
    let is_requested = |row: &&Intention| {
        request.parameters.is_of_every_namespace || is_in_namespace(&row.destination) || is_in_namespace(&row.source)
    };

    let (mut rows, hidden): (Vec<&Intention>, Vec<&Intention>) =
        all.all().map(|row| &**row).filter(is_requested).partition(is_readable);
    rows.sort_by(|one, other| one.sort_key().cmp(&other.sort_key()));

    let omissions = omissions(&request, &view, hidden.iter().map(|row| [&row.source, &row.destination]))?;
    let entries: Vec<_> = rows.into_iter().map(intention_entry).collect();
    Ok(request.json(&entries)?.with_index(index).with_freshness(view.freshness).with_omissions(omissions))
}

/// Returns the omissions of a list. `hidden` has the parties of each requested entry that the caller may not read.
pub(super) fn omissions<'a, const PARTIES: usize>(
    request: &RequestContext,
    view: &StateView,
    hidden: impl Iterator<Item = [&'a Party; PARTIES]>,
) -> Result<Omissions, HttpError> {
    let state = view.state();
    let token = view.token()?;
    let own = state.access().namespace_of(token);

    let requested = request.listed_namespace();
    if !request.parameters.is_of_every_namespace
        && covers_closed_namespace(state, &state.authorizer(token), &own, Resource::Intention, Some(&requested))
    {
        return Ok(Omissions::from([Omission::Namespaces]));
    }

    let is_own = |party: &&Party| ["*", own.as_str()].contains(&party.namespace());
    let kinds =
        hidden.map(|parties| if parties.iter().any(is_own) { Omission::Intentions } else { Omission::Namespaces });
    Ok(kinds.collect())
}

/// `GET /v1/connect/intentions/match`
pub(crate) async fn matching(request: RequestContext) -> Reply<BTreeMap<String, Vec<IntentionEntry>>> {
    let is_by_source = match request.parameters.text("by") {
        Some("source") => true,
        Some("destination") => false,
        None => return Err(bad_request("required query parameter 'by' not set")),
        Some(_) => return Err(bad_request("'by' parameter must be one of 'source' or 'destination'")),
    };

    let names: Vec<&str> = request.parameters.texts("name").collect();
    if names.is_empty() {
        return Err(bad_request("required query parameter 'name' not set"));
    }
    if names.len() > MATCHED_NAMES_MAX {
        let text =
            format!("the request has {} names, but at most {MATCHED_NAMES_MAX} can be matched together", names.len());
        return Err(HttpError::BadRequest(text));
    }

    let lists_all_ports = request.parameters.flag("all-ports")?;
    let namespace = request.namespace()?;
    let parse = if is_by_source { source } else { party };
    let parties = names.iter().map(|name| parse("name", name, &namespace));
    let parties: Vec<Party> = parties.collect::<Result<_, _>>()?;
    let keys: BTreeSet<WatchKey> = if is_by_source {
        // Any intention write can change the set of destinations of a source, so watch the whole table.
        BTreeSet::from([WatchKey::Intentions])
    } else {
        parties.iter().map(WatchKey::for_destination).chain([WatchKey::IntentionsOfAny]).collect()
    };
    let (view, index) = request.watched_any(&keys.into_iter().collect::<Vec<_>>()).await?;

    let mut matches = BTreeMap::new();
    for (name, party) in names.into_iter().zip(&parties) {
        view.caller.require(RequiredPermission::IntentionRead(party), view.state())?;

        let intentions = view.state().access().intentions();
        let entries = if is_by_source {
            matching_source(intentions, party)
        } else {
            matching_destination(intentions, party, lists_all_ports)
        };
        matches.insert(name.to_owned(), entries);
    }

    Ok(request.json(&matches)?.with_index(index).with_freshness(view.freshness))
}

fn matching_source(intentions: &Intentions, party: &Party) -> Vec<IntentionEntry> {
    let mut rows = match Source::from_party(party) {
        Some(source) => intentions.matching_source(&source),
        // For a wildcard source, as for a wildcard destination, return only the intentions written for that wildcard.
        None => intentions.all().filter(|row| row.source == *party).collect(),
    };

    rows.sort_by(|one, other| one.sort_key().cmp(&other.sort_key()));
    rows.into_iter().map(|row| intention_entry(row)).collect()
}

fn matching_destination(intentions: &Intentions, party: &Party, lists_all_ports: bool) -> Vec<IntentionEntry> {
    let Some(target) = Target::from_party(party) else {
        return intentions.for_destination(party).map(|row| intention_entry(row)).collect();
    };

    let to_entry = |row: &Arc<Intention>| match (row.destination.port(), target.port) {
        // Consul's clients apply the first row that matches their source to the whole service, so a port may only deny.
        (Some(_), None) if !lists_all_ports => {
            let denial = Intention { effect: Effect::Action(Action::Deny), ..Intention::clone(row) };
            row.restricts_port().then(|| intention_entry(&denial))
        }
        (Some(own), Some(requested)) if own != requested => None,
        _ => Some(intention_entry(row)),
    };
    intentions.matching_destination(target.service).filter_map(to_entry).collect()
}

/// `GET /v1/connect/intentions/check`
pub(crate) async fn check(request: RequestContext) -> Reply<CheckResponse> {
    if let Some(kind) = request.parameters.text("source-type").filter(|kind| *kind != "consul") {
        return Err(HttpError::BadRequest(format!("unsupported SourceType: \"{}\"", Redacted::new(kind))));
    }
    let party = required_source(&request)?;
    let (destination, port) = required_target(&request)?;
    let target = Target { service: &destination, port };
    let source =
        Source::from_party(&party).ok_or_else(|| bad_request("source must name a single service, not a wildcard"))?;

    let view = request.view().await?;
    view.caller.require(RequiredPermission::ServiceRead(&destination), view.state())?;

    let rows: Vec<_> = view.state().access().intentions().matching(&source, &destination).collect();
    let default = request.api_state.context.settings.default_policy;
    let decision = decide(rows.iter().map(|row| &***row), &source, target, None, default);
    let allowed = decision.is_allowed && untrusted_source(&request, view.state(), &party).is_none();
    let response = request.json(&CheckResponse { allowed })?.with_freshness(view.freshness);
    Ok(response)
}

/// Returns a denial reason if the source's trust domain has no trusted root. `authorize` denies such a source
/// regardless of intentions.
fn untrusted_source(request: &RequestContext, state: &State, source: &Party) -> Option<String> {
    let id = source.full_id()?;
    let own_domain = &request.api_state.context.identity.trust_domain;
    (id.trust_domain() != own_domain && partner_roots(state, id.trust_domain()).is_empty())
        .then(|| not_federated(&id, own_domain))
}

fn explanation(decision: &Decision<'_>, source: &Source<'_>, default: DefaultPolicy) -> ExplainResponse {
    let intention = match decision.decider {
        Decider::L4(intention) | Decider::L7(intention, _) => Some(intention_entry(intention)),
        Decider::Default(_) => None,
    };

    ExplainResponse {
        allowed: decision.is_allowed,
        reason: match (source, &intention) {
            (Source::FullId(_), None) => "No intention has this SPIFFE ID as its source".into(),
            _ => decision.reason(),
        },
        detail: decision.detail(),
        intention,
        overridden: decision.overridden.iter().map(|row| intention_entry(row)).collect(),
        default: source.default_policy(default).action().as_str().into(),
        default_from: match default {
            _ if matches!(source, Source::FullId(_)) => "full_id",
            DefaultPolicy::Intentions(_) => "default_intention_policy",
            DefaultPolicy::Acl(_) => "acl",
        }
        .into(),
        similar_source: None,
        permissive_in: None,
    }
}

/// `GET /v1/carrack/intention/explain`
pub(crate) async fn explain(request: RequestContext) -> Reply<ExplainResponse> {
    let party = required_source(&request)?;
    let (destination, port) = required_target(&request)?;
    let target = Target { service: &destination, port };
    let source =
        Source::from_party(&party).ok_or_else(|| bad_request("source must name a single service, not a wildcard"))?;
    let evaluated = http_request(&request)?;

    let bundles = matches!(source, Source::FullId(_)).then_some(WatchKey::FederatedBundles);
    let keys: Vec<WatchKey> = WatchKey::intentions_matching(&destination).into_iter().chain(bundles).collect();
    let (view, index) = request.watched_any(&keys).await?;
    view.caller.require(RequiredPermission::IntentionRead(&Party::Service(destination.clone())), view.state())?;

    let rows: Vec<_> = view.state().access().intentions().matching(&source, &destination).collect();
    let default = request.api_state.context.settings.default_policy;
    let decision = decide(rows.iter().map(|row| &***row), &source, target, evaluated.as_ref(), default);

    let similar_source = similar_source(view.state(), &party, &destination);
    let permissive_in =
        request.api_state.context.agent_feed.pod_watch.mesh().permissive_namespace_of(&destination).map(String::from);
    let mut explained = ExplainResponse { similar_source, permissive_in, ..explanation(&decision, &source, default) };
    if port.is_none()
        && let Some(row) = rows.iter().find(|row| row.destination.port().is_some())
    {
        let hint = format!(
            "without a port, every port must allow the client; to check one, name it as in {}",
            row.destination
        );
        explained.detail = if explained.detail.is_empty() { hint } else { format!("{}; {hint}", explained.detail) };
    }
    if let Some(reason) = untrusted_source(&request, view.state(), &party) {
        explained = ExplainResponse { allowed: false, reason, detail: String::new(), ..explained };
    }

    let response = request.json(&explained)?.with_index(index).with_freshness(view.freshness);
    Ok(response)
}

/// Returns a source that has an intention for this destination and whose name differs from `source` only in letter
/// case. Source names are case-sensitive.
fn similar_source(state: &State, source: &Party, destination: &Name) -> Option<String> {
    let sources = state.access().intentions().matching_destination(destination).filter_map(|row| match &row.source {
        Party::Service(name) => Some(name.as_str()),
        Party::Any | Party::AllOf(_) | Party::Everywhere | Party::Account(_) | Party::Foreign(_) | Party::Port(_) => {
            None
        }
    });
    let mut similar = sources.filter(|name| *name != source.as_str() && name.eq_ignore_ascii_case(source.as_str()));
    similar.next().map(str::to_owned)
}

/// Builds the HTTP request to evaluate from the `path`, `method` and `header` parameters. Returns `None` if there is no
/// `path`.
pub(super) fn http_request(request: &RequestContext) -> Result<Option<Request>, HttpError> {
    let headers: Vec<&str> = request.parameters.texts("header").collect();
    let Some(path) = request.parameters.text("path") else {
        let has_no_http_parameters = request.parameters.text("method").is_none() && headers.is_empty();
        return if has_no_http_parameters {
            Ok(None)
        } else {
            Err(bad_request("a check with the `method` or `header` parameter also needs a `path` parameter"))
        };
    };
    if headers.len() > HEADERS_MAX {
        return Err(HttpError::BadRequest(format!(
            "the request has {} `header` parameters, but at most {HEADERS_MAX} are allowed",
            headers.len()
        )));
    }

    // The name of a pseudo-header, such as `:authority`, starts with a colon.
    let separator = |header: &str| header.match_indices(':').map(|(index, _)| index).find(|index| *index > 0);
    let pairs = headers.iter().map(|header| separator(header).map(|index| (&header[..index], &header[index + 1..])));
    let pairs: Option<Vec<(&str, &str)>> = pairs.collect();
    let pairs = pairs.ok_or_else(|| bad_request("a `header` parameter must have the form `Name: value`"))?;

    let method = request.parameters.text("method").unwrap_or("GET");
    Ok(Some(Request::new(method, path, pairs, VerifiedClaims::new())))
}

/// `GET /v1/connect/intentions/exact`
pub(crate) async fn read_exact(request: RequestContext) -> Reply<IntentionEntry> {
    let (source, destination) = source_and_destination(&request)?;
    let read = |view: &StateView| {
        let found = view.state().access().intentions().between(&destination, &source);
        // Do not reveal whether the intention exists to a caller that can read neither its source nor its destination.
        require_read_on_either(view, &source, &destination)?;
        found.map(|row| intention_entry(row)).ok_or(HttpError::IntentionNotFound)
    };
    request.read(WatchKey::for_destination(&destination), read).await
}

/// `GET /v1/connect/intentions/<uuid>`
pub(crate) async fn read(request: RequestContext) -> Reply<IntentionEntry> {
    let id = id(&request)?;
    let find = |view: &StateView| {
        let row = view.state().access().intentions().find_by_legacy_id(id).cloned();
        // Do not reveal whether the intention exists to a caller that can read neither its source nor its destination.
        let row = row.filter(|row| view.is_visible(require_read_on_either(view, &row.source, &row.destination)));
        let is_covered = |party: &Party| request.parameters.covers_namespace(party.namespace());
        let row = row.filter(|row| is_covered(&row.source) || is_covered(&row.destination));
        row.ok_or(HttpError::IntentionNotFound)
    };

    let destination = find(&request.view().await?)?.destination.clone();
    request.read(WatchKey::for_destination(&destination), |view| Ok(intention_entry(&*find(view)?))).await
}

/// Requires `intention:read` on either the source or the destination, as Consul does.
fn require_read_on_either(view: &StateView, source: &Party, destination: &Party) -> Result<(), HttpError> {
    let of_source = view.caller.require(RequiredPermission::IntentionRead(source), view.state());
    of_source.or_else(|_| view.caller.require(RequiredPermission::IntentionRead(destination), view.state()))
}

/// Parses the `source` and `destination` query parameters.
pub(crate) fn source_and_destination(request: &RequestContext) -> Result<(Party, Party), HttpError> {
    let namespace = request.namespace()?;
    let read = |name: &'static str| party(name, required(request, name)?, &namespace);
    Ok((source("source", required(request, "source")?, &namespace)?, read("destination")?))
}

/// Parses the intention ID in the path.
pub(crate) fn id(request: &RequestContext) -> Result<Uuid, HttpError> {
    Ok(parse_id("intention's ID", request.text())?)
}

fn required<'a>(request: &'a RequestContext, name: &str) -> Result<&'a str, HttpError> {
    let text = request.parameters.text(name);
    text.ok_or_else(|| HttpError::BadRequest(format!("required query parameter '{name}' not set")))
}

/// Parses a source that must not be a wildcard.
fn single_source(what: &str, text: &str, namespace: &Name) -> Result<Party, HttpError> {
    let party = source(what, text, namespace)?;
    // Parsing a wildcard as a service name produces Consul's error message.
    if party.is_wildcard() { service(what, text, namespace).map(Party::Service) } else { Ok(party) }
}

pub(super) fn required_source(request: &RequestContext) -> Result<Party, HttpError> {
    match single_source("source", required(request, "source")?, &request.namespace()?)? {
        Party::Foreign(id) if *id.trust_domain() == request.api_state.context.identity.trust_domain => {
            Err(HttpError::BadRequest(format!("source is invalid: {OWN_FULL_ID}")))
        }
        party => Ok(party),
    }
}

/// Parses a destination that must be one service, with an optional port.
pub(super) fn required_target(request: &RequestContext) -> Result<(Name, Option<NonZeroU16>), HttpError> {
    let (text, namespace) = (required(request, "destination")?, request.namespace()?);
    if let Party::Port(port) = party("destination", text, &namespace)? {
        return Ok((port.service().clone(), Some(port.port())));
    }

    Ok((service("destination", text, &namespace)?, None))
}

fn service(what: &str, text: &str, namespace: &Name) -> Result<Name, HttpError> {
    parse_service_param(text, namespace).map_err(|error| HttpError::BadRequest(format!("{what} is invalid: {error}")))
}

fn bad_request(text: &str) -> HttpError {
    HttpError::BadRequest(text.into())
}
