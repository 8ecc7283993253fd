//! Consul's catalog routes that list nodes and the instances on a node.

use carrack_authority::{WatchKey, spiffe::Name};
use carrack_client::catalog::{NodeEntry, NodeServiceList, NodeServiceMap};
use carrack_http::response::Reply;
use carrack_server::service::catalog::entries::node_entry;
use serde::Serialize;

use super::{
    read::{CatalogRead, ListResponse},
    selection,
};
use crate::http::request::context::RequestContext;

/// `GET /v1/catalog/nodes`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<NodeEntry>> {
    let (read, view) = CatalogRead::start(&request, WatchKey::Catalog).await?;
    let reader = view.catalog_reader()?;

    let mut list = ListResponse::new(read);
    for node in reader.nodes() {
        list.extend([node_entry(node, request.server_identity())]).await?;
    }
    list.finish(&reader)
}

/// `GET /v1/catalog/node/<name>`. It covers one namespace, because IDs are not unique across namespaces.
pub(crate) async fn read(request: RequestContext) -> Reply<Option<NodeServiceMap>> {
    let index_by_id = |list: NodeServiceList| {
        let services = list.services.into_iter().map(|instance| (instance.id.clone(), instance)).collect();
        list.node.map(|node| NodeServiceMap { node, services })
    };
    read_node(&request, Some(request.namespace()?), index_by_id).await
}

/// `GET /v1/catalog/node-services/<name>`
pub(crate) async fn list_instances(request: RequestContext) -> Reply<NodeServiceList> {
    read_node(&request, selection::listed_namespace(&request), std::convert::identity).await
}

async fn read_node<T: Serialize>(
    request: &RequestContext,
    namespace: Option<Name>,
    to_body: fn(NodeServiceList) -> T,
) -> Reply<T> {
    let name = request.name("node name")?;
    let (mut read, view) = CatalogRead::start(request, WatchKey::Catalog).await?;
    let reader = view.catalog_reader()?;

    let mut services = Vec::new();
    for instance in reader.on_node(&name, namespace.as_ref()) {
        read.pace().await;
        let instance = instance.service_instance();
        if request.parameters.matches_filter(&instance)? {
            services.push(instance);
        }
    }

    let node = reader.node(&name).map(|node| node_entry(node, request.server_identity()));
    read.respond(&to_body(NodeServiceList { node, services }), &reader)
}
