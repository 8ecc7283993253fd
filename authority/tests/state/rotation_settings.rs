//! The rotation schedule and the meshes' confirmed anchors survive a promotion.

use std::time::Duration;

use carrack_authority::{
    Command, State,
    federation::{Change, Cursor, RotationSettings, Table, next_update},
    plan::rotate::{ScheduleBlocker, due_rotation, schedule_blocker},
    roots::{mesh::MeshConfirmation, rotation::RotationCause},
};

use crate::{federation::follow_all, rotations::done, scenario::federation_at, world::*};

const PERIOD: Duration = Duration::from_secs(30 * 86_400);

fn settings(state: &State) -> RotationSettings {
    state.roots().rotation_settings(state.cluster())
}

fn scheduled_secondary() -> State {
    let [mut dc1, mut dc2, _] = federation_at(5);
    done(&mut dc1, Command::SetRotationPeriod { period: Some(PERIOD) });
    follow_all(&dc1, &mut dc2);
    dc2
}

fn overdue_cause(state: &State) -> Option<RotationCause> {
    due_rotation(state, START.plus(PERIOD + DAY)).map(|request| request.cause)
}

#[test]
fn each_change_replicates_and_survives_a_promotion() {
    let [mut dc1, mut dc2, _] = federation_at(5);

    for command in [
        Command::SetRotationPeriod { period: Some(PERIOD) },
        Command::SetRotationPeriod { period: None },
        Command::ConfirmMesh(MeshConfirmation::Linkerd(None)),
        Command::ConfirmMesh(MeshConfirmation::Istio),
        Command::SetRotationPeriod { period: Some(PERIOD) },
    ] {
        done(&mut dc1, command);
        assert_ne!(settings(&dc2), settings(&dc1));

        follow_all(&dc1, &mut dc2);
        assert_eq!(settings(&dc2), settings(&dc1));
    }

    done(&mut dc2, Command::Promote { root_key: None });
    assert_eq!(settings(&State::from_records(dc2.to_records()).unwrap()), settings(&dc1));
}

#[test]
fn the_settings_are_sent_only_from_level_5() {
    let [mut dc1, ..] = federation_at(4);
    done(&mut dc1, Command::SetRotationPeriod { period: Some(PERIOD) });

    let update = next_update(&dc1, Table::Ca, &Cursor::default()).unwrap();
    assert!(matches!(update.change, Change::CaAndSwitches(..)));
}

#[test]
fn an_overdue_schedule_waits_for_the_former_primary_and_for_every_secondary() {
    let removal = Command::RemoveDatacenter { name: name("dc3") };

    for steps in [[removal.clone(), Command::DismissLostServers], [Command::DismissLostServers, removal]] {
        let mut dc2 = scheduled_secondary();
        let root = dc2.root_after_promotion().unwrap().material.id;
        done(&mut dc2, Command::Promote { root_key: Some((root, sealed(&[(1, "a")]))) });

        for step in steps {
            assert_eq!(overdue_cause(&dc2), None);
            assert_eq!(schedule_blocker(&dc2), Some(ScheduleBlocker::AwaitsReattachment));
            done(&mut dc2, step);
        }
        assert_eq!(overdue_cause(&dc2), Some(RotationCause::Schedule));
    }
}
