//! The harness that runs real `carrack` processes for the black-box tests and benchmarks. Tests wait for conditions
//! with a timeout. When a test fails, the harness prints the servers' logs.
//!
//! Start with [`cluster::Cluster`], which forms a datacenter of [`server::Server`] processes. A test then runs CLI
//! commands with [`command::Carrack`], calls the API with [`http::Http`], and polls for a result with [`wait::until`].

pub mod acme;
pub mod agent;
pub mod apiserver;
pub mod audit;
pub mod backup;
pub mod binary;
pub mod cluster;
pub mod command;
pub mod csr;
pub mod directory;
pub mod discovery;
pub mod file_program;
pub mod foreign;
pub mod gnutls;
pub mod grpc;
pub mod http;
pub mod in_process;
pub mod issuance;
pub mod json;
pub mod key_encryption;
pub mod kubernetes;
pub mod leaf;
pub mod load;
pub mod mesh;
pub mod mesh_ca;
pub mod needles;
pub mod nested_json;
pub mod node_pods;
pub mod oidc;
pub mod openssl;
pub mod platform;
pub mod ports;
pub mod processes;
pub mod program;
pub mod proxy;
pub mod raft_timing;
pub mod rapid_reset;
pub mod raw;
pub mod released;
pub mod renewal;
pub mod revocation;
pub mod roots;
pub mod rotation;
pub mod round_robin;
pub mod script;
pub mod server;
pub mod small_disk;
pub mod socket;
pub mod stall;
pub mod status;
pub mod steady;
pub mod tls;
pub mod tokens;
pub mod vault_server;
pub mod wait;
pub mod wan;
