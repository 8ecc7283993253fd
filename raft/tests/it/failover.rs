//! Followers replace a leader whose process has exited without waiting for an election timeout.
//!
//! In each test, the surviving servers are exactly a quorum. With more survivors, two candidates can contest an
//! election so that only an election timeout resolves it, and these tests have none.

use std::time::Duration;

use crate::cluster::{Cluster, without_elections};

/// Kills the leader, and checks that its successor has the last committed entry.
async fn replace_leader(cluster: &mut Cluster) {
    let leader = cluster.leader().await;
    let committed = cluster.halt(leader, true).await;
    cluster.all_apply(committed.index).await;

    cluster.kill(leader);
    let successor = cluster.replica(cluster.leader().await).state();

    assert!(successor.index > committed.index);
    assert!(successor.state.cluster().is_halted());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_is_replaced_although_the_first_candidate_is_down_too() {
    let mut cluster = Cluster::formed(5, without_elections()).await;
    cluster.kill(5);
    replace_leader(&mut cluster).await;
}

/// With these delays, the second follower is still writing its vote for the first when its own campaign is due.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_with_a_slow_disk_does_not_depose_the_candidate_that_it_voted_for() {
    for milliseconds in (25..=60).step_by(5) {
        let mut cluster = Cluster::formed(3, without_elections()).await;
        cluster.world.probe.delay_syncs(Duration::from_millis(milliseconds));
        replace_leader(&mut cluster).await;
    }
}
