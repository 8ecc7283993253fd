//! Invariant: each CA has at most one active root. The active root changes only through a committed compare-and-set
//! that names the previous active root. A secondary datacenter may replicate several activations at once. Sources:
//! docs/operations/rotation.md; Consul's `CAServiceProvider` has the same rule in its state store.

use carrack_authority::{
    Command, Outcome, WatchKey,
    federation::Change,
    id::KeyId,
    roots::root::{Ca, Root, RootPhase},
};

use crate::invariants::{Invariant, InvariantContext, observations::AppliedEntry};

const NAME: &str = "exactly_one_active_root";

pub(crate) struct ExactlyOneActiveRoot;

impl Invariant for ExactlyOneActiveRoot {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        for ca in [Ca::Mesh, Ca::Server] {
            if applied.after.modified(&WatchKey::Roots(ca)).0 != applied.index {
                continue;
            }

            let bundle = applied.after.roots().for_ca(ca).bundle();
            let after = active(bundle.iter().map(|root| &**root));
            let before = applied.before.roots().for_ca(ca).active().map(|root| root.material.id);
            if let Err(text) = check(before, &after, &activations(applied, ca)) {
                context.shared.violate(NAME, format!("entry {}, {ca:?}: {text}", applied.index));
            }
        }
    }
}

fn active<'a>(roots: impl Iterator<Item = &'a Root>) -> Vec<KeyId> {
    roots.filter(|root| root.phase == RootPhase::Active).map(|root| root.material.id).collect()
}

/// The root that an activation command expects to replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedActiveRoot {
    /// The command names the previous active root, or expects that there is none.
    Named(Option<KeyId>),
    /// The command replaces any active root.
    Any,
}

/// Returns the roots that the entry's accepted commands activated.
fn activations(applied: &AppliedEntry, ca: Ca) -> Vec<(KeyId, ExpectedActiveRoot)> {
    let after = applied.after.roots().for_ca(ca).active().map(|root| root.material.id);
    let accepted = applied.commands.proposals.iter().zip(&*applied.outcomes);
    let accepted = accepted.filter(|(_, outcome)| **outcome == Outcome::Done);

    let activated = accepted.filter_map(|(proposal, _)| match &proposal.command {
        Command::ActivateRoot { ca: target, root, expected_active, .. } if *target == ca => {
            Some((*root, ExpectedActiveRoot::Named(*expected_active)))
        }
        Command::Bootstrap(bootstrap) | Command::BootstrapSecondary { bootstrap, .. } if ca == Ca::Server => {
            Some((bootstrap.server_root.id, ExpectedActiveRoot::Named(None)))
        }
        Command::ReplaceServerRoot { expected_active, root } if ca == Ca::Server => {
            Some((root.id, ExpectedActiveRoot::Named(Some(*expected_active))))
        }
        Command::ReplicateFromPrimary(update) if ca == Ca::Mesh => match &update.change {
            Change::Ca(table) | Change::CaAndSwitches(table, _) | Change::CaAndSettings(table, ..) => {
                // A secondary datacenter may replicate a root activation now and apply it later, with
                // `FollowActivation`.
                active(table.roots.iter())
                    .first()
                    .filter(|root| after == Some(**root))
                    .map(|root| (*root, ExpectedActiveRoot::Any))
            }
            _ => None,
        },
        Command::FollowActivation { .. } if ca == Ca::Mesh => after.map(|root| (root, ExpectedActiveRoot::Any)),
        _ => None,
    });
    activated.collect()
}

fn check(before: Option<KeyId>, after: &[KeyId], activated: &[(KeyId, ExpectedActiveRoot)]) -> Result<(), String> {
    if after.len() > 1 {
        return Err(format!("expected at most one active root, got {after:?}"));
    }

    let now = after.first().copied();
    let mut expected = before;
    for (root, former) in activated {
        if let ExpectedActiveRoot::Named(former) = former
            && expected != *former
            && expected != Some(*root)
        {
            return Err(format!(
                "root {root} was activated by a command that expects {former:?} to be active, but {expected:?} was \
                 active"
            ));
        }
        expected = Some(*root);
    }

    if now == expected {
        Ok(())
    } else {
        Err(format!(
            "the active root went from {before:?} to {now:?}, expected {expected:?} from the accepted commands"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: KeyId = KeyId([1; 20]);
    const TWO: KeyId = KeyId([2; 20]);

    #[test]
    fn allows_an_activation_that_names_the_previous_root() {
        check(None, &[ONE], &[(ONE, ExpectedActiveRoot::Named(None))]).unwrap();
        check(Some(ONE), &[TWO], &[(TWO, ExpectedActiveRoot::Named(Some(ONE)))]).unwrap();
        check(Some(ONE), &[TWO], &[(TWO, ExpectedActiveRoot::Any)]).unwrap();
        check(Some(ONE), &[ONE], &[]).unwrap();
    }

    #[test]
    fn detects_two_active_roots_a_wrong_previous_root_and_an_uncommanded_change() {
        check(Some(ONE), &[ONE, TWO], &[(TWO, ExpectedActiveRoot::Named(Some(ONE)))]).unwrap_err();
        check(Some(ONE), &[TWO], &[(TWO, ExpectedActiveRoot::Named(None))]).unwrap_err();
        check(Some(ONE), &[TWO], &[]).unwrap_err();
        check(Some(ONE), &[], &[]).unwrap_err();
    }
}
