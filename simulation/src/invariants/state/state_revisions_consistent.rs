//! Invariant: the state machine's index and table revisions are consistent with the applied entries. The state's index
//! equals the index of the last applied entry. No table has a later revision than that entry, and no table's revision
//! decreases. Source: the "state machine keys" invariant of openraft's own simulation.

use carrack_authority::{WatchKey, roots::root::Ca};

use crate::invariants::{
    Invariant, InvariantContext,
    observations::{AppliedEntry, InstalledSnapshot},
    view::ServerView,
};

const NAME: &str = "state_revisions_consistent";
/// The tables whose revisions are checked.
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
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        let index = applied.index;
        let before = &applied.before;
        let after = &applied.after;

        if after.index() != index || before.index() >= index {
            let text = format!(
                "entry {index} moved the state's index from {} to {}, expected an increase to {index}",
                before.index(),
                after.index()
            );
            context.shared.violate(NAME, text);
        }

        for key in TABLES {
            let old = before.modified(&key).0;
            let new = after.modified(&key).0;
            if new != old && new != index {
                context.shared.violate(
                    NAME,
                    format!(
                        "entry {index} moved the revision of {key:?} from {old} to {new}, expected {old} or {index}"
                    ),
                );
            }
        }

        if applied.outcomes.len() != applied.commands.proposals.len() {
            let outcomes = applied.outcomes.len();
            let commands = applied.commands.proposals.len();
            context.shared.violate(NAME, format!("entry {index} has {outcomes} outcomes for {commands} commands"));
        }
    }

    fn on_snapshot_install(&mut self, context: &InvariantContext<'_>, installed: &InstalledSnapshot) {
        let index = installed.index;
        let state = &installed.state;
        if state.index() > index || TABLES.iter().any(|key| state.modified(key).0 > index) {
            let text = format!("{} installed a snapshot at index {index} that has later changes", installed.host);
            context.shared.violate(NAME, text);
        }
    }

    fn on_server_view(&mut self, context: &InvariantContext<'_>, host: &str, view: &ServerView) {
        if view.state.index() > view.applied {
            let text = format!(
                "{host} has a state at index {}, expected at most its applied index {}",
                view.state.index(),
                view.applied
            );
            context.shared.violate(NAME, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, applied, stamped};

    #[test]
    fn allows_a_state_at_the_entrys_index() {
        let fixture = InvariantFixture::new();
        let mut entry = applied("a", 7, &[], &[]);
        entry.after = stamped(7, 1);

        StateRevisionsConsistent.on_first_apply(&fixture.context(), &entry);
        fixture.assert_holds();
    }

    #[test]
    fn detects_a_state_at_another_index() {
        let fixture = InvariantFixture::new();
        let mut entry = applied("a", 7, &[], &[]);
        entry.after = stamped(6, 1);

        StateRevisionsConsistent.on_first_apply(&fixture.context(), &entry);
        fixture.assert_violated(NAME);
    }

    #[test]
    fn detects_a_snapshot_with_later_changes() {
        let fixture = InvariantFixture::new();
        let installed = InstalledSnapshot { host: "a".into(), index: 6, state: stamped(7, 1), is_start: false };
        StateRevisionsConsistent.on_snapshot_install(&fixture.context(), &installed);
        fixture.assert_violated(NAME);
    }
}
