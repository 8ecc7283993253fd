//! The status of a secondary's replication from, and requests to, the primary, as shown to operators.

use std::collections::BTreeMap;

use carrack_authority::{
    federation::Table,
    id::{NodeId, Revision},
    state::RefusedRoots,
};
use tokio::time::Instant;

use super::lost_withdrawals::LostWithdrawals;
use crate::ports::WanError;

/// The reason why one of the primary's tables is not being replicated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    /// The request to the primary failed.
    #[error(transparent)]
    Wan(WanError),
    /// Any other cause, as a message for the operator.
    #[error("{0}")]
    Other(String),
}

/// The status of one table's replication stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamStatus {
    /// Whether a message has been received since the stream was opened.
    pub is_open: bool,
    /// When the last message was received.
    pub last_contact: Option<Instant>,
    /// The primary's revision in the last message.
    pub primary_revision: Revision,
    /// The replication lag in revisions at the last message. Nonzero only while part of the table is still to be sent.
    pub lag: u64,
    /// The reason why the stream is closed or its last update was not applied.
    pub last_error: Option<StreamError>,
}

/// The federation status of a secondary, as known to its leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecondaryStatus {
    /// The status of each table's replication stream.
    pub streams: BTreeMap<Table, StreamStatus>,
    /// The error from each server's last issuer request, if it failed.
    pub unsigned: BTreeMap<NodeId, String>,
    /// The error from the last attempt to report this datacenter's addresses and server CA, if it failed.
    pub unannounced: Option<String>,
    /// The reason why the primary's roots are rejected, if they are.
    pub refused_roots: Option<RefusedRoots>,
    /// The error from the last attempt to report this datacenter's rotation status, if it failed.
    pub report_error: Option<String>,
    pub lost_withdrawals: LostWithdrawals,
}
