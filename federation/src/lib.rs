//! Federation between the datacenters of one trust domain. The primary signs issuers for the secondaries and streams
//! its tables to them. A secondary generates its own keys, requests issuers and replicates the tables. It keeps working
//! without the primary until its issuers expire.
//!
//! - [`primary`] handles the requests of secondaries. Start with [`primary::stream_table`].
//! - [`secondary`] runs on a secondary's leader. [`secondary::SecondaryMachine`] decides what to do, and
//!   [`secondary::run`] performs the IO.
//! - [`takeover`] has the steps that follow the loss of the primary.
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
