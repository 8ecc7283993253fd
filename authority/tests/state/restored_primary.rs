//! The primary restarts from a file-level copy that is older than the state a secondary has replicated.

use carrack_authority::{
    Command, State,
    federation::{CaTable, Change, Cursor, EmergencyControls, Table, TableUpdate, next_update},
    plan::{rotate::rotate, waits::Presence},
    roots::{root::Root, rotation::FORGOTTEN_ACTIVATIONS_MAX},
};

use crate::{
    federation::{SECONDARY, admit_dc2, followed, secondary},
    rotations::{acknowledge, done, phases, refused, replicate_ca},
    world::*,
};

/// Returns the primary's complete CA table, with its emergency controls and cursor.
fn full_ca_update(primary: &State) -> (CaTable, EmergencyControls, Cursor) {
    match next_update(primary, Table::Ca, &Cursor::default()) {
        Some(TableUpdate { change: Change::CaAndSwitches(ca, switches), to, .. }) => (*ca, switches, to),
        other => panic!("{other:?}"),
    }
}

fn roots(state: &State) -> Vec<Root> {
    state.roots().mesh().bundle().iter().map(|root| Root::clone(root)).collect()
}

#[test]
fn halt_reaches_a_secondary_that_rejects_stale_roots_without_changing_its_roots() {
    for is_waiting in [false, true] {
        let mut primary = issuing();
        let mut secondary = secondary();
        replicate_ca(&mut secondary, &primary);
        let mut copy = primary.clone();

        rotate_to(&mut primary, "root 2", "issuer 2");
        replicate_ca(&mut secondary, &primary);
        if !is_waiting {
            acknowledge(&mut secondary);
            issuer_under(&mut secondary, "root 2", "own issuer");
            done(&mut secondary, Command::FollowActivation { activation: 2 });
        }

        done(&mut copy, Command::SetHalt { halted: true });
        let (ca, switches, to) = full_ca_update(&copy);
        let from = secondary.federation().replication_progress(Table::Ca).cursor;
        let full_change = Change::CaAndSwitches(Box::new(ca.clone()), switches.clone());
        assert!(
            refused(&mut secondary, followed(Table::Ca, from, to, full_change))
                .contains("a later root activation (number 2)")
        );
        assert!(secondary.roots().root_refusal(secondary.cluster(), &ca).is_some_and(|refused| refused.is_forgotten));

        let before =
            (roots(&secondary), secondary.roots().pending_activation().copied(), *secondary.roots().ca_config());
        let controls_only = secondary.roots().switches_only_change(secondary.cluster(), &ca, &switches);
        done(&mut secondary, followed(Table::Ca, from, to, controls_only));
        assert!(secondary.cluster().is_halted());
        assert_eq!(
            (roots(&secondary), secondary.roots().pending_activation().copied(), *secondary.roots().ca_config()),
            before
        );
    }
}

#[test]
fn restored_primary_detects_lost_activations_and_one_rotation_resynchronizes_the_secondary() {
    let mut primary = issuing();
    let mut secondary = secondary();
    raise(&mut primary);
    admit_dc2(&mut primary);
    let mut copy = primary.clone();

    for number in 2..5 {
        rotate_to(&mut primary, &format!("root {number}"), &format!("issuer {number}"));
    }
    replicate_ca(&mut secondary, &primary);

    let announce = |activation| {
        let mut progress = secondary.own_progress(|_| false);
        progress.activation = activation;
        Command::AnnounceProgress { datacenter: name("dc2"), cluster: SECONDARY, progress: Box::new(progress) }
    };
    assert!(refused(&mut copy, announce(2 + FORGOTTEN_ACTIVATIONS_MAX)).contains("latest root activation is number 1"));
    done(&mut copy, announce(9));
    done(&mut copy, announce(4));
    assert_eq!(copy.roots().forgotten_activation(&name("dc2")), Some(4));

    done(&mut copy, start_rotation("root 1"));
    for step in [publish_rotation_root, cross_cert_for] {
        let command = step(&copy, "another root");
        done(&mut copy, command);
    }

    acknowledge(&mut copy);
    issuer_under(&mut copy, "another root", "another issuer");
    assert_eq!(rotate(&copy, copy.now(), &Presence::default()).waits, []);
    let command = activate(&copy, "another root");
    done(&mut copy, command);
    assert_eq!(phases(&copy), [("active", 5), ("retired", 1)]);

    let (ca, switches, to) = full_ca_update(&copy);
    assert_eq!(secondary.roots().root_refusal(secondary.cluster(), &ca), None);
    let full_change = Change::CaAndSwitches(Box::new(ca), switches);
    let from = secondary.federation().replication_progress(Table::Ca).cursor;
    done(&mut secondary, followed(Table::Ca, from, to, full_change));
    assert_eq!(phases(&secondary), [("active", 5), ("retired", 1)]);
}
