//! All servers but one are lost for good.

use std::{collections::BTreeSet, fs};

use carrack_authority::id::NodeId;
use carrack_proto::stored::{self, Kind, Schema, v1::StoredIncarnations};
use carrack_raft::OpenError;

use crate::cluster::{Cluster, announce, quick, soon};

#[tokio::test(flavor = "multi_thread")]
async fn the_last_server_goes_on_with_all_that_it_has_and_others_can_join_it() {
    let mut cluster = Cluster::formed(3, quick()).await;
    let leader = cluster.leader().await;
    let decided = cluster.halt(leader, true).await;
    cluster.all_apply(decided.index).await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    cluster.is_survivor = true;
    cluster.start(3).await;
    assert_eq!(cluster.leader().await, 3);
    let replica = cluster.replica(3);
    assert_eq!(replica.subscribe().borrow().membership.voters, BTreeSet::from([NodeId(3)]));
    assert!(replica.read_linearizable(soon()).await.unwrap().state.cluster().is_halted(), "what was decided is lost");
    replica.propose(announce(1), soon()).await.unwrap();
    // The same order once more changes nothing.
    cluster.stop(3).await;
    cluster.start(3).await;
    assert_eq!(cluster.leader().await, 3);
    cluster.is_survivor = false;
    cluster.start(4).await;
    cluster.join(4).await;
    let decided = cluster.halt(3, false).await;
    cluster.all_apply(decided.index).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_does_not_go_on_alone_while_another_one_answers() {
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
        "the refusal has changed the log"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_was_refused_goes_on_alone_once_the_others_are_gone() {
    let mut cluster = Cluster::formed(2, quick()).await;
    let decided = cluster.halt(1, true).await;
    cluster.all_apply(decided.index).await;
    cluster.stop(2).await;
    let path = cluster.directory(2).join("starts");
    let read = || stored::decode::<StoredIncarnations>(Kind::Incarnations, &fs::read(&path).unwrap()).unwrap();
    let refused = StoredIncarnations { refusal: Some("an old copy".to_owned()), ..read() };
    fs::write(&path, stored::encode(Kind::Incarnations, Schema::FIRST, &refused).unwrap()).unwrap();
    cluster.is_survivor = true;
    cluster.try_start(2).await.unwrap_err();
    assert_eq!(read().refusal, refused.refusal, "it stays refused while the other one answers");
    cluster.stop(1).await;
    cluster.start(2).await;
    assert_eq!((cluster.replica(2).exclusion_reason(), read().refusal), (None, None));
    assert_eq!(cluster.leader().await, 2);
    cluster.halt(2, false).await;
}
