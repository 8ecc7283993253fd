//! Opens data directories that released versions wrote. Loading the snapshot and replaying the log must reproduce the
//! state that the released server had.

use std::{path::Path, process::Command, sync::Arc};

use carrack_authority::{id::NodeId, state::State};
use carrack_ports::{Directory, NamedThreads};
use carrack_proto::stored::{self, state_digest};
use openraft::{EntryPayload, RaftLogReader};

use crate::{
    engine::SledEngine,
    log_store::{LogOwner, LogPorts, LogStore},
    ports::FatalHook,
    snapshot::Snapshots,
};

/// A server of commit 980312d with a few records of each kind, stopped cleanly: its snapshot ends at entry 99.
const FORMAT_1: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/stored/format-1.tar.gz");
/// The only server of that datacenter's secondary. It has no snapshot yet.
const SECONDARY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/stored/format-1-secondary.tar.gz");

/// A server of commit 1419eaf, stopped cleanly. Its snapshot ends at entry 99 and holds the namespace `team-a`; the log
/// after it creates and deletes `team-b`. Each namespace got a policy, a role, a token, an intention, a binding rule
/// and a leaf.
const FORMAT_2: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/stored/format-2.tar.gz");

/// A server of commit d40470c9, stopped cleanly. Its snapshot covers entries up to 99. The snapshot and the later log
/// each hold a login, a restore, a rotation, a banned root key, annotations and an intention with a federated source.
const FORMAT_3: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/stored/format-3.tar.gz");

/// A primary of commit 65ee528a, stopped cleanly. Its snapshot covers entries up to 99, and has a revoked root. The
/// snapshot and the later log each hold an ACME account with orders, a CRL subscriber, a common name, a login, a
/// deleted token and revoked leaves. The log ends with the removal of the secondary.
const FORMAT_4: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/stored/format-4.tar.gz");
/// That secondary, stopped before its removal. It has revoked two of its own leaves, and has no snapshot.
const FORMAT_4_SECONDARY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/stored/format-4-secondary.tar.gz");

/// A primary of commit 7436bc23, stopped cleanly. Its snapshot covers entries up to 119. The snapshot and the later log
/// each hold a switchover, catalog instances, a prepared query, a pod agent, an OIDC method, a delegated suffix, a
/// service's lifetime, wildcard and IP range, and a withdrawn issuer.
const FORMAT_5: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/stored/format-5.tar.gz");
/// Its secondary, which was the primary between the two switchovers. Its snapshot covers entries up to 99.
const FORMAT_5_SECONDARY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/stored/format-5-secondary.tar.gz");

/// A primary of commit 68f42e40, stopped cleanly. Its snapshot covers entries up to 118. The snapshot and the later log
/// each hold a switchover, lost changes, an offboarding, a port intention, agent settings and a filtered query.
const FORMAT_6: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/stored/format-6.tar.gz");
/// Its secondary, which was the primary between the two switchovers. Its snapshot covers entries up to 100.
const FORMAT_6_SECONDARY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/stored/format-6-secondary.tar.gz");

fn unpacked(archive: &str) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let status = Command::new("tar").args(["-xzf", archive, "-C"]).arg(directory.path()).status().unwrap();
    assert!(status.success());
    directory
}

/// Returns the state after the last log entry, and that entry's index.
async fn replay(data: &Path) -> (State, u64) {
    replay_until(data, NodeId(1), u64::MAX).await
}

/// Like [`replay`] for the server `node`, but ignores the entries after the index `limit`.
async fn replay_until(data: &Path, node: NodeId, limit: u64) -> (State, u64) {
    let fatal: FatalHook = Arc::new(|reason| panic!("{reason}"));
    let files = Arc::new(Directory::open(data.join("snapshots")).unwrap());
    let workers = Arc::new(NamedThreads);
    let (_, loaded) = Snapshots::open(files.clone(), workers.clone()).await.unwrap();
    let (meta, mut state) = loaded.unwrap_or_default();

    let path = data.join("log");
    let engine = Box::new(move || Ok(Box::new(SledEngine::open(&path)?) as _));
    let store = std::fs::read_to_string(data.join("store-id")).unwrap().trim().parse().unwrap();
    let owner = LogOwner { node, store, may_create: false };
    let mut log = LogStore::open(owner, LogPorts { engine, files, workers, fatal }).await.unwrap();

    let from = meta.last_log_id.map_or(0, |last| last.index + 1);
    let mut last = from;
    let entries = log.try_get_log_entries(from..).await.unwrap();
    for entry in entries.into_iter().take_while(|entry| entry.log_id.index <= limit) {
        last = entry.log_id.index;
        if let EntryPayload::Normal(commands) = entry.payload {
            state.apply(last, &stored::decode_entry(&commands.0).unwrap().0);
        }
    }

    (state, last)
}

#[tokio::test]
async fn format_1_directory_replays_to_the_released_state() {
    let directory = unpacked(FORMAT_1);
    let (state, last) = replay(&directory.path().join("data")).await;

    let digest = state_digest(&state).unwrap().to_string();
    assert_eq!((last, digest.as_str()), (154, "18373160c4a4c8808dec280ff59c91a7ca0849f2c8719f42ea9c9319ae1bc6fe"));
}

/// The expected values are what that server reported before it stopped.
#[tokio::test]
async fn format_2_directory_replays_to_the_released_state() {
    let directory = unpacked(FORMAT_2);
    let (state, _) = replay(&directory.path().join("data")).await;

    assert_eq!(state.cluster().feature_level().0, 2);
    assert_eq!(
        state.issuance().log().head().to_string(),
        "3fd5fb80d95fe5f198f9957fb6efe4215bddd0da7de10fed1ad22777dc2a773a"
    );
    assert_eq!(
        state.access().count_namespace_contents(state.access().namespace("team-a").unwrap()).map(|(_, count)| count),
        [1; 4]
    );
    assert_eq!(state.access().deleted_namespaces().collect::<Vec<_>>(), ["team-b"]);

    let bound: Vec<&str> = state.access().logins().rules().map(|rule| rule.name.as_str()).collect();
    assert_eq!(bound, ["team-a/web", "team-b/web"], "replaying level 2 must not apply the cleanup of level 3");
    assert_eq!((state.access().acl().policies().count(), state.issuance().jwt_keys().count()), (101, 1));
}

/// The digest covers every record, so a change to the behavior of `apply` at level 3 fails this test.
#[tokio::test]
async fn format_3_directory_replays_to_the_released_state() {
    let directory = unpacked(FORMAT_3);
    let (state, last) = replay(&directory.path().join("data")).await;

    assert_eq!((state.cluster().feature_level().0, last), (3, 143));
    assert_eq!(
        state.issuance().log().head().to_string(),
        "f985842a8a4f08e46574f0df0eadcf2fdbd125197c58e6a9e148092510bb8052"
    );
    assert_eq!(
        state_digest(&state).unwrap().to_string(),
        "563729c07f4e3d1e2cc32105084de2eb9c19255d396001293c6878b4278e4291"
    );
}

#[tokio::test]
async fn format_1_secondary_directory_replays_to_the_released_state() {
    let directory = unpacked(SECONDARY);
    let (state, last) = replay(&directory.path().join("dc2")).await;

    let digest = state_digest(&state).unwrap().to_string();
    assert_eq!((last, digest.as_str()), (28, "e16a4c4b884d244911b2cb790fa81a3e6ab0a69fb5890e96bdf24d75ea25c1d2"));
}

/// The index and the head of the issuance log are those that the released server reported. The digest equals that of
/// the backup that it wrote at the same index.
#[tokio::test]
async fn format_4_directory_replays_to_the_released_state() {
    let directory = unpacked(FORMAT_4);
    let (state, last_index) = replay(&directory.path().join("data")).await;

    assert_eq!((state.cluster().feature_level().0, last_index), (4, 140));
    assert_eq!(
        state.issuance().log().head().to_string(),
        "31ecae89992f2876918faf9b987346bc8a799ed5bff6395f98f7da2862aa53de"
    );
    assert_eq!(state.revocation().crls().subscribers().count(), 2);
    assert_eq!(state.access().acme().credentials().count(), 2);
    assert_eq!(
        state_digest(&state).unwrap().to_string(),
        "d53d26d50ab951c7a46ebbe2a5fb6639683168b5fd4900ea208ddc1a1be99bd4"
    );
}

#[tokio::test]
async fn format_4_secondary_directory_replays_to_the_released_state() {
    let directory = unpacked(FORMAT_4_SECONDARY);
    let (state, last_index) = replay(&directory.path().join("dc2")).await;

    assert_eq!((state.cluster().feature_level().0, last_index), (4, 80));
    assert_eq!(
        state.issuance().log().head().to_string(),
        "387f35dddf639a5a00378b6829d567bd9bbfc4970e13db2980a77933b4e6a6a4"
    );
    assert_eq!(
        state_digest(&state).unwrap().to_string(),
        "6423b72bb5ee8baff681c4cba9b18ac096dda0352264e9236891e1fe4f10b013"
    );
}

/// The index and the head of the issuance log are those that the released server reported. The digest equals that of
/// the backup that it wrote at the same index.
#[tokio::test]
async fn format_5_directory_replays_to_the_released_state() {
    let directory = unpacked(FORMAT_5);
    let (state, last_index) = replay(&directory.path().join("data")).await;

    assert_eq!((state.cluster().feature_level().0, last_index), (5, 256));
    assert_eq!(
        state.issuance().log().head().to_string(),
        "757bae8840d7947bbfd29af1dcf1139f55ff425d2e1714bca6c981153034e11d"
    );
    assert_eq!(
        state_digest(&state).unwrap().to_string(),
        "92a2b7b4580b2bdd270787f840b769c55fd67d6cc5afae7e60567fb922f596cc"
    );
}

#[tokio::test]
async fn format_5_secondary_directory_replays_to_the_released_state() {
    let directory = unpacked(FORMAT_5_SECONDARY);
    let (state, last_index) = replay(&directory.path().join("data")).await;

    assert_eq!((state.cluster().feature_level().0, last_index), (5, 139));
    assert_eq!(
        state.issuance().log().head().to_string(),
        "3896e24556795815166eb2163d151e723e10607d40563bb1478084bc2349efd3"
    );
    assert_eq!(
        state_digest(&state).unwrap().to_string(),
        "bf34188c7358d75e6fda0944d6a3f9aff3b0e344febe181204839fee2ed49c18"
    );
}

/// In this test and the next, the index and the head of the issuance log are those that the released server reported.
/// The digest is that of the backup that it wrote at the same index.
#[tokio::test]
async fn format_6_directory_replays_to_the_released_state() {
    let directory = unpacked(FORMAT_6);
    let (state, last_index) = replay(&directory.path().join("data")).await;

    assert_eq!((state.cluster().feature_level().0, last_index), (6, 270));
    assert_eq!(
        state.issuance().log().head().to_string(),
        "2855ea083f0f6941762972068ddba0cd0f02a0b499c638ba5e0824788a17824d"
    );
    assert_eq!(
        state_digest(&state).unwrap().to_string(),
        "332aafe3b0d0a4b9a302116064690a62dc0eacc5ee4252952c285c7371f6a498"
    );
}

#[tokio::test]
async fn format_6_secondary_directory_replays_to_the_released_state() {
    let directory = unpacked(FORMAT_6_SECONDARY);
    let (state, last_index) = replay(&directory.path().join("data")).await;

    assert_eq!((state.cluster().feature_level().0, last_index), (6, 183));
    assert_eq!(
        state.issuance().log().head().to_string(),
        "ec7fb507e819f8c3f1233de24b5804d14f5b737ab728d52d0b960876b269fd29"
    );
    assert_eq!(
        state_digest(&state).unwrap().to_string(),
        "39ebee49d2e90880c034fa1c72369ed370a452adfd1b0b3bfdf48cd1d1c5ecb0"
    );
}

/// The server `a` has an older snapshot than `b`, and an uncommitted certificate as its last entry. The indexes
/// and the heads of the issuance logs are those that the released servers reported.
#[tokio::test]
async fn servers_with_different_snapshots_replay_to_the_same_state() {
    for (level, last_indexes, committed_head) in [
        (1, [163, 162, 73], "7893bc82c56bd3de456af91bc2b55499395622895d36b8bc7357fd0487286620"),
        (5, [402, 401, 328], "c216c562d7e72e6487541acb3dd139a8b07f245d576c526b9cff7deb6402e39a"),
        (6, [162, 161, 72], "fb24a55d546e795d012a295cfd4a54479b6eee44a3310e9d5f4d2d76fd7aefbf"),
    ] {
        let archive = format!("{}/../tests/stored/three-servers-{level}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        let replay_server = async |name: &str, node: u64, limit: u64| {
            let directory = unpacked(&archive);
            replay_until(&directory.path().join(name).join("data"), NodeId(node), limit).await
        };

        let (with_uncommitted, last_of_a) = replay_server("a", 1, u64::MAX).await;
        let (committed, last_of_b) = replay_server("b", 2, u64::MAX).await;
        let (_, last_of_c) = replay_server("c", 3, u64::MAX).await;
        assert_eq!([last_of_a, last_of_b, last_of_c], last_indexes);
        assert_eq!(committed.cluster().feature_level().0, level);
        assert_eq!(committed.issuance().log().head().to_string(), committed_head);
        assert_ne!(with_uncommitted.issuance().log().head(), committed.issuance().log().head());

        let (from_older_snapshot, _) = replay_server("a", 1, last_of_b).await;
        assert_eq!(state_digest(&from_older_snapshot).unwrap(), state_digest(&committed).unwrap());
    }
}

#[tokio::test]
async fn a_snapshot_that_is_loaded_on_several_threads_equals_one_that_is_loaded_on_one() {
    let directory = unpacked(FORMAT_5);
    let files = Arc::new(Directory::open(directory.path().join("data/snapshots")).unwrap());
    let (_, loaded) = Snapshots::open(files, Arc::new(NamedThreads)).await.unwrap();
    let (_, parallel) = loaded.unwrap();

    let sequential = State::from_records(parallel.to_records()).unwrap();
    assert_eq!(state_digest(&parallel).unwrap(), state_digest(&sequential).unwrap());

    // The digest does not cover the indexes.
    let log = parallel.issuance().log();
    assert!(log.after(0).count() > 4, "the hash chain must have several parts");
    for record in sequential.issuance().log().after(0) {
        assert_eq!(log.find(&record.issuance.serial), Some(record));
        if record.superseded_by.is_none() {
            assert_eq!(log.current_of(&record.issuance.holder, &record.issuance.identity), Some(record));
        }
    }
}
