//! The snapshots that are on their way to or from this server: how a server that joined, or was away for long, catches up.

use std::collections::BTreeMap;

use carrack_authority::{State, id::NodeId};
use carrack_raft::Transfer;
use serde::Serialize;

use super::{raft, replica_status::Standing};

/// A snapshot on its way.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct TransferEntry {
    from_node: String,
    to_node: String,
    /// The last entry of the log in it.
    last_index: u64,
    /// What has left its sender, or has arrived where this server receives it.
    bytes: u64,
    /// What it has in all; only its sender knows.
    bytes_total: Option<u64>,
    seconds: u64,
}

/// Those that are sent, then those that are received.
pub(crate) fn entries(state: &State, standing: &Standing) -> Vec<TransferEntry> {
    let own = standing.node;
    let sent = all(&standing.sending).map(|(to, transfer)| entry(state, own, to, transfer));
    let received = all(&standing.receiving).map(|(from, transfer)| entry(state, from, own, transfer));
    sent.chain(received).collect()
}

fn all(transfers: &BTreeMap<NodeId, Transfer>) -> impl Iterator<Item = (NodeId, Transfer)> {
    transfers.iter().map(|(node, transfer)| (*node, *transfer))
}

fn entry(state: &State, from: NodeId, to: NodeId, transfer: Transfer) -> TransferEntry {
    TransferEntry {
        from_node: raft::name(state, from),
        to_node: raft::name(state, to),
        last_index: transfer.last,
        bytes: transfer.bytes,
        bytes_total: transfer.bytes_in_all,
        seconds: transfer.since.as_secs(),
    }
}
