//! Invariant: when the leader finishes its response to a compromised server, every root key that the datacenter had at
//! that server's removal is out of use. No such key is active, prepared or awaiting an external signature, and any such
//! root still in the trust bundle is retired and marked as compromised. The check records the keys itself at the
//! removal, instead of relying on carrack's own list.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    Command, Outcome, State,
    id::{KeyId, NodeId},
    levels::COMPROMISE,
    root::{Ca, RootPhase},
};

use crate::invariants::{Invariant, InvariantContext, observations::AppliedEntry};
use crate::{coverage::CoveragePoint, world::datacenter_name};

/// The invariant's name.
const NAME: &str = "compromised_keys_retired";

#[derive(Default)]
pub(crate) struct CompromisedKeysRetired {
    /// Of a removal at the first feature level the product knows less, and the manual says so.
    taken_along: BTreeMap<NodeId, BTreeSet<KeyId>>,
}

impl Invariant for CompromisedKeysRetired {
    fn decided(&mut self, scene: &InvariantContext<'_>, applied: &AppliedEntry) {
        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            match (&proposal.command, outcome) {
                (Command::RemoveServer { node, .. }, Outcome::Done)
                    if applied.before.supports(COMPROMISE) && applied.before.member(*node).is_some() =>
                {
                    self.taken_along.insert(*node, relied_on(&applied.before));
                }
                (Command::CloseCompromise { datacenter, node }, Outcome::Done)
                    if datacenter.as_str() == datacenter_name(scene.datacenter) =>
                {
                    let Some(keys) = self.taken_along.get(node) else { continue };
                    scene.shared.mark(CoveragePoint::ServerRevoked);
                    if let Some(key) = relied_on(&applied.after).intersection(keys).next() {
                        let text =
                            format!("entry {} is done with server {node}, which had the key {key}", applied.index);
                        scene.shared.violate(NAME, text);
                    }
                }
                _ => {}
            }
        }
    }
}

/// The keys of roots that nobody has given up.
fn relied_on(state: &State) -> BTreeSet<KeyId> {
    let mut mesh = state.roots(Ca::Mesh).bundle();
    mesh.retain(|root| {
        root.phase != RootPhase::Retired || !state.tainted(&root.made.id).is_some_and(|it| it.is_compromised)
    });
    // The servers of a secondary have no mesh root keys.
    mesh.retain(|_| state.primary().is_none());
    let roots = mesh.iter().map(|root| root.made.id).chain(state.roots(Ca::Server).active().map(|root| root.made.id));
    roots.chain(state.requested_root().filter(|it| it.sealed_key.is_some()).map(|it| it.key)).collect()
}

#[cfg(test)]
mod tests {
    use carrack_authority::{id::Revision, rotation::TaintedRoot, spiffe::Name, state::StateRecord, time::Timestamp};

    use super::*;
    use crate::invariants::testing::{
        InvariantFixture, applied,
        roots::{NODE, root, state},
    };

    /// The server is removed under the roots 1 and 2; the leader is done with it under 2, which is tainted so, and 3.
    fn closed(is_compromised: bool) -> InvariantFixture {
        let roots = |retired: u8, active: u8| {
            [root(KeyId([retired; 20]), RootPhase::Retired, 1, 1), root(KeyId([active; 20]), RootPhase::Active, 2, 3)]
        };
        let (trial, mut invariant) = (InvariantFixture::new(), CompromisedKeysRetired::default());
        let remove = applied("a", 1, &[Command::RemoveServer { node: NODE, expected: Revision(1) }], &[Outcome::Done]);
        invariant.decided(&trial.scene(), &AppliedEntry { before: state(roots(1, 2), Vec::new()), ..remove });
        let tainted =
            TaintedRoot { root: KeyId([2; 20]), reason: String::new(), tainted_at: Timestamp(0), is_compromised };
        let after = state(roots(2, 3), vec![StateRecord::TaintedRoot(tainted)]);
        let close = Command::CloseCompromise { datacenter: Name::parse("datacenter", "dc1").unwrap(), node: NODE };
        invariant.decided(&trial.scene(), &AppliedEntry { after, ..applied("a", 2, &[close], &[Outcome::Done]) });
        trial
    }

    #[test]
    fn a_root_that_the_server_had_may_stay_only_as_a_compromised_one() {
        closed(true).expect_good();
        closed(false).expect_broken(NAME);
    }
}
