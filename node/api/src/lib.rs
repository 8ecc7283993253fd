//! The client-facing APIs: HTTP, gRPC, ACME, the agent's socket and the CA protocols of other service meshes. Untrusted
//! input is parsed into validated types here, before any other code uses it.

mod acme;
mod audited_rpc;
pub mod grpc;
pub mod http;
pub mod mesh_ca;
mod rpcs;
pub mod socket;
pub mod wan;
