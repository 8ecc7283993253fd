//! The messages of `envoy.config.endpoint.v3` that lead to an endpoint's health status, with Envoy's field numbers.

use carrack_proto::envoy_endpoints::{Endpoint, Policy};
use prost::{Enumeration, Message};

#[derive(Clone, PartialEq, Message)]
pub(super) struct ClusterLoadAssignment {
    /// The resource name that the client requested.
    #[prost(string, tag = "1")]
    pub(super) cluster_name: String,
    #[prost(message, repeated, tag = "2")]
    pub(super) endpoints: Vec<LocalityLbEndpoints>,
    #[prost(message, optional, tag = "4")]
    pub(super) policy: Option<Policy>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct LocalityLbEndpoints {
    #[prost(message, repeated, tag = "2")]
    pub(super) lb_endpoints: Vec<LbEndpoint>,
    /// Envoy prefers the lowest number.
    #[prost(uint32, tag = "5")]
    pub(super) priority: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct LbEndpoint {
    #[prost(message, optional, tag = "1")]
    pub(super) endpoint: Option<Endpoint>,
    #[prost(enumeration = "HealthStatus", tag = "2")]
    pub(super) health_status: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub(super) enum HealthStatus {
    /// Envoy treats the endpoint as healthy.
    Unknown = 0,
    Degraded = 5,
}
