//! Where a server or an agent is put together from its parts, and only here: every other crate holds parts that know nothing of the whole.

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
    start::Start,
    start_error::StartError,
};
