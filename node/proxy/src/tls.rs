//! The TLS of the mesh: mutual TLS between proxies, and the server names by which gateways route it.

pub mod client_hello;
pub mod mesh;
pub mod server_name;
