//! The other servers of this datacenter: who may speak as which, by the recorded members, and where each is reached. A server that has
//! moved while nobody could record it is heard of from itself or from others.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, OnceLock, PoisonError},
};

use arc_swap::ArcSwap;
use carrack_authority::{
    State,
    id::{NodeId, StoreId},
    member::MEMBERS_MAX,
    time::Timestamp,
};
use carrack_base::{log, tls::peer::PeerRefusal};
use carrack_raft::ports::{PeerDirectory, Refusal};
use uuid::Uuid;

use crate::server::monitoring::reports::Reports;

/// The most servers whose places are heard of: those that this server knows, and as many that came while it was away.
const HEARD_MAX: usize = 2 * MEMBERS_MAX;
/// The most places of one server beside the recorded one: each is tried with every connection to it.
const PLACES_MAX: usize = 4;

/// Where a server is reached by others of its datacenter, as `host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// Raft.
    pub raft: String,
    /// gRPC.
    pub grpc: String,
}

/// The members as this server last applied them, and where they are said to be.
pub struct Peers {
    own: NodeId,
    cluster: Uuid,
    state: ArcSwap<State>,
    heard: Mutex<BTreeMap<NodeId, Heard>>,
    /// The servers whose certificates have expired and been replaced, and when they expired.
    outdated: Mutex<BTreeMap<NodeId, Timestamp>>,
    /// What another server has said of this one's removal: its id is never used again.
    removal: OnceLock<String>,
    pub(crate) reports: Reports,
}

/// What was heard of a server's place while this one was recorded; another record is newer.
#[derive(Default)]
struct Heard {
    recorded: Option<Place>,
    /// The last first.
    places: Vec<Place>,
}

impl Peers {
    pub fn new(own: NodeId, cluster: Uuid) -> Self {
        Self {
            own,
            cluster,
            state: ArcSwap::from_pointee(State::default()),
            heard: Mutex::default(),
            outdated: Mutex::default(),
            removal: OnceLock::new(),
            reports: Reports::default(),
        }
    }

    /// Notes that this server was removed, as another one says: from here on it decides nothing.
    pub(crate) fn was_removed(&self, text: String) {
        if self.removal.get().is_none() {
            log::error!("{text}");
        }
        self.removal.get_or_init(|| text);
    }

    /// Why this server decides nothing any more: it was removed.
    pub fn removal(&self) -> Option<&str> {
        self.removal.get().map(String::as_str)
    }

    /// Notes how dialling a server ended. A server that shows an expired certificate in whose place it has another one has forgotten that:
    /// it runs from an old copy of its data directory.
    pub(crate) fn dialled<T>(&self, node: NodeId, ended: &io::Result<T>) {
        let mut outdated = self.outdated.lock().unwrap_or_else(PoisonError::into_inner);
        match ended.as_ref().map_err(PeerRefusal::inside) {
            Ok(_) => drop(outdated.remove(&node)),
            Err(Some(PeerRefusal::Expired { node, not_after })) => drop(outdated.insert(*node, *not_after)),
            Err(_) => {}
        }
    }

    /// When the certificate expired that a server shows although it has had another one since.
    pub fn outdated(&self, node: NodeId) -> Option<Timestamp> {
        self.outdated.lock().unwrap_or_else(PoisonError::into_inner).get(&node).copied()
    }

    /// Follows the applied state.
    pub fn follow(&self, state: &State) {
        self.state.store(Arc::new(state.clone()));
    }

    /// Notes where a server is said to be: by itself, which ends what was said before, or by another one. It is a place to look, and no
    /// more: who answers there proves by its certificate who it is.
    pub(crate) fn hear(&self, node: NodeId, place: Place, is_its_own_word: bool) {
        if node == self.own {
            return;
        }
        let recorded = self.recorded(node);
        let mut heard = self.heard.lock().unwrap_or_else(PoisonError::into_inner);
        if heard.len() >= HEARD_MAX && !heard.contains_key(&node) {
            return;
        }
        let known = heard.entry(node).or_default();
        if known.recorded != recorded || is_its_own_word {
            *known = Heard { recorded, places: Vec::new() };
        }
        if known.recorded.as_ref() != Some(&place) && !known.places.contains(&place) {
            log::info!(%node, raft = place.raft, grpc = place.grpc, "a server has another address than the recorded one");
            known.places.insert(0, place);
            known.places.truncate(PLACES_MAX);
        }
    }

    /// Where a server is said to be beside its recorded place, the last first.
    pub(crate) fn said_of(&self, node: NodeId) -> Vec<Place> {
        let recorded = self.recorded(node);
        let heard = self.heard.lock().unwrap_or_else(PoisonError::into_inner);
        let known = heard.get(&node).filter(|known| known.recorded == recorded);
        known.map(|known| known.places.clone()).unwrap_or_default()
    }

    /// Every server of which a place was heard.
    pub(crate) fn heard_of(&self) -> Vec<NodeId> {
        self.heard.lock().unwrap_or_else(PoisonError::into_inner).keys().copied().collect()
    }

    fn recorded(&self, node: NodeId) -> Option<Place> {
        let state = self.state.load();
        let addresses = &state.member(node)?.addresses;
        Some(Place { raft: addresses.raft.clone(), grpc: addresses.grpc.clone() })
    }
}

impl PeerDirectory for Peers {
    /// A server that is not recorded here yet may be one that was admitted after what this server has applied: its certificate
    /// vouches for it. A removed one is refused for ever, and so is another store than the recorded one.
    fn check(&self, node: NodeId, store: StoreId, cluster: Uuid) -> Result<(), Refusal> {
        if cluster != self.cluster {
            return Err(Refusal::OtherCluster { found: cluster, expected: self.cluster });
        }
        let state = self.state.load();
        if let Some(removed) = state.removed_member(node) {
            let reason = format!("it was removed at {}, and its id is never used again", removed.removed_at);
            return Err(Refusal::NotMember { node, reason });
        }
        match state.member(node) {
            Some(member) if member.store != store => {
                Err(Refusal::OtherStore { node, found: store, expected: member.store })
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

    fn place(number: u64) -> Place {
        Place { raft: format!("h{number}:8300"), grpc: format!("h{number}:8503") }
    }

    #[test]
    fn what_a_server_says_of_itself_ends_what_others_said_and_no_list_grows_without_end() {
        let peers = Peers::new(NodeId(1), Uuid::nil());
        (1..=9).for_each(|number| peers.hear(NodeId(2), place(number), false));
        peers.hear(NodeId(2), place(9), false);
        assert_eq!(peers.said_of(NodeId(2)), [9, 8, 7, 6].map(place));
        peers.hear(NodeId(2), place(3), true);
        assert_eq!(peers.said_of(NodeId(2)), [place(3)]);
        peers.hear(NodeId(1), place(5), false);
        assert_eq!(peers.said_of(NodeId(1)), [], "this server knows itself where it is");
        (10..100).for_each(|node| peers.hear(NodeId(node), place(node), false));
        assert_eq!(peers.heard_of().len(), HEARD_MAX);
    }
}
