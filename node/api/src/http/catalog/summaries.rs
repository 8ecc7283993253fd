//! The routes behind `carrack service list`.

use carrack_authority::WatchKey;
use carrack_client::catalog::{InstanceSummary, ServiceSummary};
use carrack_http::response::Reply;
use carrack_server::service::catalog::summary;

use super::{read::CatalogRead, selection};
use crate::http::request::context::RequestContext;

/// `GET /v1/carrack/services`
pub(crate) async fn list_services(request: RequestContext) -> Reply<Vec<ServiceSummary>> {
    let namespace = selection::listed_namespace(&request);
    let (read, view) = CatalogRead::start(&request, WatchKey::Catalog).await?;

    let reader = view.catalog_reader()?;
    read.respond(&summary::list_services(&reader, namespace.as_ref()), &reader)
}

/// `GET /v1/carrack/services/<name>`
pub(crate) async fn list_instances(request: RequestContext) -> Reply<Vec<InstanceSummary>> {
    let service = selection::service(&request)?;
    let (read, view) = CatalogRead::start(&request, WatchKey::for_service(&service)).await?;

    let reader = view.catalog_reader()?;
    read.respond(&summary::list_instances(&reader, &service), &reader)
}
