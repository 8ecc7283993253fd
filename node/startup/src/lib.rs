//! Assembles and starts a server or an agent. This is the only crate that wires the components together. The other
//! crates provide components that do not depend on the whole.

mod agent;
mod identity;
mod listeners;
mod other_servers;
mod recorded_addresses;
mod server;
mod start;
mod start_error;
mod tasks;
mod tls_clock;

pub use self::{
    agent::{Agent, AgentOptions, AgentPorts, AgentStartError},
    server::Server,
    start::StartMode,
    start_error::StartError,
};
