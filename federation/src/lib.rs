//! Federation between the datacenters of one trust domain. The primary signs issuers for the secondaries and streams
//! its tables to them. A secondary generates its own keys, requests issuers and replicates the tables. It keeps working
//! without the primary until its issuers expire.
//!
//! Architecture Invariant: this crate depends on neither Raft nor the network. It uses both through traits (ports).

pub mod ports;
pub mod primary;
pub mod secondary;
pub mod takeover;
#[cfg(test)]
mod testing;

pub use ports::{
    Announcement, IssuerSigner, Log, LogError, PrimaryPort, ReplicationMessage, ReplicationStream, TableDigests,
    WanError,
};
