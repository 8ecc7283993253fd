//! Handlers that read the service catalog.

use carrack_authority::WatchKey;
use carrack_client::catalog::{InstanceSummary, ServiceSummary};
use carrack_server::service::catalog::{CatalogReader, summary};

use crate::http::{request::context::RequestContext, response::Reply};

/// `GET /v1/carrack/services`
pub(crate) async fn list_services(request: RequestContext) -> Reply<Vec<ServiceSummary>> {
    let namespace = (!request.parameters.is_of_every_namespace).then(|| request.listed_namespace());
    let (view, index) = request.watched(WatchKey::Catalog).await?;

    let reader = CatalogReader::new(view.state(), view.token()?);
    let response = request.json(&summary::list_services(&reader, namespace.as_ref()))?;
    Ok(response.with_index(index).with_freshness(view.freshness).with_filtered(reader.is_filtered()))
}

/// `GET /v1/carrack/services/<name>`
pub(crate) async fn list_instances(request: RequestContext) -> Reply<Vec<InstanceSummary>> {
    let service = request.name("service")?.within(&request.namespace()?);
    let (view, index) = request.watched(WatchKey::for_service(&service)).await?;

    let reader = CatalogReader::new(view.state(), view.token()?);
    let response = request.json(&summary::list_instances(&reader, &service))?;
    Ok(response.with_index(index).with_freshness(view.freshness).with_filtered(reader.is_filtered()))
}
