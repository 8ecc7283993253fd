//! Reports the Raft snapshot transfers to and from this server. A server catches up from a snapshot when it joins or
//! after a long outage.

use std::collections::BTreeMap;

use carrack_authority::{State, id::NodeId};
use carrack_client::status::SnapshotTransfer;
use carrack_raft::Transfer;

use super::replica::ReplicaSummary;
use crate::cluster::quorum_check::name as server_name;

/// Returns the outgoing transfers, followed by the incoming ones.
pub(super) fn entries(state: &State, summary: &ReplicaSummary) -> Vec<SnapshotTransfer> {
    let own = summary.node;
    let sent = all(&summary.sending).map(|(to, transfer)| entry(state, own, to, transfer));
    let received = all(&summary.receiving).map(|(from, transfer)| entry(state, from, own, transfer));
    sent.chain(received).collect()
}

fn all(transfers: &BTreeMap<NodeId, Transfer>) -> impl Iterator<Item = (NodeId, Transfer)> {
    transfers.iter().map(|(node, transfer)| (*node, *transfer))
}

fn entry(state: &State, from: NodeId, to: NodeId, transfer: Transfer) -> SnapshotTransfer {
    SnapshotTransfer {
        from_node: server_name(state, from),
        to_node: server_name(state, to),
        last_index: transfer.last,
        bytes: transfer.bytes,
        bytes_total: transfer.bytes_in_all,
        seconds: transfer.since.as_secs(),
    }
}
