//! Cluster time follows the lower median of the servers' clocks.

use std::time::Duration;

use carrack_authority::time::Timestamp;
use carrack_raft::Tuning;

use crate::cluster::{Cluster, quick};

const HOUR_MS: i64 = 3_600_000;

fn distance(one: Timestamp, other: Timestamp) -> Duration {
    one.since(other).max(other.since(one))
}

async fn check_time(cluster: &Cluster) {
    let leader = cluster.leader().await;
    let proposed = cluster.halt(leader, true).await;
    cluster.all_apply(proposed.index).await;

    for (node, server) in &cluster.servers {
        let cluster_time = server.replica.cluster_time();
        let expected = cluster.clocks[&1].true_time();
        assert!(
            distance(cluster_time, expected) < Duration::from_secs(4),
            "server {node}: {cluster_time} instead of {expected}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_skewed_clock_does_not_affect_cluster_time_under_any_leader() {
    for skew in [HOUR_MS, -HOUR_MS] {
        let mut cluster = Cluster::formed(3, quick()).await;
        let skewed = cluster.leader().await;

        cluster.clocks[&skewed].skew(skew);
        check_time(&cluster).await;

        // The skewed server's clock is polled too, and that server may become leader again.
        cluster.kill(skewed);
        cluster.start(skewed).await;
        check_time(&cluster).await;

        let leader = cluster.leader().await;
        if leader != skewed {
            let deadline = crate::cluster::soon();
            let to = carrack_authority::id::NodeId(skewed);
            cluster.replica(leader).transfer_leadership(to, deadline).await.unwrap();
        }
        check_time(&cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_time_never_decreases_after_a_leader_change() {
    let mut cluster = Cluster::formed(3, quick()).await;
    let before = cluster.replica(1).state().state.now();

    for clock in cluster.clocks.values() {
        clock.skew(-HOUR_MS);
    }

    let leader = cluster.leader().await;
    cluster.kill(leader);
    cluster.start(leader).await;

    let leader = cluster.leader().await;
    let proposed = cluster.halt(leader, true).await;
    cluster.all_apply(proposed.index).await;
    assert!(cluster.replica(leader).state().state.now() >= before);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_time_advances_without_proposals() {
    let cluster = Cluster::formed(1, quick()).await;
    let before = cluster.replica(1).state();

    let next = cluster.replica(1).wait_index(before.index + 1, crate::cluster::soon()).await.unwrap();
    let moved = next.state.now().since(before.state.now());
    assert!(moved >= Duration::from_secs(9), "{moved:?}");

    let ahead = next.state.now().since(cluster.clocks[&1].true_time());
    assert!(ahead < Duration::from_secs(1), "cluster time is {ahead:?} ahead of the wall clock");
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_transfers_leadership_when_its_time_disagrees_with_the_majority() {
    let second = Duration::from_secs(1);
    let tuning = Tuning { clock_poll_interval: second / 4, clock_transfer_delay: second, ..quick() };
    let cluster = Cluster::formed(3, tuning).await;
    let leader = cluster.leader().await;
    let mut leadership = cluster.replica(leader).subscribe();

    for (node, clock) in &cluster.clocks {
        if *node != leader {
            clock.skew(HOUR_MS);
        }
    }

    let other = leadership.wait_for(|now| now.leader.is_some_and(|node| node.0 != leader));
    tokio::time::timeout(20 * second, other).await.unwrap().unwrap();

    let next = cluster.leader().await;
    cluster.halt(next, true).await;
    let ahead = cluster.replica(next).cluster_time().since(cluster.clocks[&leader].true_time());
    assert!(ahead > Duration::from_secs(3590), "{ahead:?}");
}

/// A reset clock restarts at the log's last timestamp, which loses the time that has passed since.
#[tokio::test(flavor = "multi_thread")]
async fn idle_leader_keeps_advancing_cluster_time_when_it_is_ahead_of_every_clock() {
    let second = Duration::from_secs(1);
    let tuning = Tuning { clock_poll_interval: second / 4, clock_transfer_delay: second, ..quick() };
    let cluster = Cluster::formed(1, tuning).await;
    cluster.clocks[&1].skew(-HOUR_MS);
    let before = cluster.replica(1).state();

    // The leader may record its clock measurements first.
    for index in before.index + 1..before.index + 5 {
        let applied = cluster.replica(1).wait_index(index, crate::cluster::soon()).await.unwrap();
        if applied.state.now().since(before.state.now()) >= 9 * second {
            return;
        }
    }

    panic!("cluster time did not advance");
}

#[tokio::test(flavor = "multi_thread")]
async fn single_server_adopts_a_forward_clock_step() {
    let second = Duration::from_secs(1);
    let tuning = Tuning { clock_poll_interval: second / 4, clock_transfer_delay: second, ..quick() };
    let cluster = Cluster::formed(1, tuning).await;
    cluster.clocks[&1].skew(HOUR_MS);

    let replica = cluster.replica(1);
    let moved = async {
        while replica.cluster_time().since(cluster.clocks[&1].true_time()) < Duration::from_secs(3590) {
            cluster.halt(1, true).await;
        }
    };
    tokio::time::timeout(20 * second, moved).await.unwrap();
}
