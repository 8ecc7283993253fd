//! Server crashes, and stores with lost or damaged data.

use std::{sync::atomic::Ordering, time::Duration};

use carrack_authority::{command::Command, id::NodeId, outcome::Outcome};
use carrack_ports::error_chain::format_chain;
use carrack_proto::stored::{self, Kind, Schema};
use carrack_raft::{
    HighWaterError, LogError, MembershipError, OpenError,
    engine::{Engine, SledEngine, Slot},
    rejoin_instructions,
};
use tokio::time::Instant;

use crate::cluster::{Cluster, announce, quick, soon};

#[tokio::test(flavor = "multi_thread")]
async fn cluster_survives_a_killed_leader_which_catches_up_after_a_restart() {
    let mut cluster = Cluster::formed(3, quick()).await;
    for round in 0..3 {
        let leader = cluster.leader().await;
        cluster.kill(leader);

        let next = cluster.leader().await;
        let proposed = cluster.halt(next, round % 2 == 0).await;

        cluster.start(leader).await;
        cluster.all_apply(proposed.index).await;
        let restarted = cluster.replica(leader).state();
        assert_eq!(restarted.state.cluster().identity().unwrap().is_halted, round % 2 == 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_write_survives_killing_all_servers() {
    let mut cluster = Cluster::formed(3, quick()).await;
    let proposed = cluster.halt(2, true).await;

    for node in 1..=3 {
        cluster.kill(node);
    }
    for node in 1..=3 {
        cluster.start(node).await;
    }

    cluster.all_apply(proposed.index).await;
    let leader = cluster.leader().await;
    let read = cluster.replica(leader).read_linearizable(soon()).await.unwrap();
    assert!(read.state.cluster().identity().unwrap().is_halted);
    assert_eq!(cluster.halt(1, false).await.outcome, Outcome::Done);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeatable_command_completes_despite_a_leader_crash() {
    let mut cluster = Cluster::formed(3, quick()).await;
    let leader = cluster.leader().await;
    let followers: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    let deadline = Instant::now() + Duration::from_secs(20);

    let mut proposals = Vec::new();
    for number in 0..200 {
        let replica = cluster.replica(followers[number % 2]);
        let node = replica.node().0;
        proposals.push(tokio::spawn(async move { replica.propose(announce(node), deadline).await }));
        if number == 100 {
            cluster.kill(leader);
        }
    }

    for proposal in proposals {
        let proposed = proposal.await.unwrap().unwrap();
        assert!(!matches!(proposed.outcome, Outcome::Rejected(carrack_authority::outcome::Rejection::NotBootstrapped)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unrepeatable_command_succeeds_or_reports_an_unknown_outcome_after_a_leader_crash() {
    let mut cluster = Cluster::formed(3, quick()).await;
    let leader = cluster.leader().await;
    let follower = (1..=3).find(|node| *node != leader).unwrap();

    let mut proposals = Vec::new();
    for number in 0..60 {
        let replica = cluster.replica(follower);
        proposals.push(tokio::spawn(async move {
            replica.propose(Command::SetHalt { halted: number % 2 == 0 }, soon()).await
        }));
        if number == 30 {
            cluster.kill(leader);
        }
    }

    for proposal in proposals {
        match proposal.await.unwrap() {
            Ok(proposed) => assert_eq!(proposed.outcome, Outcome::Done),
            Err(error) => assert_eq!(error, carrack_raft::ProposeError::OutcomeUnknown),
        }
    }

    let next = cluster.leader().await;
    cluster.halt(next, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn server_with_a_lost_log_fails_to_start_and_rejoins_under_a_new_id() {
    let mut cluster = Cluster::formed(3, quick()).await;
    let leader = cluster.leader().await;
    let lost = (1..=3).find(|node| *node != leader).unwrap();
    cluster.halt(leader, true).await;
    cluster.stop(lost).await;

    std::fs::remove_dir_all(cluster.directory(lost).join("log")).unwrap();
    let error = cluster.try_start(lost).await.unwrap_err();
    assert!(matches!(error, OpenError::Log(LogError::HighWater(HighWaterError::LogLost { .. }))), "{error}");
    assert!(error.to_string().contains("carrack server --join"), "{error}");

    std::fs::remove_dir_all(cluster.directory(lost)).unwrap();
    std::fs::create_dir(cluster.directory(lost)).unwrap();
    let error = cluster.try_start(lost).await.unwrap_err();
    assert!(matches!(error, OpenError::Log(LogError::HighWater(HighWaterError::LogLost { .. }))), "{error}");

    let replica = cluster.replica(leader);
    let id = replica.subscribe().borrow().membership.id;
    replica.remove(NodeId(lost), id, soon()).await.unwrap();
    assert_eq!(replica.remove(NodeId(lost), id, soon()).await, Err(MembershipError::Changed));

    cluster.start(4).await;
    cluster.join(4).await;
    let proposed = cluster.halt(4, false).await;
    cluster.all_apply(proposed.index).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_leader_steps_down_and_a_stale_membership_id_is_rejected() {
    let cluster = Cluster::formed(3, quick()).await;
    let leader = cluster.leader().await;
    let replica = cluster.replica(leader);

    let id = replica.subscribe().borrow().membership.id;
    replica.set_address(NodeId(2), "127.0.0.1:65000", id, soon()).await.unwrap();
    assert_eq!(replica.promote(NodeId(2), id, soon()).await, Err(MembershipError::Changed));

    let id = replica.subscribe().borrow().membership.id;
    replica.remove(NodeId(leader), id, soon()).await.unwrap();

    let other = cluster.replica(if leader == 1 { 2 } else { 1 });
    let mut leadership = other.subscribe();
    let replaced = leadership.wait_for(|now| {
        now.leader.is_some_and(|node| node.0 != leader) && !now.membership.voters.contains(&NodeId(leader))
    });
    tokio::time::timeout(Duration::from_secs(20), replaced).await.unwrap().unwrap();
    other.propose(announce(other.node().0), soon()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_can_be_handed_to_a_named_voter() {
    let cluster = Cluster::formed(3, quick()).await;
    let leader = cluster.leader().await;
    let to = leader % 3 + 1;
    cluster.replica(leader).transfer_leadership(NodeId(to), soon()).await.unwrap();

    let mut leadership = cluster.replica(to).subscribe();
    let ready = leadership.wait_for(carrack_raft::Leadership::is_ready_leader);
    tokio::time::timeout(Duration::from_secs(20), ready).await.unwrap().unwrap();
}

/// Returns a well-formed envelope with a future schema version.
fn future_envelope(kind: Kind) -> Vec<u8> {
    let mut bytes = stored::encode(kind, Schema::FIRST, &0_u64).unwrap();
    bytes[2..4].copy_from_slice(&u16::MAX.to_le_bytes());

    let checksum = crc32c::crc32c_append(crc32c::crc32c(&bytes[..10]), &bytes[14..]);
    bytes[10..14].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

/// Stores `bytes` as a record of this kind, and returns the error from starting the server.
async fn startup_error(kind: Kind, bytes: Vec<u8>) -> String {
    let mut cluster = Cluster::formed(1, quick()).await;
    cluster.stop(1).await;

    let directory = cluster.directory(1);
    match kind {
        Kind::HighWater => std::fs::write(directory.join("high-water"), bytes).unwrap(),
        Kind::Incarnations => std::fs::write(directory.join("starts"), bytes).unwrap(),
        _ => {
            let mut engine = SledEngine::open(&directory.join("log")).unwrap();
            let next = engine.recover(None).unwrap().last().unwrap().0 + 1;
            match kind {
                Kind::LogEntry => engine.append(&[(next, bytes)]).unwrap(),
                _ => engine.put(Slot::Committed, &bytes).unwrap(),
            }
            engine.sync().await.unwrap();
        }
    }

    format_chain(&cluster.try_start(1).await.unwrap_err())
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_store_error_includes_rejoin_instructions() {
    for kind in [Kind::LogEntry, Kind::Committed, Kind::HighWater, Kind::Incarnations] {
        let text = startup_error(kind, b"no envelope".to_vec()).await;
        assert_eq!(text.matches(&rejoin_instructions(NodeId(1))).count(), 1, "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unopenable_database_error_includes_rejoin_instructions() {
    let mut cluster = Cluster::formed(1, quick()).await;
    cluster.stop(1).await;
    std::fs::write(cluster.directory(1).join("log/conf"), "not what sled wrote").unwrap();

    let text = format_chain(&cluster.try_start(1).await.unwrap_err());
    assert!(text.contains("is damaged") && text.contains(&rejoin_instructions(NodeId(1))), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn newer_schema_error_advises_an_upgrade_instead_of_a_rejoin() {
    for kind in [Kind::LogEntry, Kind::Committed, Kind::HighWater, Kind::Incarnations] {
        let text = startup_error(kind, future_envelope(kind)).await;
        assert!(text.contains("start a newer carrack") && !text.contains(&rejoin_instructions(NodeId(1))), "{text}");
    }
}

/// After a crash, the applied state can be older than the membership in the log, and only a commit updates it.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_replicates_to_the_membership_address_if_the_directory_is_stale() {
    let mut cluster = Cluster::formed(1, quick()).await;
    cluster.world.is_directory_stale.store(true, Ordering::SeqCst);

    cluster.start(2).await;
    cluster.join(2).await;

    let proposed = cluster.halt(1, true).await;
    cluster.all_apply(proposed.index).await;
}
