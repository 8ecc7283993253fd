//! Invariant: a revoked or tainted root is never prepared or activated again, even if its CA provider offers it.
//! Source: docs/operations/rotation.md, "Banned root keys".

use std::collections::BTreeSet;

use carrack_authority::{Command, Outcome, State, id::KeyId, roots::root::RootPhase};

use crate::{
    invariants::{Invariant, InvariantContext, observations::AppliedEntry},
    world::PRIMARY,
};

const NAME: &str = "revoked_root_stays_revoked";

/// The invariant's own set of banned roots, built from the commands and taints that it observes.
#[derive(Default)]
pub(crate) struct RevokedRootStaysRevoked(BTreeSet<KeyId>);

impl Invariant for RevokedRootStaysRevoked {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        if context.datacenter != PRIMARY {
            return;
        }

        self.0.extend(applied.after.roots().tainted_roots().map(|tainted| tainted.root));
        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            if let (Command::RevokeRoot { root, .. }, Outcome::Done) = (&proposal.command, outcome) {
                self.0.insert(*root);
            }
        }

        let has = |state: &State, root| state.roots().mesh().find(root).is_some();
        let removed = self.0.iter().filter(|root| has(&applied.before, root) && !has(&applied.after, root));
        context.shared.workload_record().revoked_roots.extend(removed);

        let bundle = applied.after.roots().mesh().bundle();
        if let Some(root) =
            bundle.iter().find(|root| root.phase != RootPhase::Retired && self.0.contains(&root.material.id))
        {
            let index = applied.index;
            let id = root.material.id;
            let phase = root.phase.as_str();
            context.shared.violate(NAME, format!("after entry {index}, the revoked or tainted root {id} is {phase}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{
        InvariantFixture, applied,
        roots::{root, state},
    };

    #[test]
    fn a_banned_root_may_only_be_retired() {
        let banned = KeyId([1; 20]);
        let active = KeyId([2; 20]);
        let check = |phase| {
            let after = state([root(banned, phase, 1, 1), root(active, RootPhase::Active, 2, 3)], Vec::new());
            let fixture = InvariantFixture::new();
            RevokedRootStaysRevoked([banned].into())
                .on_first_apply(&fixture.context(), &AppliedEntry { after, ..applied("a", 6, &[], &[]) });
            fixture
        };

        check(RootPhase::Retired).assert_holds();
        check(RootPhase::Prepared).assert_violated(NAME);
    }
}
