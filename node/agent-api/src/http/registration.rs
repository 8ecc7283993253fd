//! Consul's routes that change the services and checks of this agent.

use axum::response::Response;
use carrack_agent::{
    catalog::RegisterError,
    services::{
        Durability, Registrant, ServiceError,
        request::{CheckOwner, CheckRequest, CheckUpdate, ServiceRequest},
    },
};
use carrack_authority::{catalog::CheckStatus, spiffe::Name};
use carrack_base::json_body::{self, BodyError, Object};
use carrack_http::{
    error::HttpError,
    request::{parameters::PresentedSecret, permission::RequiredPermission},
    response::ResponseBuilder,
};

use super::AgentRequestContext;

const UNSAVED_NOTE: &str = "the change is in effect, but the agent cannot save it yet, so a restart would undo it; the \
                            agent's log has the cause";

/// `PUT /v1/agent/service/register`
pub(super) async fn register(request: AgentRequestContext) -> Result<Response, HttpError> {
    let mut registrant = authenticate(&request).await?;
    let service: ServiceRequest = json_body::decode(&request.body).map_err(map_body_error)?;
    apply_body_namespace(&request, &mut registrant, service.namespace.as_deref())?;

    // Consul also accepts this parameter without a value.
    let name = "replace-existing-checks";
    let replaces_checks = request.parameters.flag(name)? || request.parameters.texts(name).any(str::is_empty);
    respond(request.api_state.services.register(&registrant, service, replaces_checks).await)
}

/// `PUT /v1/agent/service/deregister/<id>`
pub(super) async fn deregister(request: AgentRequestContext) -> Result<Response, HttpError> {
    let registrant = authenticate(&request).await?;
    respond_with_durability(request.api_state.services.deregister(&registrant, request.path_id()).await)
}

/// `PUT /v1/agent/service/maintenance/<id>`
pub(super) async fn set_maintenance(request: AgentRequestContext) -> Result<Response, HttpError> {
    let registrant = authenticate(&request).await?;
    let reason = maintenance_reason(&request)?;
    respond_with_durability(request.api_state.services.set_maintenance(&registrant, request.path_id(), reason).await)
}

/// `PUT /v1/agent/maintenance`
pub(super) async fn set_node_maintenance(request: AgentRequestContext) -> Result<Response, HttpError> {
    request.require(&[RequiredPermission::NodeWrite(&request.api_state.identity.node)]).await?;
    respond_with_durability(request.api_state.services.set_node_maintenance(maintenance_reason(&request)?).await)
}

/// Returns `None` for `?enable=false`.
fn maintenance_reason(request: &AgentRequestContext) -> Result<Option<&str>, HttpError> {
    if request.parameters.text("enable").is_none() {
        return Err(HttpError::BadRequest("the parameter `enable` is missing; set it to true or false".into()));
    }
    Ok(request.parameters.flag("enable")?.then(|| request.parameters.text("reason").unwrap_or_default()))
}

/// `PUT /v1/agent/check/register`
pub(super) async fn register_check(request: AgentRequestContext) -> Result<Response, HttpError> {
    let mut registrant = authenticate(&request).await?;
    let (owner, check) = decode_check(&request.body).map_err(map_body_error)?;
    apply_body_namespace(&request, &mut registrant, owner.namespace.as_deref())?;

    respond(request.api_state.services.register_check(&registrant, owner, check).await)
}

/// `PUT /v1/agent/check/deregister/<id>`
pub(super) async fn deregister_check(request: AgentRequestContext) -> Result<Response, HttpError> {
    let registrant = authenticate(&request).await?;
    respond(request.api_state.services.deregister_check(&registrant, request.path_id()).await)
}

/// `PUT /v1/agent/check/update/<id>`
pub(super) async fn update_check(request: AgentRequestContext) -> Result<Response, HttpError> {
    let registrant = authenticate(&request).await?;
    let update = json_body::decode(&request.body)?;
    respond(request.api_state.services.update_check(&registrant, request.path_id(), update).await)
}

/// `PUT /v1/agent/check/{pass,warn,fail}/<id>`
pub(super) async fn set_status(request: AgentRequestContext, status: CheckStatus) -> Result<Response, HttpError> {
    let registrant = authenticate(&request).await?;
    let output = request.parameters.text("note").unwrap_or_default();

    let update = CheckUpdate { status: status.as_str().into(), output: output.into() };
    respond(request.api_state.services.update_check(&registrant, request.path_id(), update).await)
}

async fn authenticate(request: &AgentRequestContext) -> Result<Registrant, HttpError> {
    let permissions = request.permissions().await?;
    let secret = request.parameters.secret.as_ref().and_then(PresentedSecret::as_uuid).ok_or(HttpError::AclNotFound)?;
    let namespace = request.parameters.single_namespace()?.unwrap_or(&permissions.namespace).clone();
    Ok(Registrant { secret, permissions, namespace })
}

fn apply_body_namespace(
    request: &AgentRequestContext,
    registrant: &mut Registrant,
    field: Option<&str>,
) -> Result<(), HttpError> {
    let Some(text) = field else { return Ok(()) };
    let namespace = Name::parse_namespace(&text.to_ascii_lowercase());
    let namespace = namespace.map_err(|error| HttpError::BadRequest(format!("`Namespace` is invalid: {error}")))?;

    if !request.parameters.covers_namespace(namespace.as_str()) {
        return Err(HttpError::BadRequest("`Namespace` differs from the request's namespace; set only one".into()));
    }
    registrant.namespace = namespace;
    Ok(())
}

fn decode_check(body: &[u8]) -> Result<(CheckOwner, CheckRequest), BodyError> {
    let mut object = Object::new("", json_body::parse(body)?)?;
    let owner = object.take()?;
    let check = object.take()?;

    object.finish()?;
    Ok((owner, check))
}

/// Reports an unsupported field as a 400. On these routes, a 501 means that the request went to a server.
fn map_body_error(error: BodyError) -> HttpError {
    match error {
        BodyError::Unsupported(message) => HttpError::BadRequest(message),
        other => other.into(),
    }
}

fn respond(result: Result<(), ServiceError>) -> Result<Response, HttpError> {
    result.map(|()| ResponseBuilder::<()>::empty().into_response()).map_err(map_service_error)
}

/// Responds with 200 to an unsaved change too, so that a script that drains a host continues.
fn respond_with_durability(result: Result<Durability, ServiceError>) -> Result<Response, HttpError> {
    let note = match result.map_err(map_service_error)? {
        Durability::Saved => None,
        Durability::Unsaved => Some(UNSAVED_NOTE.into()),
    };
    Ok(ResponseBuilder::<()>::empty().with_note(note).into_response())
}

pub(super) fn map_service_error(error: ServiceError) -> HttpError {
    let message = error.to_string();
    match error {
        ServiceError::WriteDenied(_) | ServiceError::ReadDenied => HttpError::PermissionDenied(message),
        ServiceError::UnknownInstance(_) | ServiceError::UnknownCheck(_) => HttpError::NotFound(message),
        ServiceError::HeldBySocket(_)
        | ServiceError::IdInUse { .. }
        | ServiceError::Registry(RegisterError::IdInUse(_)) => HttpError::Conflict(message),
        ServiceError::NeverConnected
        | ServiceError::Busy
        | ServiceError::Storage(_)
        | ServiceError::Unlisted
        | ServiceError::Registry(RegisterError::Closed) => HttpError::Unavailable(message),
        ServiceError::InvalidField { .. } | ServiceError::NotTtl | ServiceError::Registry(_) => {
            HttpError::BadRequest(message)
        }
    }
}
