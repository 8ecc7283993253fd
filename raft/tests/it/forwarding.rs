//! Commands and reads from any server.

use std::time::Duration;

use carrack_authority::{
    command::Command,
    id::{NodeId, Revision},
    outcome::{Outcome, Rejection, WatchKey},
};
use carrack_raft::{ProposeError, ReadError};
use tokio::time::Instant;

use crate::cluster::{Cluster, announce, quick, soon, without_elections};

#[tokio::test(flavor = "multi_thread")]
async fn proposals_from_every_server_are_committed() {
    let cluster = Cluster::formed(3, without_elections()).await;

    let mut last = 0;
    for node in 1..=3 {
        let proposed = cluster.halt(node, node % 2 == 0).await;
        assert_eq!(proposed.outcome, Outcome::Done);
        assert!(proposed.index > last);
        last = proposed.index;
    }

    cluster.all_apply(last).await;
    for node in 1..=3 {
        assert!(!cluster.replica(node).state().state.cluster().identity().unwrap().is_halted);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_command_keeps_its_proposer_and_leader_only_commands_are_not_forwarded() {
    let cluster = Cluster::formed(3, without_elections()).await;
    let leader = cluster.leader().await;
    let follower = cluster.replica(if leader == 3 { 2 } else { 3 });
    let me = follower.node();
    let other = NodeId(1);

    let about_another = follower.propose(announce(1), soon()).await.unwrap().outcome;
    if me != other {
        assert_eq!(about_another, Outcome::Rejected(Rejection::WrongProposer { node: other, proposer: me }));
    }

    let follow = Command::FollowActivation { activation: 1 };
    assert_eq!(follower.propose(follow.clone(), soon()).await, Err(ProposeError::NotLeader));
    cluster.replica(leader).propose(follow, soon()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_proposals_are_batched_and_each_gets_its_own_outcome() {
    let cluster = Cluster::formed(3, without_elections()).await;
    let before = cluster.replica(1).status().last_log.unwrap();

    let proposed = (0..600).map(|number| {
        let replica = cluster.replica(number % 3 + 1);
        async move {
            let about = number % 3 + 1 + number % 2;
            (replica.node().0, about, replica.propose(announce(about), soon()).await.unwrap())
        }
    });
    let proposed = futures::future::join_all(proposed).await;

    for (from, about, proposed) in &proposed {
        let wrong = matches!(proposed.outcome, Outcome::Rejected(Rejection::WrongProposer { .. }));
        assert_eq!(wrong, from != about, "{from} about {about}: {proposed:?}");
    }

    let entries = cluster.replica(1).status().last_log.unwrap() - before;
    assert!(entries < 300, "600 proposals in {entries} entries");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_linearizable_read_sees_what_was_acknowledged_elsewhere() {
    let cluster = Cluster::formed(3, without_elections()).await;
    for turn in 0..30 {
        let halted = turn % 2 == 0;
        cluster.halt(turn % 3 + 1, halted).await;

        let read = cluster.replica((turn + 1) % 3 + 1).read_linearizable(soon()).await.unwrap();
        assert_eq!(read.state.cluster().identity().unwrap().is_halted, halted, "turn {turn}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watcher_on_a_follower_wakes_only_for_its_key() {
    let cluster = Cluster::formed(3, without_elections()).await;
    let watcher = cluster.replica(2);
    let before = watcher.read_linearizable(soon()).await.unwrap();
    let revision = before.state.modified(&WatchKey::Cluster);
    let other_key = WatchKey::CaConfig;

    let woken = watcher.wait_for(WatchKey::Cluster, revision, soon());
    let quiet =
        watcher.wait_for(other_key, before.state.modified(&other_key), Instant::now() + Duration::from_millis(300));
    let (proposed, woken, quiet) = futures::join!(cluster.halt(1, true), woken, quiet);

    assert_eq!(woken.unwrap().state.modified(&WatchKey::Cluster), Revision(proposed.index));
    assert_eq!(quiet.unwrap().state.modified(&other_key), before.state.modified(&other_key));
    assert_eq!(watcher.status().watchers, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_and_linearizable_reads_fail_without_a_quorum() {
    let mut cluster = Cluster::formed(3, quick()).await;
    // A new voter may not have applied the bootstrap entry yet.
    cluster.replica(3).wait_for(WatchKey::Cluster, Revision(0), soon()).await.unwrap();

    cluster.kill(1);
    cluster.kill(2);
    let alone = cluster.replica(3);
    let deadline = || Instant::now() + Duration::from_millis(1500);

    let refused = alone.propose(Command::SetHalt { halted: true }, deadline()).await.unwrap_err();
    assert!(matches!(refused, ProposeError::NoLeader | ProposeError::OutcomeUnknown), "{refused}");
    assert_eq!(alone.read_linearizable(deadline()).await.err(), Some(ReadError::NoLeader));
    assert!(!alone.state().state.cluster().identity().unwrap().is_halted);
}
