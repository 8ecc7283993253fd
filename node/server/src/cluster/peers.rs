//! The directory of this datacenter's other servers. It authorizes peers against the membership records and tracks
//! their addresses. If a server moves while no quorum can record it, its new address is learned from that server or
//! from others.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, OnceLock},
};

use arc_swap::ArcSwap;
use carrack_authority::{
    State,
    cluster::member::MEMBERS_MAX,
    id::{NodeId, StoreId},
    state::ClusterState,
    time::Timestamp,
};
use carrack_base::{log, tls::peer::PeerRefusal};
use carrack_raft::ports::{PeerDirectory, PeerRejection};
use parking_lot::Mutex;
use uuid::Uuid;

/// Maximum number of servers with learned addresses: the known members, plus as many again that joined while this
/// server was down.
const LEARNED_PEERS_MAX: usize = 2 * MEMBERS_MAX;
/// Maximum number of learned addresses per server. Every connection to the server tries all of them.
const LEARNED_ADDRESSES_MAX: usize = 4;

/// The `host:port` addresses at which other servers of the datacenter reach a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeerAddresses {
    pub raft: String,
    pub grpc: String,
}

/// The members in this server's last applied state, and their learned addresses.
pub struct Peers {
    own: NodeId,
    cluster: Uuid,
    state: ArcSwap<ClusterState>,
    learned: Mutex<BTreeMap<NodeId, LearnedAddresses>>,
    /// The servers that present an expired certificate although it has been replaced, each with its expiry.
    outdated: Mutex<BTreeMap<NodeId, Timestamp>>,
    /// The message from another server that reported this server's removal. A removed server's ID is never reused.
    removal: OnceLock<String>,
}

/// The addresses of a server that were learned through peer discovery. They apply only while its membership record is
/// unchanged, because a changed record is newer.
#[derive(Default)]
struct LearnedAddresses {
    recorded: Option<PeerAddresses>,
    /// The addresses, most recent first.
    addresses: Vec<PeerAddresses>,
}

impl Peers {
    pub fn new(own: NodeId, cluster: Uuid) -> Self {
        Self {
            own,
            cluster,
            state: ArcSwap::from_pointee(ClusterState::default()),
            learned: Mutex::default(),
            outdated: Mutex::default(),
            removal: OnceLock::new(),
        }
    }

    /// Records that another server has reported this server's removal. From then on, this server serves no requests.
    pub(crate) fn record_removal(&self, text: String) {
        if self.removal.get().is_none() {
            log::error!("{text}");
        }
        self.removal.get_or_init(|| text);
    }

    /// Returns the removal message if this server was removed from the cluster and therefore serves no requests.
    pub fn removal(&self) -> Option<&str> {
        self.removal.get().map(String::as_str)
    }

    /// Records the result of dialing a server. A server that presents an expired certificate although it was issued a
    /// newer one is running from an old copy of its data directory.
    pub(crate) fn record_dial_result<T>(&self, node: NodeId, result: &io::Result<T>) {
        let mut outdated = self.outdated.lock();
        match result.as_ref().map_err(PeerRefusal::find_in) {
            Ok(_) => drop(outdated.remove(&node)),
            Err(Some(PeerRefusal::Expired { node, not_after })) => drop(outdated.insert(*node, *not_after)),
            Err(_) => {}
        }
    }

    /// Returns the expiry of the outdated certificate that a server presents instead of its newer one.
    pub fn outdated(&self, node: NodeId) -> Option<Timestamp> {
        self.outdated.lock().get(&node).copied()
    }

    /// Updates the membership from the applied state.
    pub fn update(&self, state: &State) {
        self.state.store(Arc::new(state.cluster().clone()));
    }

    /// Records a learned address of a server. A server's own report replaces all earlier ones. The address is only a
    /// hint: the peer at that address must still authenticate with its certificate.
    pub(crate) fn learn_address(&self, node: NodeId, address: PeerAddresses, is_self_reported: bool) {
        if node == self.own {
            return;
        }

        let recorded = self.recorded(node);
        let mut learned = self.learned.lock();
        if learned.len() >= LEARNED_PEERS_MAX && !learned.contains_key(&node) {
            return;
        }

        let known = learned.entry(node).or_default();
        if known.recorded != recorded || is_self_reported {
            *known = LearnedAddresses { recorded, addresses: Vec::new() };
        }
        if known.recorded.as_ref() != Some(&address) && !known.addresses.contains(&address) {
            log::info!(%node, raft = address.raft, grpc = address.grpc, "a server's address differs from its recorded address");
            known.addresses.insert(0, address);
            known.addresses.truncate(LEARNED_ADDRESSES_MAX);
        }
    }

    /// Returns a server's learned addresses, most recent first, excluding the recorded one.
    pub(crate) fn learned_addresses(&self, node: NodeId) -> Vec<PeerAddresses> {
        let recorded = self.recorded(node);
        let learned = self.learned.lock();
        let known = learned.get(&node).filter(|known| known.recorded == recorded);
        known.map(|known| known.addresses.clone()).unwrap_or_default()
    }

    /// Returns every server that has learned addresses.
    pub(crate) fn learned_peers(&self) -> Vec<NodeId> {
        self.learned.lock().keys().copied().collect()
    }

    fn recorded(&self, node: NodeId) -> Option<PeerAddresses> {
        let state = self.state.load();
        let addresses = &state.member(node)?.addresses;
        Some(PeerAddresses { raft: addresses.raft.clone(), grpc: addresses.grpc.clone() })
    }
}

impl PeerDirectory for Peers {
    /// Accepts an unknown server on the strength of its certificate, because it may have been admitted after this
    /// server's last applied entry. Always rejects a removed server, and a server whose store ID differs from the
    /// recorded one.
    fn check(&self, node: NodeId, store: StoreId, cluster: Uuid) -> Result<(), PeerRejection> {
        if cluster != self.cluster {
            return Err(PeerRejection::OtherCluster { found: cluster, expected: self.cluster });
        }

        let state = self.state.load();
        if let Some(removed) = state.removed_member(node) {
            let reason =
                format!("the server was removed at {}, and its node ID is never used again", removed.removed_at);
            return Err(PeerRejection::NotMember { node, reason });
        }
        match state.member(node) {
            Some(member) if member.store != store => {
                Err(PeerRejection::OtherStore { node, found: store, expected: member.store })
            }
            _ => Ok(()),
        }
    }

    fn address(&self, node: NodeId) -> Option<String> {
        self.state.load().member(node).map(|member| member.addresses.raft.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(number: u64) -> PeerAddresses {
        PeerAddresses { raft: format!("h{number}:8300"), grpc: format!("h{number}:8503") }
    }

    #[test]
    fn self_reported_address_replaces_learned_ones_and_the_lists_are_bounded() {
        let peers = Peers::new(NodeId(1), Uuid::nil());
        (1..=9).for_each(|number| peers.learn_address(NodeId(2), address(number), false));
        peers.learn_address(NodeId(2), address(9), false);
        assert_eq!(peers.learned_addresses(NodeId(2)), [9, 8, 7, 6].map(address));

        peers.learn_address(NodeId(2), address(3), true);
        assert_eq!(peers.learned_addresses(NodeId(2)), [address(3)]);

        peers.learn_address(NodeId(1), address(5), false);
        assert_eq!(peers.learned_addresses(NodeId(1)), [], "a server must not learn its own address");

        (10..100).for_each(|node| peers.learn_address(NodeId(node), address(node), false));
        assert_eq!(peers.learned_peers().len(), LEARNED_PEERS_MAX);
    }
}
