//! Snapshots, log purging, and learners that start from a snapshot.

use std::{os::unix::fs::PermissionsExt, time::Duration};

use carrack_authority::{
    Command,
    access::acl::{
        Policy, PolicyId,
        policy::RULES_BYTES_MAX,
        rules::{Access, RULES_MAX, Resource, Rule, Scope},
    },
    id::{NodeId, Revision},
    outcome::Outcome,
};
use carrack_raft::{OpenError, Tuning};
use tokio::time::Instant;
use uuid::Uuid;

use crate::{
    cluster::{Cluster, quick, soon},
    copies::until,
};

fn frequent_snapshots() -> Tuning {
    Tuning { entries_per_snapshot: 40, entries_kept: 5, ..quick() }
}

async fn purged(cluster: &Cluster, node: u64) -> u64 {
    let replica = cluster.replica(node);
    // Purging runs on a timer, so the number of writes before it depends on the disk's speed.
    let mut turn = 0;
    let deadline = Instant::now() + Duration::from_secs(120);
    while replica.status().purged.is_none_or(|purged| purged < 40) {
        turn += 1;
        cluster.halt(node, turn % 2 == 0).await;
        assert!(Instant::now() < deadline, "{:?}", replica.status());
    }

    replica.status().purged.unwrap()
}

fn snapshot_files(cluster: &Cluster, node: u64) -> Vec<std::path::PathBuf> {
    let files = std::fs::read_dir(cluster.directory(node)).unwrap().map(|file| file.unwrap().path());
    let mut files: Vec<_> =
        files.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with("snapshot-")).collect();
    files.sort();
    files
}

#[tokio::test(flavor = "multi_thread")]
async fn new_learner_receives_a_snapshot_when_the_log_is_purged() {
    let mut cluster = Cluster::formed(1, frequent_snapshots()).await;
    let purged = purged(&cluster, 1).await;

    cluster.start(2).await;
    cluster.join(2).await;
    let proposed = cluster.halt(2, true).await;
    cluster.all_apply(proposed.index).await;

    let status = cluster.replica(2).status();
    assert!(status.snapshot.is_some_and(|snapshot| snapshot >= purged), "{status:?}");
    let one = cluster.replica(1).state();
    let two = cluster.replica(2).state();
    assert!(one.state.to_records().eq(two.state.to_records()));

    let mode = std::fs::metadata(&snapshot_files(&cluster, 2)[0]).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[tokio::test(flavor = "multi_thread")]
async fn server_restarts_from_its_snapshot_and_the_later_log() {
    let mut cluster = Cluster::formed(1, frequent_snapshots()).await;
    purged(&cluster, 1).await;
    let proposed = cluster.halt(1, true).await;
    let before: Vec<_> = cluster.replica(1).state().state.to_records().collect();

    cluster.kill(1);
    assert!(snapshot_files(&cluster, 1).len() <= 2);

    cluster.start(1).await;
    cluster.all_apply(proposed.index).await;
    assert!(cluster.replica(1).read_linearizable(soon()).await.unwrap().state.cluster().identity().unwrap().is_halted);
    assert_eq!(before.len(), cluster.replica(1).state().state.to_records().count());
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_or_corrupt_snapshot_fails_startup_with_a_specific_error() {
    let mut cluster = Cluster::formed(1, frequent_snapshots()).await;
    purged(&cluster, 1).await;
    cluster.stop(1).await;

    let newest = snapshot_files(&cluster, 1).pop().unwrap();
    let good = std::fs::read(&newest).unwrap();
    let mut bad = good.clone();
    bad[good.len() / 2] ^= 1;
    std::fs::write(&newest, bad).unwrap();

    let error = cluster.try_start(1).await.unwrap_err();
    assert!(matches!(&error, OpenError::DataLost { .. } if error.to_string().contains("is damaged")), "{error}");
    assert!(error.to_string().contains("Keep its data directory until"), "{error}");

    for file in snapshot_files(&cluster, 1) {
        std::fs::remove_file(file).unwrap();
    }
    let error = cluster.try_start(1).await.unwrap_err();
    assert!(
        matches!(&error, OpenError::DataLost { .. } if error.to_string().contains("snapshot is missing")),
        "{error}"
    );

    std::fs::write(&newest, good).unwrap();
    cluster.start(1).await;
    cluster.leader().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_can_be_triggered_on_demand() {
    let cluster = Cluster::formed(1, quick()).await;
    let replica = cluster.replica(1);

    replica.snapshot_now().await.unwrap();
    let snapshot_built = async {
        while replica.status().snapshot.is_none() {
            cluster.halt(1, true).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), snapshot_built).await.unwrap();

    let id = replica.subscribe().borrow().membership.id;
    assert!(replica.remove(NodeId(1), id, soon()).await.is_err(), "the only voter stays");
}

/// Returns a policy close to the maximum size: the longest source text, and as many bytes of names in its rules.
pub(crate) fn largest_policy(number: u32) -> Command {
    let name = format!("{number:0>64}");
    let rules = (0..RULES_MAX).map(|rule| Rule {
        resource: Resource::Service,
        scope: Scope::Exact(format!("{rule:0>length$}", length = RULES_BYTES_MAX / RULES_MAX)),
        access: Access::Read,
    });
    let policy = Policy {
        id: PolicyId(Uuid::from_u128(1000 + u128::from(number))),
        name,
        description: String::new(),
        source: "#".repeat(RULES_BYTES_MAX),
        rules: rules.collect(),
        datacenters: Vec::new(),
        created: Revision(0),
        modified: Revision(0),
    };

    Command::PutPolicy { expected: Revision(0), policy }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_full_of_the_largest_policies_has_a_snapshot_after_its_next_start() {
    let mut cluster = Cluster::formed(1, quick()).await;
    for number in 0..130 {
        let proposed = cluster.replica(1).propose(largest_policy(number), soon()).await.unwrap();
        assert!(!matches!(proposed.outcome, Outcome::Rejected(_)), "{proposed:?}");
    }

    cluster.kill(1);
    cluster.tuning = frequent_snapshots();
    cluster.start(1).await;
    let purged = purged(&cluster, 1).await;

    cluster.start(2).await;
    cluster.join(2).await;
    let proposed = cluster.halt(2, true).await;
    cluster.all_apply(proposed.index).await;

    assert!(cluster.replica(2).status().snapshot.is_some_and(|snapshot| snapshot >= purged));
    let one = cluster.replica(1).state();
    let two = cluster.replica(2).state();
    assert!(one.state.to_records().eq(two.state.to_records()));
}

#[tokio::test(flavor = "multi_thread")]
async fn size_threshold_triggers_repeated_snapshots_but_ignores_retained_entries() {
    let tuning = Tuning { snapshot_at_bytes: 512 << 10, bytes_kept: 1 << 20, quiet_period: Duration::MAX, ..quick() };
    let cluster = Cluster::formed(1, tuning).await;
    let replica = cluster.replica(1);

    for _ in 0..3 {
        let mut written = Vec::new();
        for number in 0..10 {
            // A repeated policy is logged but rejected. New ones would grow the state, and with it the threshold.
            written.push(replica.propose(largest_policy(number), soon()).await.unwrap().index);
        }

        until("a snapshot by size", || replica.status().snapshot >= Some(written[5])).await;
        until("a short log", || replica.status().log_bytes_in_memory < 2 << 20).await;
    }

    let last = cluster.halt(1, true).await.index;
    let deadline = soon();
    while replica.status().snapshot < Some(last) {
        assert!(Instant::now() < deadline, "{:?}", replica.status());
        replica.snapshot_now().await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    // The retained log exceeds the snapshot threshold. Count the server's size checks instead of waiting a fixed time.
    let probe = &cluster.world.probe;
    let first = cluster.halt(1, false).await.index;
    for _ in 0..4 {
        let size_checks = probe.state().size_checks;
        until("a log size check", || probe.state().size_checks > size_checks).await;
        cluster.halt(1, false).await;
    }

    assert!(replica.status().log_bytes_in_memory > 512 << 10);
    let snapshot_index = probe.state().snapshot_begun.unwrap();
    assert!(
        (last..first).contains(&snapshot_index),
        "a snapshot up to {snapshot_index}, the small writes began at {first}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn every_server_compacts_its_log_after_a_burst_and_a_stopped_follower_catches_up() {
    // The ordinary limits would retain every entry of this test.
    let tuning = Tuning { snapshot_at_bytes: 512 << 10, quiet_period: Duration::from_secs(1), ..quick() };
    let mut cluster = Cluster::formed(3, tuning).await;
    cluster.stop(3).await;

    let mut last = 0;
    for number in 0..10 {
        last = cluster.replica(1).propose(largest_policy(number), soon()).await.unwrap().index;
    }
    cluster.start(3).await;
    cluster.all_apply(last).await;

    for node in 1..=3 {
        // Less than the threshold can remain if the writes were slow enough to look like several bursts.
        until("a short log", || cluster.replica(node).status().log_bytes_in_memory <= 512 << 10).await;
        assert_eq!(cluster.replica(node).state().state.access().acl().policies().count(), 10);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_and_reads_continue_while_a_snapshot_is_written() {
    let cluster = Cluster::formed(1, quick()).await;
    let replica = cluster.replica(1);
    let probe = &cluster.world.probe;

    probe.hold_snapshots(true);
    replica.snapshot_now().await.unwrap();
    until("a snapshot at the gate", || probe.state().waiting == 1).await;
    let snapshot_index = probe.state().snapshot_begun.unwrap();

    for halted in [true, false, true] {
        let written = cluster.halt(1, halted).await.index;
        let read = replica.read_linearizable(soon()).await.unwrap();
        assert!(written > snapshot_index && read.index >= written);
        assert_eq!(read.state.cluster().identity().unwrap().is_halted, halted);
    }
    assert_eq!((probe.state().waiting, replica.status().snapshot), (1, None));

    probe.hold_snapshots(false);
    until("the snapshot that was held", || replica.status().snapshot == Some(snapshot_index)).await;
}
