//! carrack's serialization formats: protobuf messages for the network, and versioned, checksummed envelopes for
//! storage.
//!
//! - The gRPC modules, such as [`raft`], [`agent`] and [`wan`], are generated from this crate's `proto/` directory.
//! - [`convert`] translates between those messages and the domain types of `carrack_authority`.
//! - [`lists`] transfers CRLs and the revoked leaves to agents as deltas.
//! - [`stored`] defines the format on disk. Start with [`stored::encode`] and [`stored::Kind`].

pub mod codec;
pub mod convert;
pub mod lists;
pub mod stored;

/// gRPC services and messages between the servers of one datacenter.
pub mod raft {
    tonic::include_proto!("carrack.raft.v1");
}

/// gRPC services and messages that a server provides to joining nodes, agents and clients.
pub mod server {
    tonic::include_proto!("carrack.server.v1");
}

/// gRPC services and messages that a server provides to agents.
pub mod agent {
    tonic::include_proto!("carrack.agent.v1");
}

/// gRPC services and messages between the servers of different datacenters.
pub mod wan {
    tonic::include_proto!("carrack.wan.v1");
}

/// Linkerd's identity service, which Linkerd proxies call to get certificates.
pub mod linkerd {
    tonic::include_proto!("io.linkerd.proxy.identity");
}

/// The SPIFFE Workload API.
pub mod workload {
    tonic::include_proto!("_");
}

/// The gRPC API that carrack's built-in proxy calls on the agent's Unix socket.
pub mod socket {
    tonic::include_proto!("carrack.socket.v1");

    /// The metadata with which `carrack proxy` requests only its own service's certificate from the Workload API.
    /// Agents before feature level 6 ignore it.
    pub const ONLY_SERVICE_KEY: &str = "carrack-only-service";
}

/// The messages of the service catalog, and the discovery service on the agent's Unix socket.
pub mod catalog {
    tonic::include_proto!("carrack.catalog.v1");
}

/// The data of transparent mTLS, and its service on a pod agent's Unix socket.
pub mod mesh {
    tonic::include_proto!("carrack.mesh.v1");
}

/// Live traffic and the state of proxies.
pub mod traffic {
    tonic::include_proto!("carrack.traffic.v1");
}

/// gRPC's health checking protocol.
pub mod grpc_health {
    tonic::include_proto!("grpc.health.v1");
}

pub use self::xds::{endpoint::v3 as envoy_endpoints, secret::v3 as envoy_secrets};

/// These modules mirror the protobuf packages, because the generated EDS code refers to SDS messages by relative path.
mod xds {
    pub(crate) mod secret {
        /// Envoy's Secret Discovery Service (SDS).
        pub mod v3 {
            tonic::include_proto!("envoy.service.secret.v3");
        }
    }

    pub(crate) mod endpoint {
        /// Envoy's Endpoint Discovery Service (EDS).
        pub mod v3 {
            tonic::include_proto!("envoy.service.endpoint.v3");
        }
    }
}

/// Envoy's external authorization service (`ext_authz`).
pub mod envoy_auth {
    tonic::include_proto!("envoy.service.auth.v3");

    /// The context extension that names the destination service in an authorization request, for a proxy that
    /// serves several.
    pub const SERVICE_EXTENSION: &str = "carrack.service";
    /// The context extension that marks the recheck of an open connection, so that it is not counted as a new one.
    pub const RECHECK_EXTENSION: &str = "carrack.again";
    /// The header in which Envoy forwards the client's certificate chain, and in which an application receives the
    /// client's identity.
    pub const CLIENT_CERTIFICATE: &str = "x-forwarded-client-cert";
    /// The response body for a denied client. It deliberately names no services or intentions.
    pub const DENIED: &str = "access denied: no intention allows this request\n";
}

/// Istio's CA service, which Istio proxies call to get certificates.
pub mod istio {
    tonic::include_proto!("istio.v1.auth");
}
