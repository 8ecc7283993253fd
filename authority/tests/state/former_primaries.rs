//! Each later primary reports the workloads of a lost primary, until their certificates expire.

use carrack_authority::{
    Command, State,
    federation::Table,
    id::Revision,
    plan::waits::{Presence, WaitState, waits},
    recovery::switchover::{SwitchoverCommand, SwitchoverId},
    roots::rotation::RotationRequest,
    time::Timestamp,
};

use crate::{
    rotations::done,
    scenario::{federation_at, replication_update},
    switchover::recovered,
    world::*,
};

/// Returns `dc2` and `dc3`, after `dc3` has replaced the lost `dc1` and `dc2` has reattached to it.
fn after_first_promotion(level: u32) -> (State, State) {
    let [_, mut dc2, mut dc3] = federation_at(level);
    done(&mut dc3, Command::Promote { root_key: None });

    let primary = Box::new(dc3.own_datacenter().unwrap());
    done(&mut dc2, Command::Reattach { primary, is_successor: true });
    (State::from_records(dc2.to_records()).unwrap(), dc3)
}

fn publish_next_root(primary: &mut State) {
    let rotation = primary.roots().rotation().unwrap().clone();
    let root = new_root("root 2", START, None).into();
    done(primary, Command::PublishRotationRoot { rotation: rotation.id, expected: rotation.modified, root });
}

fn harmed_parties(state: &State, now: Timestamp) -> Vec<String> {
    let all = waits(state, now, &Presence::default()).into_iter();
    all.filter(|wait| wait.state == WaitState::Harmful).flat_map(|wait| wait.parties.named).collect()
}

#[test]
fn a_second_promotion_reports_both_former_primaries_even_after_a_recovery() {
    let (dc2, _) = after_first_promotion(5);

    for mut state in [recovered(&dc2), dc2] {
        done(&mut state, Command::Promote { root_key: None });
        publish_next_root(&mut state);

        assert_eq!(harmed_parties(&state, START), ["datacenter/dc1", "datacenter/dc3"]);
        assert!(harmed_parties(&state, START.plus(DAY * 4)).is_empty());

        done(&mut state, Command::DismissLostServers);
        assert!(harmed_parties(&state, START).is_empty());
    }
}

#[test]
fn the_target_of_a_switchover_reports_a_primary_that_was_lost_earlier() {
    let (mut dc2, _) = after_first_promotion(5);
    let id = SwitchoverId { from: name("dc3"), to: name("dc2"), revision: Revision(1) };
    done(&mut dc2, SwitchoverCommand::Verify(id.clone()).into());
    done(&mut dc2, SwitchoverCommand::Promote { id, root_key: None }.into());

    let request = RotationRequest { is_cross_signed: false, ..rotation_from("root 1") };
    done(&mut dc2, Command::StartRotation(request.into()));
    publish_next_root(&mut dc2);

    assert_eq!(harmed_parties(&dc2, START), ["datacenter/dc1"]);
}

#[test]
fn a_secondary_leaves_the_report_to_its_primary() {
    let (mut dc2, mut dc3) = after_first_promotion(5);
    publish_next_root(&mut dc3);

    let update = replication_update(&dc3, &dc2, Table::Ca);
    done(&mut dc2, Command::ReplicateFromPrimary(update.into()));

    assert_eq!(harmed_parties(&dc3, START), ["datacenter/dc1"]);
    assert!(harmed_parties(&dc2, START).is_empty());
}

#[test]
fn a_reattachment_records_no_party_below_level_5() {
    let (dc2, _) = after_first_promotion(4);
    assert_eq!(dc2.roots().parties().all().count(), 0);
}
