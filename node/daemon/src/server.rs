//! The parts of one server: where it issues, what it keeps true about itself, how it reaches other servers and datacenters. `assembly` puts
//! them together.

pub mod agent_feed;
pub mod cluster;
pub mod context;
pub mod enroll;
pub mod error_reason;
pub mod federation;
pub mod grpc_client;
pub mod issuance;
pub mod monitoring;
pub mod ports;
pub mod reconciler;

pub use self::ports::ServerPorts;
