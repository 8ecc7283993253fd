//! A service instance in Consul's JSON format. The catalog routes and the agent's routes share it.

use std::collections::BTreeMap;

use carrack_authority::{
    catalog::{Definition, InstanceKind},
    spiffe::Name,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::value::is_default;

/// A registered instance of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceInstance {
    /// `connect-proxy` or `mesh-gateway`. Absent for an ordinary service.
    #[serde(skip_serializing_if = "is_default")]
    pub kind: String,
    /// The instance's ID, which is unique within its node and namespace.
    #[serde(rename = "ID")]
    pub id: String,
    /// The service name, without its namespace.
    pub service: String,
    /// The service's namespace. Absent for `default`.
    #[serde(skip_serializing_if = "is_default")]
    pub namespace: String,
    /// The tags from the registration.
    pub tags: Vec<String>,
    /// The metadata from the registration.
    pub meta: BTreeMap<String, String>,
    /// The instance's address. If it is empty, clients use the node's address.
    pub address: String,
    /// The instance's port, or 0 if it has none.
    pub port: u16,
    /// The load balancing weights.
    pub weights: ServiceWeights,
    /// Always `false`.
    pub enable_tag_override: bool,
    /// The destination of a `connect-proxy`. Empty for other kinds.
    pub proxy: ServiceProxy,
    /// Whether the instance terminates mTLS itself.
    pub connect: ServiceConnect,
    /// The Raft index of the registration. Only the catalog returns it.
    #[serde(skip_serializing_if = "is_default")]
    pub create_index: u64,
    /// The Raft index of the last change to the instance or its checks. Only the catalog returns it.
    #[serde(skip_serializing_if = "is_default")]
    pub modify_index: u64,
    /// The value for `?hash=`. Only an agent returns it.
    #[serde(skip_serializing_if = "is_default")]
    pub content_hash: String,
    /// The instance's datacenter. Only an agent returns it.
    #[serde(skip_serializing_if = "is_default")]
    pub datacenter: String,
}

/// The load balancing weights of an instance. All instances have equal weights.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceWeights {
    /// Always 1.
    pub passing: u32,
    /// Always 1.
    pub warning: u32,
}

/// The settings of a proxy. The catalog stores only its destination, and the other fields stay on its agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceProxy {
    /// The service for which the proxy accepts mTLS.
    #[serde(skip_serializing_if = "is_default")]
    pub destination_service_name: String,
    /// The ID of the instance behind the proxy.
    #[serde(rename = "DestinationServiceID", skip_serializing_if = "is_default")]
    pub destination_service_id: String,
    /// The address to which the proxy relays inbound connections.
    #[serde(skip_serializing_if = "is_default")]
    pub local_service_address: String,
    /// The port to which the proxy relays inbound connections.
    #[serde(skip_serializing_if = "is_default")]
    pub local_service_port: u16,
    /// Settings that only the proxy interprets.
    #[serde(skip_serializing_if = "is_default")]
    pub config: BTreeMap<String, serde_json::Value>,
    /// The services that the proxy connects to.
    #[serde(skip_serializing_if = "is_default")]
    pub upstreams: Vec<ServiceUpstream>,
}

/// A local listener of a proxy, and the service that it connects to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceUpstream {
    /// `service` or `prepared_query`.
    pub destination_type: String,
    /// The destination's namespace, if the registration names one.
    #[serde(skip_serializing_if = "is_default")]
    pub destination_namespace: String,
    /// The name of the service or query.
    pub destination_name: String,
    /// The destination's datacenter, if the registration names one.
    #[serde(skip_serializing_if = "is_default")]
    pub datacenter: String,
    /// The listener's address, if the registration names one.
    #[serde(skip_serializing_if = "is_default")]
    pub local_bind_address: String,
    /// The listener's port.
    pub local_bind_port: u16,
    /// Settings that only the proxy interprets.
    #[serde(skip_serializing_if = "is_default")]
    pub config: BTreeMap<String, serde_json::Value>,
}

/// How an instance without a proxy takes part in the mesh.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceConnect {
    /// Whether the instance terminates mTLS itself.
    pub native: bool,
}

impl Default for ServiceWeights {
    fn default() -> Self {
        Self { passing: 1, warning: 1 }
    }
}

impl From<&Definition> for ServiceInstance {
    fn from(definition: &Definition) -> Self {
        let mut instance = Self {
            id: definition.id.to_string(),
            service: definition.service.local().into(),
            namespace: namespace_field(&definition.service),
            tags: definition.tags.clone(),
            meta: definition.meta.iter().cloned().collect(),
            address: definition.address.clone().unwrap_or_default(),
            port: definition.port,
            ..Self::default()
        };

        match &definition.kind {
            InstanceKind::Plain => {}
            InstanceKind::Native => instance.connect.native = true,
            InstanceKind::Gateway => instance.kind = "mesh-gateway".into(),
            InstanceKind::Proxy(target) => {
                instance.kind = "connect-proxy".into();
                instance.proxy.destination_service_name = target.service.local().into();
                instance.proxy.destination_service_id = target.instance.as_deref().unwrap_or_default().into();
            }
        }

        instance
    }
}

/// Returns the namespace of a service, or an empty string for `default`.
pub(super) fn namespace_field(service: &Name) -> String {
    let namespace = service.to_namespace();
    if namespace.is_default() { String::new() } else { namespace.to_string() }
}
