//! Replication of intentions: which watchers a secondary notifies, and bulk deletions during a full sync.

use carrack_authority::{
    Command, Entry, Outcome, Proposal, State, WatchKey,
    access::intention::{Action, Intention},
    federation::{Change, Table, TableUpdate, next_update},
    id::NodeId,
};

use crate::{
    federation::{admit_dc2, expect_equal, follow, follow_all, secondary},
    intentions::match_revision,
    world::*,
};

/// More rows than fit into one update, but fewer than the change history holds.
const MANY: usize = 12_000;

fn allow(source: &str, destination: &str) -> Intention {
    intention(source, destination, Action::Allow)
}

/// Writes rows in batches of 250 per log entry.
fn put_rows(state: &mut State, rows: impl Iterator<Item = Intention>) {
    let rows: Vec<Intention> = rows.collect();
    for batch in rows.chunks(250) {
        let command = |row: &Intention| put_intention(0, row.clone());
        let proposal = |row: &Intention| Proposal { proposer: NodeId(1), command: command(row) };
        let entry = Entry { stamp: START, proposals: batch.iter().map(proposal).collect() };
        let applied = state.apply(state.index() + 1, &entry);
        assert!(applied.outcomes.iter().all(|outcome| *outcome == Outcome::Done));
    }
}

fn delete_all(state: &mut State, destination: &str) {
    let delete = Command::DeleteServiceIntentions { expected: None, destination: party(destination) };
    assert_eq!(propose(state, START, delete), Outcome::Done);
}

fn is_in_full_sync(secondary: &State) -> bool {
    secondary.federation().replication_progress(Table::Intentions).cursor.reading.is_some()
}

#[test]
fn replicated_change_notifies_only_watchers_of_its_destination() {
    let mut primary = issuing();
    let mut secondary = secondary();
    admit_dc2(&mut primary);
    put_rows(&mut primary, ["db", "cache", "x"].into_iter().map(|destination| allow("web", destination)));
    follow_all(&primary, &mut secondary);
    let revision = |state: &State, service: &str| match_revision(state, service).0;
    let before = ["db", "cache", "x"].map(|service| revision(&secondary, service));

    put_rows(&mut primary, std::iter::once(allow("api", "db")));
    delete_all(&mut primary, "x");
    follow_all(&primary, &mut secondary);

    let after = ["db", "cache", "x"].map(|service| revision(&secondary, service));
    assert!(after[0] > before[0] && after[1] == before[1] && after[2] > before[2], "{before:?} {after:?}");
    assert_eq!(secondary.destination_revision(&party("x")).0, 0);

    // A full sync that finds no difference notifies no watcher.
    let TableUpdate { change, .. } =
        next_update(&primary, Table::Intentions, &carrack_authority::federation::Cursor::default()).unwrap();
    assert!(matches!(&change, Change::Intentions { page: Some(_), put, .. } if put.len() == 3));

    let modified = secondary.modified(&WatchKey::Intentions);
    let cursor = secondary.federation().replication_progress(Table::Intentions).cursor;
    let again = crate::federation::followed(Table::Intentions, cursor, cursor, change);
    assert_eq!(propose(&mut secondary, START, again), Outcome::Done);
    assert_eq!(secondary.modified(&WatchKey::Intentions), modified);

    let row = |state: &State| state.access().intentions().exact(&party("db"), &party("api")).unwrap().clone();
    assert_eq!(row(&primary).updated_at, row(&secondary).updated_at, "timestamps come from the primary");
}

#[test]
fn bulk_deletion_during_a_full_sync_is_replicated_in_bounded_updates() {
    let mut primary = issuing();
    admit_dc2(&mut primary);
    for destination in ["a", "b"] {
        put_rows(&mut primary, (0..MANY).map(|number| allow(&format!("service-{number}"), destination)));
    }

    let mut secondary = secondary();
    // Sync most of the table first, so that the deletion affects rows that the secondary already has.
    while secondary.access().intentions().count() < 2 * MANY - 1000 {
        assert!(follow(&primary, &mut secondary, Table::Intentions));
    }
    assert!(is_in_full_sync(&secondary));

    delete_all(&mut primary, "a");

    let mut changes = 0;
    let mut largest = 0;
    loop {
        let from = secondary.federation().replication_progress(Table::Intentions).cursor;
        let Some(TableUpdate { change, .. }) = next_update(&primary, Table::Intentions, &from) else { break };
        let Change::Intentions { put, deleted, .. } = &change else { panic!("{change:?}") };
        largest = largest.max(put.iter().map(Intention::bytes).sum::<usize>() + 24 * deleted.len());
        changes += 1;
        assert!(changes < 100, "replication does not terminate");
        assert!(follow(&primary, &mut secondary, Table::Intentions));
    }
    assert!(largest <= 400 * 1024, "{largest} bytes in one command");

    follow_all(&primary, &mut secondary);
    expect_equal(&primary, &secondary);
    assert_eq!(secondary.access().intentions().count(), MANY);
}
