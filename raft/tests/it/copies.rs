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
        let (entry, to) = (entry.as_ref().unwrap(), to.join(entry.as_ref().unwrap().file_name()));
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

fn starts(cluster: &Cluster, node: u64) -> StoredIncarnations {
    stored::decode(Kind::Incarnations, &fs::read(cluster.directory(node).join("starts")).unwrap()).unwrap()
}

/// Waits until something that no call waits for has come.
pub(crate) async fn until(what: &str, mut is_there: impl FnMut() -> bool) {
    for _ in 0..3000 {
        if is_there() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{what} did not come within 30 s");
}

/// Waits until every other server has written down the last start of this one.
async fn known_to_all(cluster: &Cluster, node: u64) {
    let own = starts(cluster, node).own;
    for other in cluster.servers.keys().filter(|other| **other != node) {
        let is_known = || starts(cluster, *other).others.get(&node).is_some_and(|known| known.start == own);
        until(&format!("what server {other} knows of server {node}"), is_known).await;
    }
}

/// Stops a server and copies its directory. It first waits until the server knows that a peer has recorded its
/// incarnation. Otherwise the next start reuses that incarnation, and the copy is not stale.
async fn stop_and_copy(cluster: &mut Cluster, node: u64, to: &Path) {
    until("the announcement of the incarnation", || starts(cluster, node).is_announced).await;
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
async fn an_old_copy_takes_no_part_however_often_it_is_started() {
    let mut cluster = Cluster::formed(3, quick()).await;
    let kept = tempfile::tempdir().unwrap();
    stop_and_copy(&mut cluster, 2, kept.path()).await;
    cluster.start(2).await;
    known_to_all(&cluster, 2).await;
    cluster.stop(3).await;
    let leader = cluster.leader().await;
    let decided = cluster.halt(leader, true).await;
    cluster.all_apply(decided.index).await;
    cluster.stop(2).await;
    cluster.stop(1).await;
    restore(kept.path(), &cluster.directory(2));
    for _ in 0..3 {
        // Neither knows what the one that is off has decided with the original.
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
    let decided = cluster.halt(leader, false).await;
    for node in [1, 3] {
        assert!(cluster.replica(node).wait_index(decided.index, crate::cluster::soon()).await.is_some());
    }
    assert!(cluster.replica(2).state().index < decided.index);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_is_shorter_than_what_was_acknowledged_is_refused_by_the_leader() {
    // Only the leader that received the acknowledgements can detect the shorter log.
    let mut cluster = Cluster::formed(3, without_elections()).await;
    let leader = cluster.leader().await;
    let copied = leader % 3 + 1;
    let third = copied % 3 + 1;
    let kept = tempfile::tempdir().unwrap();
    stop_and_copy(&mut cluster, copied, kept.path()).await;
    cluster.start(copied).await;
    known_to_all(&cluster, copied).await;
    // Without the third server, each commit needs an acknowledgement from `copied`. The second acknowledgement shows
    // the leader that `copied` has the first entry, which is committed by then.
    cluster.stop(third).await;
    cluster.halt(leader, true).await;
    cluster.halt(leader, false).await;
    cluster.stop(copied).await;
    // As in a copy that was made while the server ran, which knows of its last start.
    let last = fs::read(cluster.directory(copied).join("starts")).unwrap();
    restore(kept.path(), &cluster.directory(copied));
    fs::write(cluster.directory(copied).join("starts"), last).unwrap();
    cluster.start(copied).await;
    until("the follower's refusal", || cluster.replica(copied).exclusion_reason().is_some()).await;
    until("the leader's refusal", || cluster.replica(leader).excluded_peers().contains_key(&NodeId(copied))).await;
    cluster.start(third).await;
    cluster.halt(leader, true).await;
}

/// What it acknowledges belongs to the start at which it does, although the leader has not been called by it yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_acknowledges_before_it_has_called_anybody_is_no_copy() {
    let mut cluster = Cluster::formed(3, without_elections()).await;
    let leader = cluster.leader().await;
    let started = leader % 3 + 1;
    known_to_all(&cluster, started).await;
    cluster.stop(started).await;
    cluster.halt(leader, true).await;
    cluster.world.silent.lock().unwrap().insert(started);
    cluster.start(started).await;
    // That the first one is committed and there, the leader knows with the answer to the second one.
    for is_halted in [false, true] {
        let decided = cluster.halt(leader, is_halted).await;
        cluster.all_apply(decided.index).await;
    }
    cluster.world.silent.lock().unwrap().clear();
    known_to_all(&cluster, started).await;
    for node in 1..=3 {
        assert_eq!((cluster.replica(node).exclusion_reason(), cluster.replica(node).excluded_peers().len()), (None, 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_that_were_all_restored_begin_where_the_copies_end() {
    let mut cluster = Cluster::formed(3, quick()).await;
    let kept = tempfile::tempdir().unwrap();
    for node in 1..=3 {
        known_to_all(&cluster, node).await;
    }
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    for node in 1..=3 {
        copy(&cluster.directory(node), &kept.path().join(node.to_string()));
    }
    for _ in 0..2 {
        for node in 1..=3 {
            cluster.start(node).await;
        }
        let leader = cluster.leader().await;
        let decided = cluster.halt(leader, true).await;
        cluster.all_apply(decided.index).await;
        for node in 1..=3 {
            known_to_all(&cluster, node).await;
        }
        for node in 1..=3 {
            cluster.kill(node);
        }
    }
    for node in 1..=3 {
        restore(&kept.path().join(node.to_string()), &cluster.directory(node));
        cluster.start(node).await;
    }
    let leader = cluster.leader().await;
    let read = cluster.replica(leader).read_linearizable(crate::cluster::soon()).await.unwrap();
    assert!(!read.state.cluster().identity().unwrap().is_halted);
    let decided = cluster.halt(leader, true).await;
    cluster.all_apply(decided.index).await;
    for node in 1..=3 {
        assert_eq!((cluster.replica(node).exclusion_reason(), cluster.replica(node).excluded_peers().len()), (None, 0));
    }
}

/// Each server was copied while the others ran: the first copy is older than what the last one knows of its server.
#[tokio::test(flavor = "multi_thread")]
async fn copies_of_different_moments_agree_when_every_server_is_told_that_all_were_restored() {
    let mut cluster = Cluster::formed(3, quick()).await;
    let kept = tempfile::tempdir().unwrap();
    for node in 1..=3 {
        stop_and_copy(&mut cluster, node, &kept.path().join(node.to_string())).await;
        cluster.start(node).await;
        known_to_all(&cluster, node).await;
    }
    for node in 1..=3 {
        cluster.kill(node);
        restore(&kept.path().join(node.to_string()), &cluster.directory(node));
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
    // The newest copy first, with one other: what only it has is kept.
    for node in [3, 1] {
        cluster.start(node).await;
    }
    cluster.leader().await;
    cluster.start(2).await;
    let leader = cluster.leader().await;
    let decided = cluster.halt(leader, true).await;
    cluster.all_apply(decided.index).await;
}

/// Every start begins without a membership. A server that is in no cluster stays so until the test goes on.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_does_not_know_its_membership_yet_forgets_no_start() {
    let mut cluster = Cluster::formed(1, quick()).await;
    cluster.start(2).await;
    cluster.stop(2).await;
    let mut file = starts(&cluster, 2);
    file.others.insert(1, KnownIncarnation { start: Incarnation { number: 9, id: 9 }, durable_index: 0 });
    fs::write(cluster.directory(2).join("starts"), stored::encode(Kind::Incarnations, Schema::FIRST, &file).unwrap())
        .unwrap();
    cluster.start(2).await;
    let (first, address) = (cluster.replica(1), cluster.address(2));
    let membership = first.subscribe().borrow().membership.id;
    first.add_learner(NodeId(2), &address, membership, crate::cluster::soon()).await.unwrap();
    refused_by_all(&cluster, 1).await;
}
