//! Recovery after all servers but one are permanently lost.

use std::{collections::BTreeSet, fs};

use carrack_authority::id::NodeId;
use carrack_proto::stored::{self, Kind, Schema, v1::StoredIncarnations};
use carrack_raft::OpenError;

use crate::cluster::{Cluster, announce, quick, soon};

#[tokio::test(flavor = "multi_thread")]
async fn sole_survivor_keeps_its_data_and_accepts_new_members() {
    let mut cluster = Cluster::formed(3, quick()).await;
    let leader = cluster.leader().await;
    let committed = cluster.halt(leader, true).await;
    cluster.all_apply(committed.index).await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }

    cluster.is_survivor = true;
    cluster.start(3).await;
    assert_eq!(cluster.leader().await, 3);

    let replica = cluster.replica(3);
    assert_eq!(replica.subscribe().borrow().membership.voters, BTreeSet::from([NodeId(3)]));
    assert!(replica.read_linearizable(soon()).await.unwrap().state.cluster().is_halted(), "a committed write was lost");
    replica.propose(announce(1), soon()).await.unwrap();

    // Starting as the survivor again changes nothing.
    cluster.stop(3).await;
    cluster.start(3).await;
    assert_eq!(cluster.leader().await, 3);

    cluster.is_survivor = false;
    cluster.start(4).await;
    cluster.join(4).await;
    let committed = cluster.halt(3, false).await;
    cluster.all_apply(committed.index).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn survivor_start_fails_while_another_server_is_reachable() {
    let mut cluster = Cluster::formed(3, quick()).await;
    cluster.stop(1).await;
    cluster.stop(2).await;

    cluster.is_survivor = true;
    let error = cluster.try_start(2).await.unwrap_err();
    assert!(matches!(error, OpenError::Survivor(_)), "{error}");

    cluster.is_survivor = false;
    cluster.start(2).await;
    let leader = cluster.leader().await;
    assert_eq!(
        cluster.replica(leader).subscribe().borrow().membership.voters.len(),
        3,
        "the failed start changed the membership"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn excluded_server_can_start_as_the_survivor_once_the_others_are_down() {
    let mut cluster = Cluster::formed(2, quick()).await;
    let committed = cluster.halt(1, true).await;
    cluster.all_apply(committed.index).await;
    cluster.stop(2).await;

    let path = cluster.directory(2).join("starts");
    let read = || stored::decode::<StoredIncarnations>(Kind::Incarnations, &fs::read(&path).unwrap()).unwrap();
    let refused = StoredIncarnations { refusal: Some("an old copy".to_owned()), ..read() };
    fs::write(&path, stored::encode(Kind::Incarnations, Schema::FIRST, &refused).unwrap()).unwrap();

    cluster.is_survivor = true;
    cluster.try_start(2).await.unwrap_err();
    assert_eq!(read().refusal, refused.refusal, "the exclusion must persist while a peer is reachable");

    cluster.stop(1).await;
    cluster.start(2).await;
    assert_eq!((cluster.replica(2).exclusion_reason(), read().refusal), (None, None));
    assert_eq!(cluster.leader().await, 2);
    cluster.halt(2, false).await;
}
