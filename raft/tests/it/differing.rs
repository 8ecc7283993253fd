//! Servers whose states differ although they have applied the same entries.

use std::{fs, path::Path, time::Duration};

use carrack_authority::{Command, id::NodeId, state::StateRecord};
use carrack_proto::stored::{self, Kind, Schema, v1::SnapshotEnd};
use carrack_raft::{ProposeError, Replica, Tuning};
use tokio::time::Instant;

use crate::cluster::{Cluster, quick, soon};

fn frequent_snapshots() -> Tuning {
    Tuning { entries_per_snapshot: 40, entries_kept: 5, announcement_interval: Duration::from_secs(1), ..quick() }
}

/// Changes one counter in a snapshot's state, and keeps the file's checksums valid.
fn falsify(path: &Path) {
    let old = fs::read(path).unwrap();
    let mut new = Vec::new();
    let mut offset = 0;
    let mut count = 0;

    while offset < old.len() {
        let length = stored::length(&old[offset..]).unwrap();
        let envelope = &old[offset..offset + length];
        offset += length;

        if let Ok(mut records) = stored::decode::<Vec<StateRecord>>(Kind::SnapshotRecords, envelope) {
            count += records.len() as u64;
            if let Some(StateRecord::Head(head)) = records.first_mut() {
                head.next_node.0 += 1;
            }
            new.extend(stored::encode(Kind::SnapshotRecords, Schema::FIRST, &records).unwrap());
        } else if offset < old.len() {
            new.extend(envelope);
        }
    }

    let end = SnapshotEnd { records: count, checksum: crc32c::crc32c(&new) };
    new.extend(stored::encode(Kind::SnapshotEnd, Schema::FIRST, &end).unwrap());
    fs::write(path, new).unwrap();
}

async fn restart_with_divergent_state(cluster: &mut Cluster, leader: u64, divergent: u64) {
    let mut is_halted = false;
    while cluster.replica(divergent).status().purged.is_none_or(|purged| purged < 40) {
        is_halted = !is_halted;
        cluster.halt(leader, is_halted).await;
    }

    cluster.stop(divergent).await;
    let files = fs::read_dir(cluster.directory(divergent)).unwrap().map(|file| file.unwrap().path());
    let newest = files.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with("snapshot-")).max();
    falsify(&newest.unwrap());
    cluster.start(divergent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn server_that_diverges_from_the_majority_is_reported_and_excluded() {
    let mut cluster = Cluster::formed(3, frequent_snapshots()).await;
    let leader = cluster.leader().await;
    let divergent = leader % 3 + 1;
    restart_with_divergent_state(&mut cluster, leader, divergent).await;

    let mut is_halted = false;
    for _ in 0..600 {
        if cluster.replica(divergent).exclusion_reason().is_some() {
            break;
        }
        is_halted = !is_halted;
        cluster.halt(leader, is_halted).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    let refusal =
        cluster.replica(divergent).exclusion_reason().expect("the divergent server did not exclude itself within 30 s");
    assert!(refusal.contains("differ at entry") && refusal.contains("carrack members remove"), "{refusal}");

    // It may be the only one that has a deletion.
    let keep = "it may contain changes that the other servers have lost";
    let compare = "`carrack acl token list --stale`";
    assert!(refusal.contains(keep) && refusal.contains(compare), "{refusal}");

    for other in (1..=3).filter(|node| *node != divergent) {
        assert_eq!(cluster.replica(other).exclusion_reason(), None);
        crate::copies::until("the other servers to exclude the divergent one", || {
            cluster.replica(other).excluded_peers().contains_key(&NodeId(divergent))
        })
        .await;
    }

    let first = cluster.halt(leader, !is_halted).await;
    for _ in 0..10 {
        cluster.halt(leader, is_halted).await;
    }
    assert!(
        cluster.replica(divergent).status().last_log < Some(first.index),
        "the excluded server still accepts entries"
    );
}

/// Proposes commands, ignoring their results, until the condition holds.
async fn write_until(replica: &Replica, what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        let written =
            replica.propose(Command::SetHalt { halted: false }, Instant::now() + Duration::from_secs(1)).await;
        assert!(Instant::now() < deadline, "timed out waiting for {what}; last write: {written:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// States are compared only after the server with the wrong state has become leader.
async fn led_by_a_divergent_server() -> (Cluster, Replica) {
    let mut cluster = Cluster::formed(3, frequent_snapshots()).await;
    cluster.world.probe.skip_digests(true);
    let leader = cluster.leader().await;
    restart_with_divergent_state(&mut cluster, leader, leader % 3 + 1).await;

    let divergent = cluster.replica(leader % 3 + 1);
    let deadline = soon();
    loop {
        let leader = cluster.replica(cluster.leader().await);
        if leader.node() == divergent.node() {
            cluster.world.probe.skip_digests(false);
            return (cluster, divergent);
        }
        // An election can overtake the transfer.
        let transferred = leader.transfer_leadership(divergent.node(), deadline).await;
        assert!(Instant::now() < deadline, "the server did not become leader: {transferred:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn divergent_leader_stops_committing_even_under_write_load() {
    let (cluster, divergent) = led_by_a_divergent_server().await;
    let other = divergent.node().0 % 3 + 1;
    let healthy = cluster.replica(other);

    write_until(&divergent, "its refusal", || divergent.exclusion_reason().is_some()).await;
    write_until(&divergent, "another leader", || {
        healthy.reachable_leader().is_some_and(|leader| leader != divergent.node())
    })
    .await;

    assert_eq!(divergent.propose(Command::SetHalt { halted: true }, soon()).await, Err(ProposeError::NoLeader));
    cluster.halt(other, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn divergence_between_two_servers_is_reported_without_excluding_either() {
    let mut cluster = Cluster::formed(2, frequent_snapshots()).await;
    let leader = cluster.leader().await;
    restart_with_divergent_state(&mut cluster, leader, 3 - leader).await;

    let replica = cluster.replica(leader);
    write_until(&replica, "the difference", || replica.unresolved_divergence().is_some()).await;

    let text = replica.unresolved_divergence().unwrap();
    for advice in
        ["Keep every data directory", "still being issued", "`carrack ca halt`", "Start the servers that are down"]
    {
        assert!(text.contains(advice), "{text}");
    }
    assert_eq!([1, 2].map(|node| cluster.replica(node).exclusion_reason()), [None, None]);
}
