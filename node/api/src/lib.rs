//! A server's APIs: HTTP, gRPC, ACME and the CA protocols of other service meshes. Untrusted input is
//! parsed into validated types here, before any other code uses it.
//!
//! # Where to start
//!
//! - [`http`] is the Consul-compatible HTTP API. `http::routes` lists every route with its permission and handler.
//!   `http::dispatch` checks the caller and calls the handler, which reads the state and proposes commands through a
//!   `RequestContext`.
//! - [`grpc`] serves joins, the agents' subscription streams, and requests for leaf certificates.
//! - [`wan`] serves the servers of other datacenters.
//! - [`mesh_ca`] issues certificates to Istio and Linkerd proxies.
//! - [`injection`] is the Kubernetes admission webhook that adds sidecars to pods.

mod acme;
mod audited_rpc;
pub mod grpc;
pub mod http;
pub mod injection;
pub mod mesh_ca;
pub mod wan;
