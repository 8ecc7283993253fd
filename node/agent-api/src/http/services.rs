//! Consul's routes that read the services and checks of this agent.

use std::collections::BTreeMap;

use axum::response::Response;
use carrack_authority::spiffe::Name;
use carrack_http::{
    catalog_fields as fields,
    error::HttpError,
    request::parameters::Parameters,
    response::{ResponseBuilder, content_hash, to_json},
};
use carrack_proto::convert::agent::TokenPermissions;
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use super::{AgentRequestContext, registration::map_service_error};

/// The routes whose handlers compile `?filter=`.
pub(super) const FILTERED_PATHS: [&str; 2] = ["/v1/agent/services", "/v1/agent/checks"];

/// `GET /v1/agent/services`
pub(super) async fn list(request: AgentRequestContext) -> Result<Response, HttpError> {
    let permissions = request.permissions().await?;
    let namespace = listed_namespace(&request.parameters, &permissions);

    let mut instances = request.api_state.services.instances(&permissions.authorizer, namespace);
    for instance in &mut instances {
        instance.datacenter = request.api_state.identity.datacenter.to_string();
    }
    respond_by_id(request.parameters, instances, fields::SERVICE, |instance| (&instance.namespace, &instance.id))
}

/// `GET /v1/agent/checks`
pub(super) async fn list_checks(request: AgentRequestContext) -> Result<Response, HttpError> {
    let permissions = request.permissions().await?;
    let namespace = listed_namespace(&request.parameters, &permissions);

    let node = &request.api_state.identity.node;
    let checks = request.api_state.services.checks(&permissions.authorizer, namespace, node);
    respond_by_id(request.parameters, checks, fields::CHECK, |check| (&check.namespace, &check.check_id))
}

/// `GET /v1/agent/service/<id>`
pub(super) async fn read(request: AgentRequestContext) -> Result<Response, HttpError> {
    let namespace = request.namespace().await?;
    let deadline = Instant::now() + request.wait_time();

    loop {
        let changed = request.api_state.registry.changed();
        let permissions = request.permissions().await?;
        let instance = request.api_state.services.instance(&permissions.authorizer, &namespace, request.path_id());

        let mut instance = instance.map_err(map_service_error)?;
        instance.datacenter = request.api_state.identity.datacenter.to_string();
        instance.content_hash = content_hash([to_json(&instance, false)?.as_slice()]);
        if request.parameters.hash_differs(&instance.content_hash) || Instant::now() >= deadline {
            let response = ResponseBuilder::json(&instance, request.parameters.is_pretty)?;
            return Ok(response.with_hash(&instance.content_hash).into_response());
        }

        tokio::select! {
            () = changed => {}
            () = request.permissions_changed() => {}
            () = sleep_until(deadline) => {}
        }
    }
}

/// Returns `None` for `?ns=*`.
fn listed_namespace<'a>(parameters: &'a Parameters, permissions: &'a TokenPermissions) -> Option<&'a Name> {
    (!parameters.is_of_every_namespace).then(|| parameters.namespace.as_ref().unwrap_or(&permissions.namespace))
}

/// Returns the rows that match the filter, as an object. `identify` returns the namespace and the ID of a row.
fn respond_by_id<T: Serialize>(
    mut parameters: Parameters,
    rows: Vec<T>,
    fields: &[&str],
    identify: impl Fn(&T) -> (&str, &str),
) -> Result<Response, HttpError> {
    parameters.compile_filter(fields)?;

    let mut by_id = BTreeMap::new();
    for row in rows {
        // An ID is unique only within its namespace.
        let key = match identify(&row) {
            (_, id) if !parameters.is_of_every_namespace => id.to_owned(),
            ("", id) => format!("{}/{id}", Name::default_namespace()),
            (namespace, id) => format!("{namespace}/{id}"),
        };
        if parameters.matches_filter(&row)? {
            by_id.insert(key, row);
        }
    }

    Ok(ResponseBuilder::json(&by_id, parameters.is_pretty)?.into_response())
}
