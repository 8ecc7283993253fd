//! Handlers that write individual intentions. In a secondary datacenter they return `Rejection::InSecondary`, which
//! makes the dispatcher forward the request to the primary.

use std::slice;

use carrack_authority::{
    Command, Rejection, State,
    access::intention::{Intention, Party},
    id::Revision,
};
use carrack_client::intention::{IntentionIdResponse, IntentionRequest};
use carrack_http::{error::HttpError, request::permission::RequiredPermission, response::Reply};
use carrack_server::service::{
    intention::{IntentionDraft, entries::entry_meta, warnings},
    random_uuid,
};

use super::reads::{id, source_and_destination};
use crate::http::request::context::{RequestContext, StateView};

/// Names the object in the error that a secondary datacenter returns for an intention write.
const AN_INTENTION: &str = "an intention";

/// `PUT /v1/connect/intentions/exact`
pub(crate) async fn put_exact(request: RequestContext, body: IntentionRequest) -> Reply<bool> {
    let (source, destination) = source_and_destination(&request)?;
    let keeps_id = request.parameters.flag("keep-id")?;

    // As in Consul, the query selects the source and destination. Names in the body are ignored.
    let mut draft = IntentionDraft::new(body)?;
    draft.row.set_source(&source);
    let verified = draft.verify(destination.as_str(), &draft.meta)?;

    let (view, destination) = check_writable(&request, &destination).await?;
    let former = view.state().access().intentions().exact(&destination, &source);

    // As in Consul, an intention from the deprecated API by default loses its ID and takes the config entry's `Meta`.
    let preserved = former.filter(|former| keeps_id || former.legacy_id.is_none());
    let legacy_id = preserved.and_then(|former| former.legacy_id);
    let meta = preserved.map_or_else(|| entry_meta(view.state(), &destination), |former| former.meta.clone());

    // As in Consul, a client may send back the `Meta` that it has read.
    if !draft.meta.is_empty() && draft.meta != meta {
        let text = "Meta must not be specified: set it on the destination's config entry (PUT /v1/config)";
        return Err(HttpError::BadRequest(text.into()));
    }

    let warnings = warnings::for_write(slice::from_ref(&verified));
    let expected = former.map_or_else(Revision::default, |former| former.modified);
    put(&request, expected, Intention { meta, legacy_id, destination, ..verified }).await?;
    request.respond_true()?.with_warnings(&warnings)
}

/// `DELETE /v1/connect/intentions/exact`
pub(crate) async fn delete_exact(request: RequestContext) -> Reply<bool> {
    let (source, destination) = source_and_destination(&request)?;
    let (_, destination) = check_writable(&request, &destination).await?;
    request.propose(Command::DeleteIntention { destination, source }).await?;
    request.respond_true()
}

/// `POST /v1/connect/intentions`
pub(crate) async fn create(request: RequestContext, body: IntentionRequest) -> Reply<IntentionIdResponse> {
    let mut draft = IntentionDraft::new(body)?;
    if draft.id.is_some() {
        return Err(HttpError::BadRequest("ID must be empty when creating a new intention".into()));
    }

    let id = random_uuid(&request.api_state.context);
    draft.row.legacy_id = Some(id);
    draft.qualify_destination(&request.namespace()?);
    let mut verified = verified_with_meta(&mut draft, None)?;

    let (view, destination) = check_writable(&request, &verified.destination).await?;
    verified.destination = destination;
    refuse_duplicate(view.state(), &verified)?;

    let source = verified.source.clone();
    let destination = verified.destination.clone();
    let warnings = warnings::for_write(slice::from_ref(&verified));
    put(&request, Revision::default(), verified).await.map_err(|error| match error {
        HttpError::Rejected(Rejection::Conflict { .. }) => duplicate(&source, &destination),
        error => error,
    })?;
    request.json(&IntentionIdResponse { id: id.to_string() })?.with_warnings(&warnings)
}

/// `PUT /v1/connect/intentions/<uuid>`
pub(crate) async fn update(request: RequestContext, body: IntentionRequest) -> Reply<IntentionIdResponse> {
    let id = id(&request)?;
    let mut draft = IntentionDraft::new(body)?;
    if draft.id.is_some_and(|other| other != id) {
        return Err(HttpError::BadRequest("Intention ID in URL and payload do not match".into()));
    }

    let view = request.committed_view().await?;
    let former = find_writable_by_id(&request, &view, id)?;
    view.state().cluster().require_primary(AN_INTENTION)?;
    draft.check_same(&former.source, &former.destination)?;

    draft.row.legacy_id = Some(id);
    let verified = verified_with_meta(&mut draft, Some(former))?;
    let warnings = warnings::for_write(slice::from_ref(&verified));
    put(&request, former.modified, verified).await?;
    request.json(&IntentionIdResponse { id: id.to_string() })?.with_warnings(&warnings)
}

/// `DELETE /v1/connect/intentions/<uuid>`
pub(crate) async fn delete(request: RequestContext) -> Reply<bool> {
    let id = id(&request)?;
    let view = request.committed_view().await?;
    let Intention { destination, source, .. } = find_writable_by_id(&request, &view, id)?.clone();
    request.propose(Command::DeleteIntention { destination, source }).await?;
    request.respond_true()
}

/// Checks that the caller may write this destination's intentions and that this is the primary datacenter. Returns the
/// committed state and the destination's stored name.
///
/// The stored name may differ in letter case, which is safe because the permission check is case-insensitive.
pub(crate) async fn check_writable(
    request: &RequestContext,
    destination: &Party,
) -> Result<(StateView, Party), HttpError> {
    let view = request.committed_view().await?;
    view.caller.require(RequiredPermission::IntentionWrite(destination), view.state())?;
    view.state().cluster().require_primary(AN_INTENTION)?;

    let stored_name = view.state().access().intentions().stored_spelling(destination);
    Ok((view, stored_name))
}

/// Reports a missing namespace as a bad request. Commands that write intentions return `Rejection::NotFound` only for a
/// namespace.
pub(crate) fn map_missing_namespace(error: HttpError) -> HttpError {
    match error {
        HttpError::Rejected(Rejection::NotFound { what }) => {
            HttpError::BadRequest(format!("{what} not found: create it with `carrack namespace create`"))
        }
        error => error,
    }
}

async fn put(request: &RequestContext, expected: Revision, intention: Intention) -> Result<(), HttpError> {
    let put = request.propose(Command::PutIntention { expected, intention: Box::new(intention) }).await;
    put.map(drop).map_err(map_missing_namespace)
}

/// Validates an intention from Consul's deprecated API. Such an intention has its own `Meta`.
fn verified_with_meta(draft: &mut IntentionDraft, former: Option<&Intention>) -> Result<Intention, HttpError> {
    draft.row.legacy_meta = std::mem::take(&mut draft.meta);
    if let Some(former) = former {
        draft.row.set_source(&former.source);
        draft.destination = Some(former.destination.to_string());
    }
    Ok(draft.verify(draft.destination.as_deref().unwrap_or_default(), &draft.meta)?)
}

fn find_writable_by_id<'a>(
    request: &RequestContext,
    view: &'a StateView,
    id: uuid::Uuid,
) -> Result<&'a Intention, HttpError> {
    let found = view.state().access().intentions().find_by_legacy_id(id);
    let found = found.filter(|found| request.parameters.covers_namespace(found.destination.namespace()));
    // Do not reveal whether the intention exists to a caller that cannot write it.
    let found = found.filter(|found| {
        view.is_visible(view.caller.require(RequiredPermission::IntentionWrite(&found.destination), view.state()))
    });

    // The error does not echo the ID, because users paste secrets where IDs belong.
    let text = "Cannot modify non-existent intention: no intention has this ID";
    found.map(|found| &**found).ok_or_else(|| HttpError::NotFound(text.into()))
}

fn refuse_duplicate(state: &State, intention: &Intention) -> Result<(), HttpError> {
    match state.access().intentions().exact(&intention.destination, &intention.source) {
        Some(found) => Err(duplicate(&found.source, &found.destination)),
        None => Ok(()),
    }
}

fn duplicate(source: &Party, destination: &Party) -> HttpError {
    HttpError::Conflict(format!(
        "duplicate intention found: {source} => {destination}; change it with PUT /v1/connect/intentions/exact"
    ))
}
