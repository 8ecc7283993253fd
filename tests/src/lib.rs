//! The harness that runs real `carrack` processes for the black-box tests and benches: nothing of it reaches into a
//! server. What a test waits for is a condition with a deadline; when one fails, the servers' logs are shown.

pub mod agent;
pub mod apiserver;
pub mod binary;
pub mod cluster;
pub mod command;
pub mod csr;
pub mod foreign;
pub mod gnutls;
pub mod grpc;
pub mod http;
pub mod in_process;
pub mod issuance;
pub mod kubernetes;
pub mod leaf;
pub mod load;
pub mod mesh;
pub mod mesh_ca;
pub mod openssl;
pub mod platform;
pub mod ports;
pub mod program;
pub mod proxy;
pub mod raw;
pub mod released;
pub mod renewal;
pub mod resets;
pub mod script;
pub mod server;
pub mod small_disk;
pub mod socket;
pub mod steady;
pub mod tls;
pub mod vault_server;
pub mod wait;
pub mod wan;
