//! Servers whose states differ although they have applied the same entries.

use std::{fs, path::Path, time::Duration};

use carrack_authority::{Command, id::NodeId, state::StateRecord};
use carrack_proto::stored::{self, Kind, Schema, v1::SnapshotEnd};
use carrack_raft::{ProposeError, Replica, Tuning};
use tokio::time::Instant;

use crate::cluster::{Cluster, quick, soon};

fn often() -> Tuning {
    Tuning { entries_per_snapshot: 40, entries_kept: 5, announcement_interval: Duration::from_secs(1), ..quick() }
}

/// Rewrites a snapshot whole and sound, with one other number in its state.
fn falsify(path: &Path) {
    let (old, mut new, mut at, mut count) = (fs::read(path).unwrap(), Vec::new(), 0, 0);
    while at < old.len() {
        let length = stored::length(&old[at..]).unwrap();
        let envelope = &old[at..at + length];
        at += length;
        if let Ok(mut records) = stored::decode::<Vec<StateRecord>>(Kind::SnapshotRecords, envelope) {
            count += records.len() as u64;
            if let Some(StateRecord::Head(head)) = records.first_mut() {
                head.next_node.0 += 1;
            }
            new.extend(stored::encode(Kind::SnapshotRecords, Schema::FIRST, &records).unwrap());
        } else if at < old.len() {
            new.extend(envelope);
        }
    }
    let end = SnapshotEnd { records: count, checksum: crc32c::crc32c(&new) };
    new.extend(stored::encode(Kind::SnapshotEnd, Schema::FIRST, &end).unwrap());
    fs::write(path, new).unwrap();
}

async fn start_with_another_state(cluster: &mut Cluster, leader: u64, odd: u64) {
    let mut is_halted = false;
    while cluster.replica(odd).status().purged.is_none_or(|purged| purged < 40) {
        is_halted = !is_halted;
        cluster.halt(leader, is_halted).await;
    }
    cluster.stop(odd).await;
    let files = fs::read_dir(cluster.directory(odd)).unwrap().map(|file| file.unwrap().path());
    let newest = files.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with("snapshot-")).max();
    falsify(&newest.unwrap());
    cluster.start(odd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_with_another_state_than_a_majority_is_named_and_takes_no_part() {
    let mut cluster = Cluster::formed(3, often()).await;
    let leader = cluster.leader().await;
    let odd = leader % 3 + 1;
    start_with_another_state(&mut cluster, leader, odd).await;
    let mut is_halted = false;
    for _ in 0..600 {
        if cluster.replica(odd).exclusion_reason().is_some() {
            break;
        }
        is_halted = !is_halted;
        cluster.halt(leader, is_halted).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let refusal = cluster.replica(odd).exclusion_reason().expect("the odd server says so within 30 s");
    assert!(refusal.contains("differ at entry") && refusal.contains("carrack members remove"), "{refusal}");
    // It may be the only one that has a deletion.
    let (keep, compare) =
        ("it may contain changes that the other servers have lost", "`carrack acl token list --stale`");
    assert!(refusal.contains(keep) && refusal.contains(compare), "{refusal}");
    for other in (1..=3).filter(|node| *node != odd) {
        assert_eq!(cluster.replica(other).exclusion_reason(), None);
        crate::copies::until("the others to name it", || {
            cluster.replica(other).excluded_peers().contains_key(&NodeId(odd))
        })
        .await;
    }
    let first = cluster.halt(leader, !is_halted).await;
    for _ in 0..10 {
        cluster.halt(leader, is_halted).await;
    }
    assert!(cluster.replica(odd).status().last_log < Some(first.index), "it takes entries, and counts for a majority");
}

/// Writes at a server, whatever comes of it, until something holds.
async fn write_until(replica: &Replica, what: &str, is_there: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_there() {
        let written =
            replica.propose(Command::SetHalt { halted: false }, Instant::now() + Duration::from_secs(1)).await;
        assert!(Instant::now() < deadline, "{what} did not come; the last write: {written:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// States are compared only after the server with the wrong state has become leader.
async fn led_by_an_odd_server() -> (Cluster, Replica) {
    let mut cluster = Cluster::formed(3, often()).await;
    cluster.world.probe.skip_digests(true);
    let leader = cluster.leader().await;
    start_with_another_state(&mut cluster, leader, leader % 3 + 1).await;
    let (odd, deadline) = (cluster.replica(leader % 3 + 1), soon());
    loop {
        let leader = cluster.replica(cluster.leader().await);
        if leader.node() == odd.node() {
            cluster.world.probe.skip_digests(false);
            return (cluster, odd);
        }
        // An election can overtake the transfer.
        let transferred = leader.transfer_leadership(odd.node(), deadline).await;
        assert!(Instant::now() < deadline, "the server did not become leader: {transferred:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_another_state_than_a_majority_decides_nothing_more_although_its_clients_write() {
    let (cluster, odd) = led_by_an_odd_server().await;
    let other = odd.node().0 % 3 + 1;
    let sound = cluster.replica(other);
    write_until(&odd, "its refusal", || odd.exclusion_reason().is_some()).await;
    write_until(&odd, "another leader", || sound.reachable_leader().is_some_and(|leader| leader != odd.node())).await;
    assert_eq!(odd.propose(Command::SetHalt { halted: true }, soon()).await, Err(ProposeError::NoLeader));
    cluster.halt(other, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_servers_with_two_states_say_so_and_nobody_is_told_to_give_one_up() {
    let mut cluster = Cluster::formed(2, often()).await;
    let leader = cluster.leader().await;
    start_with_another_state(&mut cluster, leader, 3 - leader).await;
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
