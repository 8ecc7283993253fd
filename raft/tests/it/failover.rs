//! Followers replace a leader whose process has exited without waiting for an election timeout.

use crate::cluster::{Cluster, without_elections};

#[tokio::test(flavor = "multi_thread")]
async fn killed_leaders_are_replaced_although_no_election_timeout_expires() {
    let mut cluster = Cluster::formed(5, without_elections()).await;
    for halted in [true, false] {
        let leader = cluster.leader().await;
        let committed = cluster.halt(leader, halted).await;
        cluster.all_apply(committed.index).await;
        cluster.kill(leader);
        let successor = cluster.replica(cluster.leader().await).state();
        assert!(successor.index > committed.index);
        assert_eq!(successor.state.is_halted(), halted);
    }
}
