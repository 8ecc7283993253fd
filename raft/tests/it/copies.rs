//! Servers that are started from copies of their directories.

use std::{fs, path::Path, time::Duration};

use carrack_authority::id::NodeId;
use carrack_proto::stored::{
    self, Kind, Schema,
    v1::{Incarnation, KnownIncarnation, StoredIncarnations},
};

use crate::cluster::{Cluster, quick, without_elections};

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to)
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

fn restore(from: &Path, to: &Path) {
    fs::remove_dir_all(to).unwrap();
    copy(from, to);
}

fn incarnations(cluster: &Cluster, node: u64) -> StoredIncarnations {
    stored::decode(Kind::Incarnations, &fs::read(cluster.directory(node).join("starts")).unwrap()).unwrap()
}

/// Polls a condition for up to 30 seconds.
pub(crate) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..3000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    panic!("timed out after 30 s waiting for {what}");
}

/// Waits until every other server has persisted this server's latest incarnation.
async fn known_to_all(cluster: &Cluster, node: u64) {
    let own = incarnations(cluster, node).own;
    for other in cluster.servers.keys().filter(|other| **other != node) {
        let is_known = || incarnations(cluster, *other).others.get(&node).is_some_and(|known| known.start == own);
        until(&format!("server {other} to record the incarnation of server {node}"), is_known).await;
    }
}

/// Stops a server and copies its directory. It first waits until the server knows that a peer has recorded its
/// incarnation. Otherwise the next start reuses that incarnation, and the copy is not stale.
async fn stop_and_copy(cluster: &mut Cluster, node: u64, to: &Path) {
    until("the announcement of the incarnation", || incarnations(cluster, node).is_announced).await;
    cluster.stop(node).await;
    copy(&cluster.directory(node), to);
}

async fn refused_by_all(cluster: &Cluster, node: u64) {
    let refusal = || cluster.replica(node).exclusion_reason().is_some();
    until("the refusal on the copy itself", refusal).await;

    for other in cluster.servers.keys().filter(|other| **other != node) {
        let refused = || cluster.replica(*other).excluded_peers().contains_key(&NodeId(node));
        until("the refusal on the others", refused).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_copy_stays_excluded_across_restarts() {
    let mut cluster = Cluster::formed(3, quick()).await;
    let backup = tempfile::tempdir().unwrap();
    stop_and_copy(&mut cluster, 2, backup.path()).await;
    cluster.start(2).await;
    known_to_all(&cluster, 2).await;

    cluster.stop(3).await;
    let leader = cluster.leader().await;
    let committed = cluster.halt(leader, true).await;
    cluster.all_apply(committed.index).await;

    cluster.stop(2).await;
    cluster.stop(1).await;
    restore(backup.path(), &cluster.directory(2));

    for _ in 0..3 {
        // Servers 2 and 3 both lack the entry that server 1, which is down, committed with the original server 2.
        cluster.start(2).await;
        if !cluster.servers.contains_key(&3) {
            cluster.start(3).await;
        }
        refused_by_all(&cluster, 2).await;
        assert_eq!(cluster.replica(3).status().reachable_leader, None);
        cluster.stop(2).await;
    }

    cluster.start(1).await;
    cluster.start(2).await;
    refused_by_all(&cluster, 2).await;

    let leader = cluster.leader().await;
    let committed = cluster.halt(leader, false).await;
    for node in [1, 3] {
        assert!(cluster.replica(node).wait_index(committed.index, crate::cluster::soon()).await.is_some());
    }
    assert!(cluster.replica(2).state().index < committed.index);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_is_shorter_than_what_was_acknowledged_is_refused_by_the_leader() {
    // Only the leader that received the acknowledgements can detect the shorter log.
    let mut cluster = Cluster::formed(3, without_elections()).await;
    let leader = cluster.leader().await;
    let copied = leader % 3 + 1;
    let third = copied % 3 + 1;

    let backup = tempfile::tempdir().unwrap();
    stop_and_copy(&mut cluster, copied, backup.path()).await;
    cluster.start(copied).await;
    known_to_all(&cluster, copied).await;

    // Without the third server, each commit needs an acknowledgement from `copied`. The second acknowledgement shows
    // the leader that `copied` has the first entry, which is committed by then.
    cluster.stop(third).await;
    cluster.halt(leader, true).await;
    cluster.halt(leader, false).await;
    cluster.stop(copied).await;

    // Imitate a copy of a running server, which contains its latest incarnation.
    let last = fs::read(cluster.directory(copied).join("starts")).unwrap();
    restore(backup.path(), &cluster.directory(copied));
    fs::write(cluster.directory(copied).join("starts"), last).unwrap();

    cluster.start(copied).await;
    until("the follower's refusal", || cluster.replica(copied).exclusion_reason().is_some()).await;
    until("the leader's refusal", || cluster.replica(leader).excluded_peers().contains_key(&NodeId(copied))).await;

    cluster.start(third).await;
    cluster.halt(leader, true).await;
}

/// An acknowledgement belongs to the incarnation that sent it, even if that incarnation has not dialed the leader yet.
#[tokio::test(flavor = "multi_thread")]
async fn server_that_acknowledges_before_announcing_its_incarnation_is_not_excluded() {
    let mut cluster = Cluster::formed(3, without_elections()).await;
    let leader = cluster.leader().await;
    let started = leader % 3 + 1;
    known_to_all(&cluster, started).await;

    cluster.stop(started).await;
    cluster.halt(leader, true).await;
    cluster.world.inbound_only.lock().unwrap().insert(started);
    cluster.start(started).await;

    // The response to the second entry shows the leader that the follower has the first, which is committed by then.
    for is_halted in [false, true] {
        let committed = cluster.halt(leader, is_halted).await;
        cluster.all_apply(committed.index).await;
    }

    cluster.world.inbound_only.lock().unwrap().clear();
    known_to_all(&cluster, started).await;
    for node in 1..=3 {
        assert_eq!((cluster.replica(node).exclusion_reason(), cluster.replica(node).excluded_peers().len()), (None, 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_restored_from_simultaneous_copies_resumes_from_their_state() {
    let mut cluster = Cluster::formed(3, quick()).await;
    let backup = tempfile::tempdir().unwrap();
    for node in 1..=3 {
        known_to_all(&cluster, node).await;
    }

    for node in 1..=3 {
        cluster.stop(node).await;
    }
    for node in 1..=3 {
        copy(&cluster.directory(node), &backup.path().join(node.to_string()));
    }

    for _ in 0..2 {
        for node in 1..=3 {
            cluster.start(node).await;
        }
        let leader = cluster.leader().await;
        let committed = cluster.halt(leader, true).await;
        cluster.all_apply(committed.index).await;
        for node in 1..=3 {
            known_to_all(&cluster, node).await;
        }
        for node in 1..=3 {
            cluster.kill(node);
        }
    }

    for node in 1..=3 {
        restore(&backup.path().join(node.to_string()), &cluster.directory(node));
        cluster.start(node).await;
    }

    let leader = cluster.leader().await;
    let read = cluster.replica(leader).read_linearizable(crate::cluster::soon()).await.unwrap();
    assert!(!read.state.cluster().identity().unwrap().is_halted);

    let committed = cluster.halt(leader, true).await;
    cluster.all_apply(committed.index).await;
    for node in 1..=3 {
        assert_eq!((cluster.replica(node).exclusion_reason(), cluster.replica(node).excluded_peers().len()), (None, 0));
    }
}

/// Each server was copied while the others ran, so the last copy records a newer incarnation than the first contains.
#[tokio::test(flavor = "multi_thread")]
async fn copies_from_different_times_form_a_cluster_when_all_are_declared_restored() {
    let mut cluster = Cluster::formed(3, quick()).await;
    let backup = tempfile::tempdir().unwrap();
    for node in 1..=3 {
        stop_and_copy(&mut cluster, node, &backup.path().join(node.to_string())).await;
        cluster.start(node).await;
        known_to_all(&cluster, node).await;
    }

    for node in 1..=3 {
        cluster.kill(node);
        restore(&backup.path().join(node.to_string()), &cluster.directory(node));
    }

    // The newest copy refuses both others, which a majority needs.
    for node in 1..=3 {
        cluster.start(node).await;
    }
    for older in [1, 2] {
        until("a refusal", || cluster.replica(3).excluded_peers().contains_key(&NodeId(older))).await;
    }

    for node in 1..=3 {
        cluster.kill(node);
    }
    cluster.is_restored = true;
    // Start the newest copy with just one other, so that its additional entries survive.
    for node in [3, 1] {
        cluster.start(node).await;
    }
    cluster.leader().await;
    cluster.start(2).await;

    let leader = cluster.leader().await;
    let committed = cluster.halt(leader, true).await;
    cluster.all_apply(committed.index).await;
}

/// A server always starts without a membership. Server 2 is in no cluster, so it stays that way until it is added.
#[tokio::test(flavor = "multi_thread")]
async fn server_without_a_membership_keeps_the_incarnations_of_its_peers() {
    let mut cluster = Cluster::formed(1, quick()).await;
    cluster.start(2).await;
    cluster.stop(2).await;

    let mut file = incarnations(&cluster, 2);
    file.others.insert(1, KnownIncarnation { start: Incarnation { number: 9, id: 9 }, durable_index: 0 });
    fs::write(cluster.directory(2).join("starts"), stored::encode(Kind::Incarnations, Schema::FIRST, &file).unwrap())
        .unwrap();

    cluster.start(2).await;
    let first = cluster.replica(1);
    let address = cluster.address(2);
    let membership = first.subscribe().borrow().membership.id;
    first.add_learner(NodeId(2), &address, membership, crate::cluster::soon()).await.unwrap();
    refused_by_all(&cluster, 1).await;
}
