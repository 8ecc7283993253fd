//! Snapshot files load completely or fail, and a received snapshot takes effect only when it is committed.

mod largest_records;

use std::{collections::BTreeMap, path::Path};

use carrack_authority::{command::Entry, time::Timestamp};
use carrack_ports::{Directory, NamedThreads};
use openraft::BasicNode;

use super::*;
use crate::type_config::{LeaderId, LogId, Membership, StoredMembership};

pub(super) fn meta(index: u64) -> SnapshotMeta {
    let id = LogId { leader_id: LeaderId { term: 2, node_id: 1 }, index };
    let members = BTreeMap::from([(1, BasicNode::new("a:8300")), (2, BasicNode::new("b:8300"))]);
    let membership = Membership::new(vec![[1].into()], members).unwrap();
    SnapshotMeta { last_log_id: Some(id), last_membership: StoredMembership::new(Some(id), membership) }
}

fn state(index: u64) -> State {
    let mut state = State::default();
    state.apply(index, &Entry { stamp: Timestamp(index * 1000), proposals: Vec::new() });
    state
}

pub(super) fn records(state: &State) -> Vec<carrack_authority::state::StateRecord> {
    state.to_records().collect()
}

pub(super) async fn open(directory: &Path) -> Result<(Snapshots, Option<(SnapshotMeta, State)>), SnapshotError> {
    Snapshots::open(Arc::new(Directory::open(directory).unwrap()), Arc::new(NamedThreads)).await
}

async fn build_at(directory: &Path, index: u64) -> Snapshots {
    build_snapshot(directory, meta(index), state(index)).await
}

pub(super) async fn build_snapshot(directory: &Path, meta: SnapshotMeta, state: State) -> Snapshots {
    let (snapshots, _) = open(directory).await.unwrap();
    snapshots.builder(meta, state).build_snapshot().await.unwrap();
    snapshots
}

pub(super) fn snapshot_path(directory: &Path, index: u64) -> std::path::PathBuf {
    directory.join(snapshot_file_name(&meta(index)))
}

pub(super) async fn send(
    from: &Snapshots,
    to: &Snapshots,
    announced: SnapshotMeta,
) -> Result<ReceivedSnapshot, SnapshotError> {
    let Some(Snapshot { snapshot: SnapshotData::Stored(stored), .. }) = from.current() else { panic!("no file") };
    let mut chunks = from.stream_chunks(stored).unwrap();
    let (sender, received) = to.receive(announced).unwrap();

    while let Some(chunk) = chunks.recv().await {
        sender.send(chunk.unwrap()).await.unwrap();
    }
    drop(sender);

    received.await.unwrap()
}

#[tokio::test]
async fn snapshot_is_loaded_intact_after_reopening() {
    let directory = tempfile::tempdir().unwrap();
    build_at(directory.path(), 7).await;

    let (snapshots, loaded) = open(directory.path()).await.unwrap();
    let (found, loaded) = loaded.unwrap();
    assert_eq!((found, records(&loaded)), (meta(7), records(&state(7))));
    assert_eq!(snapshots.current().unwrap().meta, meta(7));
}

#[tokio::test]
async fn only_the_two_newest_snapshots_are_retained() {
    let directory = tempfile::tempdir().unwrap();
    for index in [5, 90, 1000] {
        build_at(directory.path(), index).await;
    }

    let exists: Vec<bool> = [5, 90, 1000].map(|index| snapshot_path(directory.path(), index).exists()).into();
    assert_eq!(exists, [false, true, true]);
}

#[tokio::test]
async fn truncation_or_corruption_at_any_offset_fails_to_load() {
    let directory = tempfile::tempdir().unwrap();
    build_at(directory.path(), 7).await;
    let path = snapshot_path(directory.path(), 7);
    let good = std::fs::read(&path).unwrap();
    let files = Directory::open(directory.path()).unwrap();

    for offset in 0..good.len() {
        std::fs::write(&path, &good[..offset]).unwrap();
        assert!(load(&files, &snapshot_file_name(&meta(7)), &NamedThreads).await.is_err(), "cut at {offset}");

        let mut flipped = good.clone();
        flipped[offset] ^= 0x10;
        std::fs::write(&path, &flipped).unwrap();
        assert!(load(&files, &snapshot_file_name(&meta(7)), &NamedThreads).await.is_err(), "flipped at {offset}");
    }

    assert!(matches!(open(directory.path()).await, Err(SnapshotError::File { .. })));
}

#[tokio::test]
async fn missing_or_duplicated_envelope_fails_to_load() {
    let directory = tempfile::tempdir().unwrap();
    build_at(directory.path(), 7).await;
    let path = snapshot_path(directory.path(), 7);
    let good = std::fs::read(&path).unwrap();
    let head = carrack_proto::stored::length(&good).unwrap();
    let records = carrack_proto::stored::length(&good[head..]).unwrap();
    let files = Directory::open(directory.path()).unwrap();

    let without = [&good[..head], &good[head + records..]].concat();
    let doubled = [&good[..head + records], &good[head..]].concat();
    let trailing = [&good[..], &good[head..head + records]].concat();
    let mut errors = Vec::new();
    for bad in [without, doubled, trailing] {
        std::fs::write(&path, bad).unwrap();
        errors.push(load(&files, &snapshot_file_name(&meta(7)), &NamedThreads).await.unwrap_err());
    }

    // The doubled envelope also contradicts the trailer, but the repeated record comes first in the file.
    assert!(
        matches!(
            errors[..],
            [SnapshotError::TrailerMismatch { .. }, SnapshotError::Records(_), SnapshotError::Trailing]
        ),
        "{errors:?}"
    );
}

#[tokio::test]
async fn received_snapshot_takes_effect_only_when_committed() {
    let from = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();
    let sender = build_at(from.path(), 9).await;
    let (receiver, _) = open(to.path()).await.unwrap();

    let received = send(&sender, &receiver, meta(9)).await.unwrap();
    assert!(!snapshot_path(to.path(), 9).exists() && receiver.current().is_none());

    let (_, installed) = receiver.commit_received(received).await.unwrap();
    assert_eq!(records(&installed), records(&state(9)));
    assert_eq!(
        std::fs::read(snapshot_path(to.path(), 9)).unwrap(),
        std::fs::read(snapshot_path(from.path(), 9)).unwrap()
    );
}

#[tokio::test]
async fn snapshot_that_differs_from_its_announced_metadata_is_discarded() {
    let from = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();
    let sender = build_at(from.path(), 9).await;
    let (receiver, _) = open(to.path()).await.unwrap();

    assert!(matches!(send(&sender, &receiver, meta(10)).await, Err(SnapshotError::MetadataMismatch)));
    assert_eq!(std::fs::read_dir(to.path()).unwrap().count(), 0);
}
