//! The wire (protobuf) and the store (versioned, checksummed envelopes).

pub mod codec;
pub mod convert;
pub mod stored;

/// The services and messages between the servers of one datacenter.
pub mod raft {
    tonic::include_proto!("carrack.raft.v1");
}

/// The services and messages that a server offers to joiners, agents and clients.
pub mod server {
    tonic::include_proto!("carrack.server.v1");
}

/// The services and messages that a server offers to agents.
pub mod agent {
    tonic::include_proto!("carrack.agent.v1");
}

/// The services and messages between the servers of different datacenters.
pub mod wan {
    tonic::include_proto!("carrack.wan.v1");
}

/// The identity service of Linkerd, as its proxies call it.
pub mod linkerd {
    tonic::include_proto!("io.linkerd.proxy.identity");
}

/// SPIFFE's Workload API, as its clients call it.
pub mod workload {
    tonic::include_proto!("_");
}

/// What carrack's own proxy asks at the agent's socket.
pub mod socket {
    tonic::include_proto!("carrack.socket.v1");
}

/// Envoy's discovery of secrets.
pub mod envoy_secrets {
    tonic::include_proto!("envoy.service.secret.v3");
}

/// Envoy's external authorisation.
pub mod envoy_auth {
    tonic::include_proto!("envoy.service.auth.v3");
}

/// The CA of Istio, as its proxies call it.
pub mod istio {
    tonic::include_proto!("istio.v1.auth");
}
