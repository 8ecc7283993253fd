//! The components of carrack's long-running roles: server, leader, agent, proxy and gateway.

pub mod audit;
pub mod backup;
pub mod consul;
pub mod leader;
pub mod server;
pub mod service;
