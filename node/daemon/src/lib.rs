//! The parts of a server, its leader, an agent and a proxy.

pub mod agent;
pub mod leader;
pub mod proxy;
pub mod server;
