//! Consul's catalog routes that list services and their instances, regardless of health.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::WatchKey;
use carrack_client::catalog::{CatalogEntry, TagsByService};
use carrack_http::response::Reply;
use carrack_server::service::catalog::Lookup;

use super::{
    read::{CatalogRead, ListResponse},
    selection,
};
use crate::http::request::context::RequestContext;

/// `GET /v1/catalog/services`
pub(crate) async fn list(request: RequestContext) -> Reply<TagsByService> {
    let namespace = request.namespace()?;
    let (mut read, view) = CatalogRead::start(&request, WatchKey::Catalog).await?;
    let reader = view.catalog_reader()?;

    let parameters = &request.parameters;
    let mut services = BTreeMap::<&str, BTreeSet<&String>>::new();
    for instance in reader.in_namespace(Some(&namespace)) {
        read.pace().await;
        if !parameters.has_filter() || parameters.matches_filter(&instance.catalog_entry(request.server_identity()))? {
            let definition = &instance.stored.instance.definition;
            services.entry(definition.service.local()).or_default().extend(&definition.tags);
        }
    }

    let services = services.into_iter().map(|(name, tags)| (name.to_owned(), tags.into_iter().cloned().collect()));
    read.respond(&services.collect(), &reader)
}

/// `GET /v1/catalog/service/<name>`
pub(crate) async fn list_instances(request: RequestContext) -> Reply<Vec<CatalogEntry>> {
    list_entries(&request, Lookup::ByName).await
}

/// `GET /v1/catalog/connect/<name>`
pub(crate) async fn list_mesh_instances(request: RequestContext) -> Reply<Vec<CatalogEntry>> {
    list_entries(&request, Lookup::InMesh).await
}

async fn list_entries(request: &RequestContext, lookup: Lookup) -> Reply<Vec<CatalogEntry>> {
    let service = selection::service(request)?;
    let (read, view) = CatalogRead::start(request, WatchKey::for_service(&service)).await?;
    let reader = view.catalog_reader()?;

    let mut list = ListResponse::new(read);
    for instance in reader.find(&service, lookup) {
        let is_selected = selection::has_tags(request, &instance);
        list.extend(is_selected.then(|| instance.catalog_entry(request.server_identity()))).await?;
    }
    list.finish(&reader)
}
