//! The components of a server: issuance, reconciliation of its own state, and communication with other servers and
//! datacenters. The `startup` crate assembles them.

pub mod acme;
pub mod agent_feed;
pub mod cluster;
pub mod context;
pub mod crl;
pub mod enroll;
pub mod federation;
pub mod https_certificate;
pub mod issuance;
pub mod key_encryption;
pub mod monitoring;
pub mod ports;
pub mod reconciler;

pub use self::ports::ServerPorts;
