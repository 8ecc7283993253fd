//! Invariant: a root is removed from a trust bundle only when no unexpired leaf chains to it in any datacenter, unless
//! an operator revoked the leaf or the root (docs/operations/rotation.md). This applies to every command that removes a
//! root and to every holder of a leaf. The primary also never prunes a root under which another datacenter could still
//! issue, that is, a root that is active there and has an unexpired issuer.

use std::collections::BTreeMap;

use carrack_authority::{
    Command, Outcome, State,
    id::{KeyId, Serial},
    issuance::issuer::IssuerPhase,
    time::Timestamp,
    x509::CertificateFacts,
};

use crate::{
    invariants::{Invariant, InvariantContext, observations::AppliedEntry},
    world::PRIMARY,
};

const NAME: &str = "prune_after_dependants";

#[derive(Default)]
pub(crate) struct PruneAfterDependants {
    /// The latest committed state of each datacenter.
    newest: BTreeMap<usize, State>,
}

impl Invariant for PruneAfterDependants {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        self.newest.insert(context.datacenter, applied.after.clone());

        // carrack ignores removed datacenters when it prunes a root. A simulation run removes a datacenter only at its
        // end.
        if self.newest.get(&PRIMARY).is_some_and(|primary| !primary.removed_datacenters().is_empty()) {
            return;
        }

        let now = context.shared.clock.now();
        for root in pruned(applied) {
            let mut others = self.newest.iter().filter(|(datacenter, _)| **datacenter != context.datacenter);
            if let Some((datacenter, _)) = others.find(|(_, state)| may_issue_under(state, &root, now)) {
                let text = format!(
                    "entry {} pruned root {root}, but datacenter {datacenter} can still issue under it",
                    applied.index
                );
                context.shared.violate(NAME, text);
            }
        }

        let mut removed = applied.before.roots().mesh().bundle();
        removed.retain(|root| applied.after.roots().mesh().find(&root.material.id).is_none());
        // A secondary also removes a root when it replicates the primary's revocation of it.
        removed
            .retain(|root| !context.shared.workload_record().generations.is_removed_as_compromised(&root.material.id));

        let is_revoked_leaf = |serial: &Serial| {
            self.newest.values().any(|state| state.revocation().revoked_leaves().find_by_serial(serial).is_some())
        };
        for root in removed.iter().filter(|root| !is_revoked(applied, &root.material.id)) {
            if let Some(text) = find_unexpired_leaf(context, &root.material.id, &is_revoked_leaf) {
                context
                    .shared
                    .violate(NAME, format!("entry {} removed root {}, but {text}", applied.index, root.material.id));
            }
        }
    }
}

/// The roots that the entry prunes.
fn pruned(applied: &AppliedEntry) -> Vec<KeyId> {
    let accepted = applied.commands.proposals.iter().zip(&*applied.outcomes);
    let accepted = accepted.filter(|(_, outcome)| **outcome == Outcome::Done);
    let pruned = accepted.filter_map(|(proposal, _)| match &proposal.command {
        Command::PruneRoot { root, .. } => Some(*root),
        _ => None,
    });
    pruned.collect()
}

/// Returns whether the root is still active in a datacenter and has a live, unexpired issuer there.
fn may_issue_under(state: &State, root: &KeyId, now: Timestamp) -> bool {
    let is_active = state.roots().mesh().active().is_some_and(|active| active.material.id == *root);
    let signs = |phase: IssuerPhase, not_after: Timestamp| phase == IssuerPhase::Live && not_after > now;
    is_active && state.issuance().issuers().any(|issuer| issuer.root == *root && signs(issuer.phase, issuer.not_after))
}

fn is_revoked(applied: &AppliedEntry, id: &KeyId) -> bool {
    let accepted = applied.commands.proposals.iter().zip(&*applied.outcomes);
    let mut accepted = accepted.filter(|(_, outcome)| **outcome == Outcome::Done);
    accepted.any(|(proposal, _)| matches!(&proposal.command, Command::RevokeRoot { root, .. } if root == id))
}

/// Describes an unexpired, unrevoked leaf under the root that a client holds or that a server's issuance log lists.
fn find_unexpired_leaf(
    context: &InvariantContext<'_>,
    root: &KeyId,
    is_revoked: &dyn Fn(&Serial) -> bool,
) -> Option<String> {
    let now = context.shared.clock.now();
    let workload_record = context.shared.workload_record();
    let is_under =
        |issuer: &[u8]| CertificateFacts::read(issuer).is_ok_and(|facts| facts.authority_key_id.as_ref() == Some(root));

    let live = workload_record.leaves.iter().filter(|(serial, leaf)| leaf.not_after >= now && !is_revoked(serial));
    let dependant =
        live.map(|(_, leaf)| leaf).find(|leaf| leaf.chain.first().is_some_and(|issuer| is_under(issuer.as_bytes())));
    if let Some(leaf) = dependant {
        return Some(format!("a client's leaf for {} under it is valid until {}", leaf.identity, leaf.not_after));
    }

    context.views.iter().find_map(|(host, view)| {
        let state = &view.state;
        let issuers = state.issuance().issuers().filter(|issuer| issuer.root == *root);
        let mut records = issuers.flat_map(|issuer| state.issuance().log().for_issuer(issuer.id));
        let record = records
            .find(|record| record.issuance.not_after >= state.now().max(now) && !is_revoked(&record.issuance.serial))?;
        Some(format!("the issuance log of {host} has an unexpired leaf for {} under it", record.issuance.identity))
    })
}

#[cfg(test)]
mod tests {
    use carrack_authority::{
        id::Revision,
        roots::root::RootPhase::{Active, Retired},
    };

    use super::*;
    use crate::invariants::testing::{
        InvariantFixture, applied,
        roots::{issuer, root, state},
    };

    const ROOT: KeyId = KeyId([1; 20]);
    const OTHER: KeyId = KeyId([2; 20]);

    #[test]
    fn only_an_accepted_revocation_exempts_a_root() {
        let revoke = Command::RevokeRoot { root: ROOT, reason: String::new(), is_forced: true };
        assert!(is_revoked(&applied("a", 1, std::slice::from_ref(&revoke), &[Outcome::Done]), &ROOT));

        let refused = carrack_authority::Rejection::Halted;
        assert!(!is_revoked(&applied("a", 1, &[revoke], &[Outcome::Rejected(refused)]), &ROOT));
        assert!(!is_revoked(&applied("a", 1, &[prune()], &[Outcome::Done]), &ROOT));
    }

    fn prune() -> Command {
        Command::PruneRoot { root: ROOT, expected: Revision(1) }
    }

    /// The primary prunes `ROOT` while a secondary has the root `active`, and an issuer under `ROOT` that expires at
    /// `issuer_expiry`.
    fn pruned_while(active: KeyId, issuer_expiry: Timestamp) -> InvariantFixture {
        let phase = |id| if id == active { Active } else { Retired };
        let roots = [root(ROOT, phase(ROOT), 1, 1), root(OTHER, phase(OTHER), 2, 3)];
        let secondary = state(roots, vec![issuer(ROOT, issuer_expiry)]);
        let fixture = InvariantFixture::new();
        let mut invariant = PruneAfterDependants::default();

        let entry = AppliedEntry { after: secondary, ..applied("b", 1, &[], &[]) };
        invariant.on_first_apply(&fixture.context_for(1), &entry);
        invariant.on_first_apply(&fixture.context(), &applied("a", 1, &[prune()], &[Outcome::Done]));
        fixture
    }

    #[test]
    fn a_root_under_which_another_datacenter_may_issue_is_not_pruned() {
        let never = Timestamp(u64::MAX);
        pruned_while(ROOT, never).assert_violated(NAME);
        pruned_while(OTHER, never).assert_holds();
        pruned_while(ROOT, Timestamp(1)).assert_holds();
    }
}
