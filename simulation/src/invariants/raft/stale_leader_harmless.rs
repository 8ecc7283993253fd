//! Invariant: a deposed leader cannot change the state when it resumes after a pause or a partition. A leader-only
//! command is accepted only from the leader of the entry's term, and only if the revision that the command was derived
//! from is still current (docs/architecture.md).

use carrack_authority::{Command, Outcome, State, id::Revision};

use crate::invariants::{Invariant, InvariantContext, observations::AppliedEntry};

const NAME: &str = "stale_leader_harmless";

pub(crate) struct StaleLeaderHarmless;

impl Invariant for StaleLeaderHarmless {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        let leader_term = context.stores.for_host(&applied.host).and_then(|store| store.leader_term(applied.index));
        let mut is_untouched = true;
        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            let command = &proposal.command;
            if matches!(outcome, Outcome::Rejected(_)) {
                continue;
            }

            if let Some(leader_term) = leader_term.filter(|leader_term| leader_term.leader != proposal.proposer.0)
                && !command.is_forwardable()
            {
                let by = proposal.proposer;
                let leader = leader_term.leader;
                let text = format!(
                    "entry {}: a leader-only command from server {by} was accepted, but the entry's leader is server \
                     {leader}",
                    applied.index
                );
                context.shared.violate(NAME, text);
            }

            if is_untouched && let Some((expected, read)) = derived_from(command) {
                let before = read(command, &applied.before);
                let after = read(command, &applied.after);
                if before != Some(expected) && before != after {
                    let text = format!(
                        "entry {}: a command that expects revision {expected} changed a record at revision {before:?}",
                        applied.index
                    );
                    context.shared.violate(NAME, text);
                }
            }

            // The invariant cannot see the state between the commands of one log entry, so it stops comparing revisions
            // after a command that may change one.
            is_untouched &= command.issuance().is_some();
        }
    }
}

/// A function that returns the current revision of the record that a command modifies.
type RevisionReader = fn(&Command, &State) -> Option<Revision>;

/// Returns the revision that a leader-only command expects, and a function that reads the current revision.
fn derived_from(command: &Command) -> Option<(Revision, RevisionReader)> {
    let root: RevisionReader = |command, state| match command {
        Command::ActivateRoot { ca, root, .. } | Command::ResealRoot { ca, root, .. } => {
            state.roots().for_ca(*ca).find(root).map(|root| root.modified)
        }
        Command::CrossSignRoot { root, .. } | Command::PruneRoot { root, .. } => {
            state.roots().mesh().find(root).map(|root| root.modified)
        }
        _ => None,
    };
    let rotation: RevisionReader = |_, state| state.roots().rotation().map(|rotation| rotation.modified);
    let removed: RevisionReader = |command, state| match command {
        Command::RemoveServer { node, .. } => state.cluster().member(*node).map(|member| member.modified),
        _ => None,
    };

    Some(match command {
        Command::ActivateRoot { expected, .. }
        | Command::ResealRoot { expected, .. }
        | Command::CrossSignRoot { expected, .. }
        | Command::PruneRoot { expected, .. } => (*expected, root),
        Command::PublishRotationRoot { expected, .. } | Command::FinishRotation { expected, .. } => {
            (*expected, rotation)
        }
        Command::RemoveServer { expected, .. } => (*expected, removed),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use carrack_authority::{
        id::{KeyId, NodeId},
        roots::root::RootPhase,
    };

    use super::*;
    use crate::invariants::testing::{
        InvariantFixture, append, applied, identity, leader_term,
        roots::{root, state},
    };

    const ONE: KeyId = KeyId([1; 20]);
    const TWO: KeyId = KeyId([2; 20]);

    /// Applies entry 7, appended by leader 1, in which `proposer` prunes a root that it read at revision `expected`.
    fn pruned(expected: u64, proposer: u64, outcome: Outcome) -> InvariantFixture {
        let mut fixture = InvariantFixture::new();
        let mut invariant = StaleLeaderHarmless;
        fixture.send_disk_event(&mut invariant, "a", &identity(1));
        fixture.send_disk_event(&mut invariant, "a", &append(7, leader_term(3, 1), 7));

        let command = Command::PruneRoot { root: ONE, expected: Revision(expected) };
        let mut entry = applied("a", 7, &[command], &[outcome]);
        let mut commands = (*entry.commands).clone();
        commands.proposals.iter_mut().for_each(|proposal| proposal.proposer = NodeId(proposer));
        entry.commands = commands.into();

        let active = || root(TWO, RootPhase::Active, 2, 4);
        entry.before = state([root(ONE, RootPhase::Retired, 1, 3), active()], Vec::new());
        entry.after = state([root(KeyId([3; 20]), RootPhase::Retired, 1, 3), active()], Vec::new());

        invariant.on_first_apply(&fixture.context(), &entry);
        fixture
    }

    #[test]
    fn allows_a_leaders_current_command_and_any_rejected_command() {
        pruned(3, 1, Outcome::Done).assert_holds();
        let refused = carrack_authority::Rejection::Halted;
        pruned(2, 2, Outcome::Rejected(refused)).assert_holds();
    }

    #[test]
    fn detects_a_stale_revision_and_a_command_from_a_non_leader() {
        pruned(2, 1, Outcome::Done).assert_violated(NAME);
        pruned(3, 2, Outcome::Done).assert_violated(NAME);
    }
}
