//! Applies each entry of one datacenter in several ways that must give the same result: on a replica that was loaded
//! from a snapshot, one proposal at a time, and without the rejected proposals.

use carrack_authority::{
    Applied, Command, Entry, Outcome, Proposal, Rejection, State, access::acme::AcmeRecord,
    recovery::command::RecoveryCommand, state::StateRecord,
};

use super::{history::History, invariants::check_state};
use crate::{
    audit::check_differences,
    scenario::{Operation, Site, is_accepted},
};

/// The number of entries after which the second replica is reloaded from its own snapshot.
const SNAPSHOT_INTERVAL: u64 = 4;

#[derive(Clone, Default)]
pub(super) struct Replicas {
    reloaded: State,
    history: History,
    history_at_backup: History,
}

impl Replicas {
    /// Performs an operation in a datacenter, checks every property, and returns the outcomes.
    pub(super) fn perform(&mut self, site: &mut Site, operation: &Operation) -> Vec<Outcome> {
        let before = site.state.clone();
        let applied = site.perform(operation);
        let after = &site.state;

        match operation {
            Operation::Apply(entry) => {
                self.check_reloaded_replica(entry, &applied, after);
                self.check_each_proposal(&before, entry, &applied.outcomes);
                check_unbatched(&before, entry, &applied.outcomes, after);
                check_without_rejected(&before, entry, &applied, after);
            }
            Operation::Backup => self.history_at_backup = self.history.clone(),
            Operation::Recover { member, .. } if applied.outcomes == [Outcome::Done] => {
                self.reloaded = reload(after);
                self.history = self.history_at_backup.clone();
                self.history.record_server(member.node);
            }
            Operation::Recover { .. } => {}
            Operation::Revert => {
                self.reloaded = reload(after);
                self.history = self.history_at_backup.clone();
            }
        }

        self.history.check(after);
        check_state(after);
        applied.outcomes
    }

    fn check_reloaded_replica(&mut self, entry: &Entry, applied: &Applied, after: &State) {
        let mut transitions = Vec::new();
        let replayed = self.reloaded.apply_audited(after.index(), entry, Some(&mut transitions));
        assert_eq!(replayed, *applied, "a replica from a snapshot has another result: {entry:?}");

        if after.index().is_multiple_of(SNAPSHOT_INTERVAL) {
            self.reloaded = reload(&self.reloaded);
        }
        assert_same_records(after, &self.reloaded, "a replica from a snapshot has diverged", entry);

        let is_audited = |position: &usize| {
            entry.proposals[*position].command.audit_action().is_some() && is_accepted(&applied.outcomes[*position])
        };
        let audited = (0..entry.proposals.len()).filter(is_audited);
        assert!(transitions.iter().map(|transition| transition.position).eq(audited));
        transitions.iter().for_each(check_differences);
    }

    /// Checks each outcome against the state that the earlier proposals of the entry produce.
    fn check_each_proposal(&mut self, before: &State, entry: &Entry, outcomes: &[Outcome]) {
        for (position, outcome) in outcomes.iter().enumerate().filter(|(_, outcome)| is_accepted(outcome)) {
            let mut state = before.clone();
            state.apply(before.index() + 1, &with_proposals(entry, &entry.proposals[..position]));
            self.history.record(&state, &entry.proposals[position], outcome);
        }
    }
}

/// Checks that a batch has the same result as its proposals applied one at a time, at the same index.
///
/// `State::apply` expires records before the first proposal and updates derived records after the last one. The
/// comparison is skipped if splitting the batch would move such work between two proposals.
fn check_unbatched(before: &State, entry: &Entry, outcomes: &[Outcome], after: &State) {
    if entry.proposals.len() < 2 {
        return;
    }

    let index = after.index();
    let mut state = before.clone();
    for (position, (proposal, batched)) in entry.proposals.iter().zip(outcomes).enumerate() {
        if position > 0 && (reads_table_revisions(&proposal.command) || has_work_between_entries(before, &state, entry))
        {
            return;
        }

        // An entry cannot recreate a record that it has written and deleted. A single proposal lacks that context.
        if matches!(batched, Outcome::Rejected(Rejection::Conflict { found, .. }) if found.0 == index) {
            state.apply(index, &with_proposals(entry, &[]));
            continue;
        }

        let applied = state.apply(index, &with_proposals(entry, std::slice::from_ref(proposal)));
        assert_eq!(applied.outcomes[0], *batched, "batching changed an outcome: {entry:?}");
    }

    assert_same_records(after, &state, "batching changed the state", entry);
}

/// A table's revision is a derived record, so within an entry it is still that of the previous entry.
fn reads_table_revisions(command: &Command) -> bool {
    matches!(command, Command::Recovery(command) if matches!(**command, RecoveryCommand::RecordRollback { .. }))
}

/// Returns whether a part of the entry, which led from `before` to `partial`, has changed a derived record or has made
/// a record expire.
fn has_work_between_entries(before: &State, partial: &State, entry: &Entry) -> bool {
    let is_derived = |record: &StateRecord| match record {
        StateRecord::BundleVersion(_)
        | StateRecord::HiddenToken(_)
        | StateRecord::Crl(_)
        | StateRecord::HandbackHold => true,
        StateRecord::Acme(AcmeRecord::Credential(credential)) => credential.is_exposed,
        _ => false,
    };
    if before.to_records().filter(is_derived).ne(partial.to_records().filter(is_derived)) {
        return true;
    }

    let mut expired = partial.clone();
    expired.apply(partial.index(), &with_proposals(entry, &[]));
    expired.to_records().ne(partial.to_records())
}

/// Checks that the rejected proposals changed no record and woke no watcher.
fn check_without_rejected(before: &State, entry: &Entry, applied: &Applied, after: &State) {
    if applied.outcomes.iter().all(is_accepted) {
        return;
    }

    let accepted = entry.proposals.iter().zip(&applied.outcomes).filter(|(_, outcome)| is_accepted(outcome));
    let proposals: Vec<_> = accepted.map(|(proposal, _)| proposal.clone()).collect();

    let mut state = before.clone();
    let touched = state.apply(after.index(), &with_proposals(entry, &proposals)).touched;
    assert_same_records(after, &state, "a rejected command changed the state", entry);
    assert_eq!(touched, applied.touched, "a rejected command touched a watch key: {entry:?}");
}

fn assert_same_records(left: &State, right: &State, problem: &str, entry: &Entry) {
    if left.to_records().ne(right.to_records()) {
        let first_difference = left.to_records().zip(right.to_records()).find(|(left, right)| left != right);
        panic!("{problem}: {first_difference:?}\n{entry:?}");
    }
}

fn with_proposals(entry: &Entry, proposals: &[Proposal]) -> Entry {
    Entry { stamp: entry.stamp, proposals: proposals.to_vec() }
}

fn reload(state: &State) -> State {
    State::from_records(state.to_records()).expect("the state cannot be loaded from its own snapshot")
}
