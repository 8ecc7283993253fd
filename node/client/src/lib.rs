//! The request and response types of carrack's HTTP API, and a client for it. The server uses the same types.
//!
//! Build a [`Request`] from one of the [`endpoints`], and pass it to [`Client::send`]. Most response fields have
//! defaults, so that a client can also read the responses of older and newer servers.
//!
//! To run this example, start `carrack dev`, source its `env` file, and run `cargo run -p carrack-client --example roots`.
#![doc = concat!("```no_run\n", include_str!("../examples/roots.rs"), "```")]

pub mod acl;
pub mod acme;
pub mod agent_settings;
pub mod audit;
pub mod backup;
pub mod ca;
pub mod catalog;
mod client;
pub mod cluster;
pub mod diagnosis;
mod endpoint;
pub mod endpoints;
pub mod error_reason;
pub mod federation;
pub mod header;
pub mod import;
pub mod intention;
pub mod live_traffic;
pub mod mtls;
pub mod node;
pub mod oidc;
pub mod omission;
mod request;
pub mod status;
pub mod switchover;
pub mod url;
pub mod value;
pub mod vault;
pub mod warning;

pub use self::{
    client::{Client, ClientError, Refusal},
    endpoint::{Endpoint, Operation, Parameter, ParameterType},
    request::{Preserved, Request, Response},
};
