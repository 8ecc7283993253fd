//! The client-facing APIs: HTTP, gRPC, the agent's socket and the CA protocols of other service meshes. Untrusted input
//! is parsed into validated types here, before any other code uses it.

pub mod audit_objects;
mod audited_rpc;
pub mod grpc;
pub mod http;
pub mod mesh_ca;
pub mod pod_signer;
mod rpcs;
pub mod service;
pub mod socket;
pub mod wan;
