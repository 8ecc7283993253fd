//! Consul's health routes, which list instances with their checks, or checks alone.

use carrack_authority::{WatchKey, catalog::CheckStatus, text::redacted::Redacted};
use carrack_client::catalog::{HealthCheck, HealthEntry};
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::service::catalog::Lookup;

use super::{
    read::{CatalogRead, ListResponse},
    selection,
};
use crate::http::request::context::RequestContext;

const ANY_STATE: &str = "any";
/// No check is ever `unknown`, but Consul's older clients offer that state.
const STATES: [&str; 5] = [ANY_STATE, "passing", "warning", "critical", "unknown"];

/// `GET /v1/health/service/<name>`
pub(crate) async fn list_instances(request: RequestContext) -> Reply<Vec<HealthEntry>> {
    list_entries(&request, Lookup::ByName).await
}

/// `GET /v1/health/connect/<name>`
pub(crate) async fn list_mesh_instances(request: RequestContext) -> Reply<Vec<HealthEntry>> {
    list_entries(&request, Lookup::InMesh).await
}

async fn list_entries(request: &RequestContext, lookup: Lookup) -> Reply<Vec<HealthEntry>> {
    let service = selection::service(request)?;
    let worst_status = if selection::is_only_passing(request)? { CheckStatus::Passing } else { CheckStatus::Critical };

    let (read, view) = CatalogRead::start(request, WatchKey::for_service(&service)).await?;
    let reader = view.catalog_reader()?;

    let mut list = ListResponse::new(read);
    for instance in reader.find(&service, lookup) {
        let is_selected = instance.status() <= worst_status && selection::has_tags(request, &instance);
        list.extend(is_selected.then(|| instance.health_entry(request.server_identity()))).await?;
    }
    list.finish(&reader)
}

/// `GET /v1/health/checks/<name>`
pub(crate) async fn list_service_checks(request: RequestContext) -> Reply<Vec<HealthCheck>> {
    let service = selection::service(&request)?;
    let (read, view) = CatalogRead::start(&request, WatchKey::for_service(&service)).await?;
    let reader = view.catalog_reader()?;

    let mut list = ListResponse::new(read);
    for instance in reader.of_service(&service) {
        list.extend(instance.checks()).await?;
    }
    list.finish(&reader)
}

/// `GET /v1/health/node/<name>`
pub(crate) async fn list_node_checks(request: RequestContext) -> Reply<Vec<HealthCheck>> {
    let name = request.name("node name")?;
    let namespace = selection::listed_namespace(&request);

    let (read, view) = CatalogRead::start(&request, WatchKey::Catalog).await?;
    let reader = view.catalog_reader()?;

    let mut list = ListResponse::new(read);
    list.extend(reader.node(&name).into_iter().flat_map(|node| reader.node_checks(node))).await?;
    for instance in reader.on_node(&name, namespace.as_ref()) {
        list.extend(instance.checks()).await?;
    }
    list.finish(&reader)
}

/// `GET /v1/health/state/<state>`
pub(crate) async fn list_checks_in_state(request: RequestContext) -> Reply<Vec<HealthCheck>> {
    let state = parse_state(request.text())?;
    let namespace = selection::listed_namespace(&request);
    let select = |mut checks: Vec<HealthCheck>| {
        checks.retain(|check| state == ANY_STATE || check.status == state);
        checks
    };

    let (read, view) = CatalogRead::start(&request, WatchKey::Catalog).await?;
    let reader = view.catalog_reader()?;

    let mut list = ListResponse::new(read);
    for node in reader.nodes() {
        list.extend(select(reader.node_checks(node))).await?;
        for instance in reader.on_node(&node.name, namespace.as_ref()) {
            list.extend(select(instance.checks())).await?;
        }
    }
    list.finish(&reader)
}

fn parse_state(text: &str) -> Result<&'static str, HttpError> {
    STATES.into_iter().find(|state| *state == text).ok_or_else(|| {
        let text = Redacted::new(text);
        HttpError::BadRequest(format!("`{text}` is not a check state; use any, passing, warning or critical"))
    })
}
