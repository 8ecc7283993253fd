//! Assembles and starts a server or a gateway. This is the only crate that wires a server's components together.
//! The other crates provide components that do not depend on the whole.
//!
//! Start reading at `start.rs`. A server opens its data directory and its key store, and determines its identity
//! (`identity.rs`, `formation.rs`). It then binds its listeners (`listeners.rs`), opens the Raft log, migrates old data
//! (`migration.rs`), starts serving, and spawns its background tasks (`tasks.rs`). `server.rs` has the shutdown sequence.

mod configured_files;
mod early_listeners;
mod formation;
mod gateway;
mod identity;
mod initial_setup;
mod injection;
mod key_store;
mod listeners;
mod migration;
mod other_servers;
mod recorded_addresses;
mod recover;
mod server;
mod start;
mod start_error;
mod tasks;
mod tls_clock;

pub use self::{
    configured_files::unusable_server_files,
    formation::PrimaryToken,
    gateway::{GatewayOptions, GatewayStartError, RunningGateway},
    recover::{RecoverError, RecoverOptions, Recovered, drill, recover},
    server::Server,
    start::{StartMode, advertised_addresses},
    start_error::StartError,
};
