//! Handlers for `service-intentions` config entries, the only supported kind. An entry holds all intentions of one
//! destination.

use carrack_authority::{
    Command, Rejection, State, WatchKey,
    access::intention::{EntryDraft, Party},
    id::Revision,
};
use carrack_base::json_body;
use carrack_client::intention::{EntryDeletion, SERVICE_INTENTIONS};
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::service::{
    ServiceError,
    intention::{entries::config_entry, parse_entry, warnings},
};
use serde_json::Value;

use super::{
    reads::omissions,
    writes::{check_writable, map_missing_namespace},
};
use crate::http::request::context::{RequestContext, StateView};

/// `GET /v1/config/service-intentions`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<EntryDraft>> {
    let (view, index) = request.watched(WatchKey::Intentions).await?;
    let authorizer = view.state().authorizer(view.token()?);
    let destinations: Vec<&Party> = view.state().access().intentions().destinations().collect();

    let namespace = request.listed_namespace();
    let is_requested = |destination: &&&Party| {
        request.parameters.is_of_every_namespace || ["*", namespace.as_str()].contains(&destination.namespace())
    };
    let (visible, hidden): (Vec<&Party>, Vec<&Party>) = destinations
        .iter()
        .filter(is_requested)
        .copied()
        .partition(|destination| authorizer.intention_read(destination));
    let entries: Vec<_> =
        visible.into_iter().filter_map(|destination| config_entry(view.state(), destination)).collect();

    let omissions = omissions(&request, &view, hidden.into_iter().map(|destination| [destination]))?;
    Ok(request.json(&entries)?.with_index(index).with_freshness(view.freshness).with_omissions(omissions))
}

/// `GET /v1/config/service-intentions/<name>`
pub(crate) async fn read(request: RequestContext) -> Reply<EntryDraft> {
    let destination = request.destination()?;
    let read = |view: &StateView| {
        // The error does not echo the name, because users paste secrets where names belong.
        let text = format!("Config entry not found for \"{SERVICE_INTENTIONS}\": this destination has no intentions");
        config_entry(view.state(), destination).ok_or(HttpError::NotFound(text))
    };
    request.read(WatchKey::for_destination(destination), read).await
}

/// `PUT /v1/config`
pub(crate) async fn apply(request: RequestContext) -> Reply<bool> {
    let body = if request.body.trim_ascii().is_empty() { Value::Null } else { json_body::parse(&request.body)? };
    let mut entry = parse_entry(body).map_err(|error| match error {
        ServiceError::Body(error) => HttpError::BadBody(error.to_string()),
        error => error.into(),
    })?;
    if entry.namespace.is_empty() && !entry.name.contains('/') {
        entry.namespace = request.namespace()?.to_string();
    }
    let mut rows = entry.verify().map_err(ServiceError::from)?;
    // A valid entry has at least one intention.
    let destination = rows.first().map_or(Party::Any, |row| row.destination.clone());

    let expected = cas_index(&request)?;
    refuse_cas_in_secondary(request.committed_view().await?.state(), expected)?;
    let (view, destination) = check_writable(&request, &destination).await?;
    // Compare the index here, because the state machine accepts an unchanged entry without checking its index.
    if expected.is_some_and(|expected| expected != view.state().destination_revision(&destination)) {
        request.trail.set_failure("the check-and-set index does not match the entry's");
        return request.json(&false);
    }

    rows.iter_mut().for_each(|row| row.destination.clone_from(&destination));
    let warnings = warnings::for_write(&rows);
    let command = Command::PutServiceIntentions { expected, destination, intentions: rows };
    let is_written = propose_cas(&request, command, expected).await?;
    request.json(&is_written)?.with_warnings(&warnings)
}

/// `DELETE /v1/config/service-intentions/<name>`
pub(crate) async fn delete(request: RequestContext) -> Reply<EntryDeletion> {
    let expected = cas_index(&request)?;
    refuse_cas_in_secondary(request.committed_view().await?.state(), expected)?;
    let (_, destination) = check_writable(&request, request.destination()?).await?;

    let is_written =
        propose_cas(&request, Command::DeleteServiceIntentions { expected, destination }, expected).await?;
    request.json(&expected.map_or(EntryDeletion::Unconditional {}, |_| EntryDeletion::CheckAndSet(is_written)))
}

/// Returns the index from `?cas=` (check-and-set). Zero means that the entry must not exist.
fn cas_index(request: &RequestContext) -> Result<Option<Revision>, HttpError> {
    Ok(request.parameters.number("cas")?.map(Revision))
}

/// Proposes a write. Returns `false` if the check-and-set index did not match.
async fn propose_cas(
    request: &RequestContext,
    command: Command,
    expected: Option<Revision>,
) -> Result<bool, HttpError> {
    match request.propose(command).await {
        Ok(_) => Ok(true),
        Err(HttpError::Rejected(Rejection::Conflict { .. })) if expected.is_some() => Ok(false),
        Err(error) => Err(map_missing_namespace(error)),
    }
}

/// Rejects check-and-set in a secondary datacenter. Reads there return indexes from the secondary's log, but the write
/// is compared with the primary's log, so the indexes would match only by chance.
fn refuse_cas_in_secondary(state: &State, expected: Option<Revision>) -> Result<(), HttpError> {
    let (Some(index), Some(primary)) = (expected, state.cluster().primary()) else { return Ok(()) };
    Err(HttpError::BadRequest(format!(
        "cannot use cas={index} in a secondary datacenter: intentions are written in the primary datacenter \
         `{primary}`, which has different indexes; read and write the entry with `?dc={primary}`, or omit cas"
    )))
}
