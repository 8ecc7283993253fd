//! The responses of Consul's catalog and health routes.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{HealthCheck, ServiceConnect, ServiceInstance, ServiceProxy, ServiceWeights};
use crate::value::is_default;

/// The tags of each service, combined over its instances.
pub type TagsByService = BTreeMap<String, Vec<String>>;

/// A host with at least one registered instance.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeEntry {
    /// The node's UUID, which is derived from the trust domain, the datacenter and the node's name.
    #[serde(rename = "ID")]
    pub id: String,
    /// The node's name.
    pub node: String,
    /// The IP address that the node's agent advertises.
    pub address: String,
    /// The node's datacenter.
    pub datacenter: String,
    /// The node's address under the tags `lan` and `wan`, and under both with the suffix `_ipv4` or `_ipv6`.
    pub tagged_addresses: BTreeMap<String, String>,
    /// Always empty.
    pub meta: BTreeMap<String, String>,
    /// The Raft index at which the node's first instance was registered.
    pub create_index: u64,
    /// The Raft index of the last change to the node's instances, address or connectivity.
    pub modify_index: u64,
}

/// An instance with its node and its health checks.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct HealthEntry {
    /// The instance's node.
    pub node: NodeEntry,
    /// The instance.
    pub service: ServiceInstance,
    /// The node's `serfHealth` check, followed by the instance's checks.
    pub checks: Vec<HealthCheck>,
}

/// A node with a map of its instances.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeServiceMap {
    /// The node.
    pub node: NodeEntry,
    /// The instances, by ID.
    pub services: BTreeMap<String, ServiceInstance>,
}

/// A node with a list of its instances.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeServiceList {
    /// The node, or `null` if it is not in the catalog.
    pub node: Option<NodeEntry>,
    /// The instances, sorted by namespace and ID.
    pub services: Vec<ServiceInstance>,
}

/// An instance and its node in one flat object, without health checks.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CatalogEntry {
    /// The node's UUID, which is derived from the trust domain, the datacenter and the node's name.
    #[serde(rename = "ID")]
    pub id: String,
    /// The node's name.
    pub node: String,
    /// The IP address that the node's agent advertises.
    pub address: String,
    /// The node's datacenter.
    pub datacenter: String,
    /// The node's address under the tags `lan` and `wan`, and under both with the suffix `_ipv4` or `_ipv6`.
    pub tagged_addresses: BTreeMap<String, String>,
    /// Always empty.
    pub node_meta: BTreeMap<String, String>,
    /// `connect-proxy` or `mesh-gateway`. Empty for an ordinary service.
    pub service_kind: String,
    /// The instance's ID, which is unique within its node and namespace.
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    /// The service name, without its namespace.
    pub service_name: String,
    /// The service's namespace. Absent for `default`.
    #[serde(skip_serializing_if = "is_default")]
    pub namespace: String,
    /// The tags from the registration.
    pub service_tags: Vec<String>,
    /// The metadata from the registration.
    pub service_meta: BTreeMap<String, String>,
    /// The instance's address. If it is empty, clients use `Address`.
    pub service_address: String,
    /// The instance's port, or 0 if it has none.
    pub service_port: u16,
    /// The load balancing weights.
    pub service_weights: ServiceWeights,
    /// Always `false`.
    pub service_enable_tag_override: bool,
    /// The destination of a `connect-proxy`. Empty for other kinds.
    pub service_proxy: ServiceProxy,
    /// Whether the instance terminates mTLS itself.
    pub service_connect: ServiceConnect,
    /// The Raft index of the registration.
    pub create_index: u64,
    /// The Raft index of the last change to the instance or its checks.
    pub modify_index: u64,
}

impl CatalogEntry {
    pub fn new(node: NodeEntry, instance: ServiceInstance) -> Self {
        Self {
            id: node.id,
            node: node.node,
            address: node.address,
            datacenter: node.datacenter,
            tagged_addresses: node.tagged_addresses,
            node_meta: node.meta,
            service_kind: instance.kind,
            service_id: instance.id,
            service_name: instance.service,
            namespace: instance.namespace,
            service_tags: instance.tags,
            service_meta: instance.meta,
            service_address: instance.address,
            service_port: instance.port,
            service_weights: instance.weights,
            service_enable_tag_override: instance.enable_tag_override,
            service_proxy: instance.proxy,
            service_connect: instance.connect,
            create_index: instance.create_index,
            modify_index: instance.modify_index,
        }
    }
}
