//! The components of a server: issuance, the services behind the API, the leader's tasks, and communication with other
//! servers and datacenters. The `startup` crate assembles them.

pub mod acme;
pub mod agent_feed;
pub mod audit;
pub mod backup;
pub mod cluster;
pub mod consul;
pub mod context;
pub mod crl;
pub mod enroll;
pub mod federation;
pub mod https_certificate;
pub mod issuance;
pub mod key_encryption;
pub mod leader;
pub mod monitoring;
pub mod ports;
pub mod reconciler;
pub mod service;

pub use self::ports::ServerPorts;
