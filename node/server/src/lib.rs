//! The components of a server: issuance, the services behind the API, the leader's tasks, and communication with other
//! servers and datacenters. The `startup` crate assembles them.
//!
//! Read the modules in this order:
//!
//! 1. [`context`] holds the components that request handlers and tasks share.
//! 2. [`issuance::service`] verifies a CSR, signs the leaf, and commits its record before it returns the certificate.
//! 3. [`service`] implements the other API operations.
//! 4. [`reconciler`] runs background tasks. A task observes the replicated state, takes one step, and observes again.
//!    Most of them are in [`leader`].
//! 5. [`enroll`] admits new servers, [`federation`] connects datacenters, and [`status`] reports problems.
//! 6. [`keys`] is the only way to a private key.

pub mod acme;
pub mod agent_feed;
pub mod audit;
pub mod backup;
pub mod catalog;
pub mod cluster;
pub mod consul;
pub mod context;
pub mod crl;
pub mod enroll;
pub mod federation;
pub mod http_error;
pub mod https_certificate;
pub mod issuance;
pub mod key_encryption;
pub mod keys;
pub mod leader;
pub mod monitoring;
pub mod pod_watch;
pub mod ports;
pub mod reconciler;
pub mod service;
pub mod settings;
pub mod status;

pub use self::ports::ServerPorts;
