//! Invariant: the state machine's index and table revisions are consistent with the applied entries. The state's index
//! equals the index of the last applied entry. No table has a later revision than that entry, and no table's revision
//! decreases. Source: the "state machine keys" invariant of openraft's own simulation.

use carrack_authority::{WatchKey, root::Ca};

use crate::invariants::{
    Invariant, InvariantContext,
    observations::{AppliedEntry, InstalledSnapshot},
    view::ServerView,
};

/// The invariant's name.
const NAME: &str = "state_revisions_consistent";
/// The tables of a state.
const TABLES: [WatchKey; 20] = [
    WatchKey::Cluster,
    WatchKey::Members,
    WatchKey::JoinTokens,
    WatchKey::Roots(Ca::Mesh),
    WatchKey::Roots(Ca::Server),
    WatchKey::Issuers,
    WatchKey::CaConfig,
    WatchKey::Issuances,
    WatchKey::Tokens,
    WatchKey::Policies,
    WatchKey::Datacenters,
    WatchKey::FederationTokens,
    WatchKey::RemoteIssuers,
    WatchKey::Replication,
    WatchKey::Agents,
    WatchKey::AgentTokens,
    WatchKey::Intentions,
    WatchKey::Revocations,
    WatchKey::Acknowledgements,
    WatchKey::RevokedIssuers,
];

pub(crate) struct StateRevisionsConsistent;

impl Invariant for StateRevisionsConsistent {
    fn decided(&mut self, scene: &InvariantContext<'_>, applied: &AppliedEntry) {
        let (index, before, after) = (applied.index, &applied.before, &applied.after);
        if after.index() != index || before.index() >= index {
            let text = format!("entry {index} leads from the state of {} to that of {}", before.index(), after.index());
            scene.shared.violate(NAME, text);
        }
        for key in TABLES {
            let (was, is) = (before.modified(&key).0, after.modified(&key).0);
            if is != was && is != index {
                scene.shared.violate(NAME, format!("entry {index}: {key:?} was changed at {was}, and now at {is}"));
            }
        }
        if applied.outcomes.len() != applied.commands.proposals.len() {
            scene.shared.violate(NAME, format!("entry {index}: {} outcomes", applied.outcomes.len()));
        }
    }

    fn installed(&mut self, scene: &InvariantContext<'_>, installed: &InstalledSnapshot) {
        let (index, state) = (installed.index, &installed.state);
        if state.index() > index || TABLES.iter().any(|key| state.modified(key).0 > index) {
            let text = format!("{} installs a snapshot of {index} with later changes", installed.host);
            scene.shared.violate(NAME, text);
        }
    }

    fn looked(&mut self, scene: &InvariantContext<'_>, host: &str, view: &ServerView) {
        if view.state.index() > view.applied {
            let text = format!("{host} shows the state of {} as that of {}", view.state.index(), view.applied);
            scene.shared.violate(NAME, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, applied, stamped};

    #[test]
    fn a_state_that_follows_its_entries_is_good() {
        let trial = InvariantFixture::new();
        let mut entry = applied("a", 7, &[], &[]);
        entry.after = stamped(7, 1);
        StateRevisionsConsistent.decided(&trial.scene(), &entry);
        trial.expect_good();
    }

    #[test]
    fn a_state_of_another_entry_is_found() {
        let trial = InvariantFixture::new();
        let mut entry = applied("a", 7, &[], &[]);
        entry.after = stamped(6, 1);
        StateRevisionsConsistent.decided(&trial.scene(), &entry);
        trial.expect_broken(NAME);
    }

    #[test]
    fn a_snapshot_with_later_changes_is_found() {
        let trial = InvariantFixture::new();
        let installed = InstalledSnapshot { host: "a".into(), index: 6, state: stamped(7, 1), is_start: false };
        StateRevisionsConsistent.installed(&trial.scene(), &installed);
        trial.expect_broken(NAME);
    }
}
