//! Invariant: every server that could become leader can decrypt the sealed secrets, in particular the root keys. Each
//! secret must be sealed to every voter, including both voter sets during joint consensus. Source: docs/architecture.md
//! (a server is promoted to voter only after the keys are sealed to it).

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    WatchKey,
    id::NodeId,
    plan::seal::sealed_records,
    roots::root::{Ca, SealedKey},
};

use crate::invariants::{Invariant, InvariantContext, view::ServerView};

const NAME: &str = "every_voter_can_unseal";

#[derive(Default)]
pub(crate) struct EveryVoterCanUnseal {
    /// The voters, and the revisions of the tables with sealed secrets, at each host's last check.
    checked: BTreeMap<String, (BTreeSet<u64>, [u64; 4])>,
}

impl Invariant for EveryVoterCanUnseal {
    fn on_server_view(&mut self, context: &InvariantContext<'_>, host: &str, view: &ServerView) {
        // A Raft membership takes effect when it is appended, before the state machine applies it. Skip the check until
        // the leader has applied the membership entry.
        let is_behind = view.membership.and_then(|id| id.index()).is_some_and(|set| view.applied < set);
        if !view.is_leader() || is_behind {
            return;
        }

        let watched = [WatchKey::Roots(Ca::Mesh), WatchKey::Roots(Ca::Server), WatchKey::CaConfig, WatchKey::Rotation];
        let current = (view.voters.clone(), watched.map(|key| view.state.modified(&key).0));
        if self.checked.get(host) == Some(&current) {
            return;
        }

        for sealed in sealed_records(&view.state) {
            let lacking = sealed.key().map(|key| lacking(&view.voters, key)).unwrap_or_default();
            if !lacking.is_empty() {
                context.shared.violate(NAME, format!("{sealed} on leader {host} is not sealed to voters {lacking:?}"));
            }
        }
        self.checked.insert(host.to_owned(), current);
    }
}

fn lacking(voters: &BTreeSet<u64>, key: &SealedKey) -> Vec<u64> {
    voters.iter().copied().filter(|voter| !key.has_slot(NodeId(*voter))).collect()
}

#[cfg(test)]
mod tests {
    use carrack_authority::key::Der;

    use super::*;

    #[test]
    fn detects_a_voter_without_a_key_slot_and_allows_extra_slots() {
        let slots = [1, 2, 3].map(|node| (NodeId(node), String::new()));
        let key = SealedKey { ciphertext: Der::from(&b"key"[..]), slots: slots.to_vec(), recovery: None };

        assert!(lacking(&BTreeSet::from([1, 2]), &key).is_empty());
        assert_eq!(lacking(&BTreeSet::from([1, 2, 4]), &key), [4]);
    }
}
