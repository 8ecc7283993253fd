//! Invariant: when the leader finishes its response to a compromised server, every root key that the datacenter had at
//! that server's removal is out of use. No such key is active, prepared or awaiting an external signature, and any such
//! root still in the trust bundle is retired and marked as compromised. The check records the keys itself at the
//! removal, instead of relying on carrack's own list.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    Command, Outcome, State,
    id::{KeyId, NodeId},
    roots::root::RootPhase,
};

use crate::{
    coverage::CoveragePoint,
    invariants::{Invariant, InvariantContext, observations::AppliedEntry},
    world::datacenter_name,
};

const NAME: &str = "compromised_keys_retired";

#[derive(Default)]
pub(crate) struct CompromisedKeysRetired {
    /// The root keys that were in use when each compromised server was removed.
    exposed_keys: BTreeMap<NodeId, BTreeSet<KeyId>>,
}

impl Invariant for CompromisedKeysRetired {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            match (&proposal.command, outcome) {
                (Command::RemoveServer { node, .. }, Outcome::Done)
                    if applied.before.cluster().member(*node).is_some() =>
                {
                    self.exposed_keys.insert(*node, keys_in_use(&applied.before));
                }
                (Command::CloseCompromise { datacenter, node }, Outcome::Done)
                    if datacenter.as_str() == datacenter_name(context.datacenter) =>
                {
                    let Some(keys) = self.exposed_keys.get(node) else { continue };
                    context.shared.mark(CoveragePoint::ServerRevoked);

                    if let Some(key) = keys_in_use(&applied.after).intersection(keys).next() {
                        let text = format!(
                            "entry {} closed the compromise of server {node}, but the root key {key} from before its \
                             removal is still in use",
                            applied.index
                        );
                        context.shared.violate(NAME, text);
                    }
                }
                _ => {}
            }
        }
    }
}

/// Returns the root keys that are in use. A mesh root counts until it is both retired and marked as compromised.
fn keys_in_use(state: &State) -> BTreeSet<KeyId> {
    let mut mesh = state.roots().mesh().bundle();
    mesh.retain(|root| {
        root.phase != RootPhase::Retired
            || !state.roots().tainted(&root.material.id).is_some_and(|taint| taint.is_compromised)
    });
    // The servers of a secondary datacenter hold no private keys of mesh roots.
    mesh.retain(|_| state.cluster().primary().is_none());

    let mesh_keys = mesh.iter().map(|root| root.material.id);
    let server_key = state.roots().server().active().map(|root| root.material.id);
    let requested = state.roots().requested_root().filter(|request| request.sealed_key.is_some());
    mesh_keys.chain(server_key).chain(requested.map(|request| request.key)).collect()
}

#[cfg(test)]
mod tests {
    use carrack_authority::{
        id::Revision, roots::rotation::TaintedRoot, spiffe::Name, state::StateRecord, time::Timestamp,
    };

    use super::*;
    use crate::invariants::testing::{
        InvariantFixture, applied,
        roots::{NODE, root, state},
    };

    /// Removes a compromised server while roots 1 and 2 exist. Then applies `CloseCompromise` with root 2 tainted and
    /// root 3 active.
    fn closed(is_compromised: bool) -> InvariantFixture {
        let roots = |retired: u8, active: u8| {
            [root(KeyId([retired; 20]), RootPhase::Retired, 1, 1), root(KeyId([active; 20]), RootPhase::Active, 2, 3)]
        };
        let fixture = InvariantFixture::new();
        let mut invariant = CompromisedKeysRetired::default();

        let remove = applied("a", 1, &[Command::RemoveServer { node: NODE, expected: Revision(1) }], &[Outcome::Done]);
        invariant
            .on_first_apply(&fixture.context(), &AppliedEntry { before: state(roots(1, 2), Vec::new()), ..remove });

        let tainted =
            TaintedRoot { root: KeyId([2; 20]), reason: String::new(), tainted_at: Timestamp(0), is_compromised };
        let after = state(roots(2, 3), vec![StateRecord::TaintedRoot(tainted)]);
        let close = Command::CloseCompromise { datacenter: Name::parse("datacenter", "dc1").unwrap(), node: NODE };
        invariant
            .on_first_apply(&fixture.context(), &AppliedEntry { after, ..applied("a", 2, &[close], &[Outcome::Done]) });
        fixture
    }

    #[test]
    fn an_exposed_root_may_remain_only_if_marked_as_compromised() {
        closed(true).assert_holds();
        closed(false).assert_violated(NAME);
    }
}
