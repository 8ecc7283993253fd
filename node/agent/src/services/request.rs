//! The request bodies of Consul's registration routes, for `carrack_base::json_body`.
//!
//! A field that starts with an underscore is only validated: clients may send it with its default value.

use std::collections::BTreeMap;

use carrack_client::value::{GoDuration, Unsupported, or_empty};
use serde::{Deserialize, Deserializer, de::Error};
use serde_json::Value;

/// The body of `service/register`, and the value of `Connect.SidecarService`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceRequest {
    pub(super) kind: Option<String>,
    #[serde(rename = "ID")]
    pub(super) id: Option<String>,
    pub(super) name: Option<String>,
    pub namespace: Option<String>,
    pub(super) address: Option<String>,
    #[serde(deserialize_with = "deserialize_port")]
    pub(super) port: u16,
    pub(super) tags: Vec<String>,
    pub(super) meta: BTreeMap<String, String>,
    pub(super) weights: WeightsRequest,
    pub(super) check: Option<CheckRequest>,
    pub(super) checks: Vec<Option<CheckRequest>>,
    pub(super) connect: ConnectRequest,
    pub(super) proxy: ProxyRequest,
    #[serde(rename = "AI")]
    _ai: Unsupported,
    _enable_tag_override: Unsupported,
    _locality: Unsupported,
    _partition: Unsupported,
    _ports: Unsupported,
    _socket_path: Unsupported,
    _tagged_addresses: Unsupported,
    _token: Unsupported,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct WeightsRequest {
    pub(super) passing: Option<u32>,
    pub(super) warning: Option<u32>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ConnectRequest {
    pub(super) native: bool,
    pub(super) sidecar_service: Option<Box<ServiceRequest>>,
    _proxy: Unsupported,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ProxyRequest {
    pub(super) destination_service_name: Option<String>,
    #[serde(rename = "DestinationServiceID")]
    pub(super) destination_service_id: Option<String>,
    pub(super) local_service_address: Option<String>,
    #[serde(deserialize_with = "deserialize_port")]
    pub(super) local_service_port: u16,
    pub(super) mode: Option<String>,
    pub(super) config: BTreeMap<String, Value>,
    pub(super) upstreams: Vec<UpstreamRequest>,
    _expose: ExposeRequest,
    pub(super) mesh_gateway: MeshGatewayRequest,
    _access_logs: Unsupported,
    _envoy_extensions: Unsupported,
    _local_service_ports: Unsupported,
    _local_service_socket_path: Unsupported,
    #[serde(rename = "MutualTLSMode")]
    _mutual_tls_mode: Unsupported,
    _transparent_proxy: Unsupported,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct UpstreamRequest {
    pub(super) destination_type: Option<String>,
    pub(super) destination_namespace: String,
    pub(super) destination_name: String,
    pub(super) datacenter: String,
    pub(super) local_bind_address: String,
    #[serde(deserialize_with = "deserialize_port")]
    pub(super) local_bind_port: u16,
    pub(super) config: BTreeMap<String, Value>,
    pub(super) mesh_gateway: MeshGatewayRequest,
    _centrally_configured: Unsupported,
    _destination_partition: Unsupported,
    _destination_peer: Unsupported,
    _destination_port: Unsupported,
    _local_bind_socket_mode: Unsupported,
    _local_bind_socket_path: Unsupported,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ExposeRequest {
    _checks: Unsupported,
    _paths: Unsupported,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct MeshGatewayRequest {
    #[serde(deserialize_with = "or_empty")]
    pub(super) mode: Option<String>,
}

/// The definition of a check.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CheckRequest {
    #[serde(rename = "ID")]
    pub(super) id: Option<String>,
    #[serde(rename = "CheckID")]
    pub(super) check_id: Option<String>,
    pub(super) name: Option<String>,
    pub(super) notes: String,
    pub(super) status: Option<String>,
    #[serde(rename = "TTL")]
    pub(super) ttl: GoDuration,
    #[serde(rename = "TCP")]
    pub(super) tcp: Option<String>,
    #[serde(rename = "HTTP")]
    pub(super) http: Option<String>,
    pub(super) method: Option<String>,
    pub(super) header: BTreeMap<String, Vec<String>>,
    #[serde(rename = "TLSSkipVerify")]
    pub(super) tls_skip_verify: bool,
    pub(super) alias_service: Option<String>,
    pub(super) interval: GoDuration,
    pub(super) timeout: GoDuration,
    pub(super) deregister_critical_service_after: GoDuration,
    pub(super) success_before_passing: u32,
    pub(super) failures_before_warning: u32,
    pub(super) failures_before_critical: u32,
    pub(super) output_max_size: usize,
    /// Any value is accepted, but only `true` and `false` have a meaning.
    pub(super) disable_redirects: Value,
    #[serde(rename = "GRPC", deserialize_with = "or_empty")]
    pub(super) grpc: Option<String>,
    #[serde(rename = "GRPCUseTLS", deserialize_with = "or_empty")]
    pub(super) grpc_use_tls: bool,
    #[serde(rename = "TLSServerName", deserialize_with = "or_empty")]
    pub(super) tls_server_name: Option<String>,
    _alias_node: Unsupported,
    _args: Unsupported,
    _body: Unsupported,
    #[serde(rename = "DockerContainerID")]
    _docker_container_id: Unsupported,
    #[serde(rename = "H2PING")]
    _h2_ping: Unsupported,
    #[serde(rename = "H2PingUseTLS")]
    _h2_ping_use_tls: Unsupported,
    #[serde(rename = "OSService")]
    _os_service: Unsupported,
    _script: Unsupported,
    _script_args: Unsupported,
    _shell: Unsupported,
    #[serde(rename = "TCPUseTLS")]
    _tcp_use_tls: Unsupported,
    #[serde(rename = "UDP")]
    _udp: Unsupported,
}

/// The fields that the body of `check/register` has in addition to a [`CheckRequest`].
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CheckOwner {
    #[serde(rename = "ServiceID")]
    pub(super) service_id: Option<String>,
    pub namespace: Option<String>,
    _partition: Unsupported,
}

/// The body of `check/update`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CheckUpdate {
    pub status: String,
    pub output: String,
}

/// Reads a port as a `u32`, for which request bodies may also use `"80"` and `80.0`.
fn deserialize_port<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u16, D::Error> {
    let port = u32::deserialize(deserializer).ok().and_then(|number| number.try_into().ok());
    port.ok_or_else(|| D::Error::custom("an integer from 0 to 65535"))
}
