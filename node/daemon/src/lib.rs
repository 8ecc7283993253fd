//! The parts of a server, its leader, an agent and a proxy.

#![expect(missing_docs, reason = "only this workspace uses it as a library: a comment says what the code cannot")]

pub mod agent;
pub mod leader;
pub mod proxy;
pub mod server;
