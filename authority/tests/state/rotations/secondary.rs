//! Activation and halts in a secondary datacenter.

use super::*;

#[test]
fn secondary_activates_a_root_only_when_its_agents_and_servers_are_ready() {
    let mut primary = issuing();
    let mut secondary = secondary();
    replicate_ca(&mut secondary, &primary);
    assert_eq!(phases(&secondary), [("active", 1)], "the first root needs no acknowledgements");

    rotate_to(&mut primary, "root 2", "issuer 2");
    replicate_ca(&mut secondary, &primary);
    assert_eq!(phases(&secondary), [("active", 1), ("prepared", 0)]);
    assert_eq!(ready_activation(&secondary, START, &Presence::default()), None);

    let servers: Vec<_> = secondary.cluster().members().map(|member| member.name.clone()).collect();
    let expected =
        [WaitKind::RootReceipt, WaitKind::ServerIssuers].map(|kind| (kind, Detail::Servers(servers.clone())));
    assert_eq!(awaited_servers(&secondary), expected);

    let restored = State::from_records(secondary.to_records()).unwrap();
    assert_eq!(restored.roots().pending_activation(), secondary.roots().pending_activation());

    acknowledge(&mut secondary);
    issuer_under(&mut secondary, "root 2", "own issuer");
    assert_eq!(ready_activation(&secondary, START, &Presence::default()), Some(2));
    assert_eq!(awaited_servers(&secondary), []);

    assert!(refused(&mut secondary, Command::FollowActivation { activation: 3 }).contains("pending root activation"));
    done(&mut secondary, Command::FollowActivation { activation: 2 });
    done(&mut secondary, Command::FollowActivation { activation: 2 });
    assert_eq!(phases(&secondary), [("active", 2), ("retired", 1)]);
    assert!(secondary.roots().fence_of(&key_id("root 1")).is_some_and(|fence| fence.activation == 2));

    // The secondary is unreachable during a rollback and the next rotation.
    let id = primary.roots().last_rotation().unwrap().rotation.id;
    done(&mut primary, Command::RollBack { rotation: id });
    acknowledge(&mut primary);
    while let Some(command) = planned(&primary) {
        done(&mut primary, command);
    }
    rotate_to(&mut primary, "root 3", "issuer 3");
    replicate_ca(&mut secondary, &primary);
    assert_eq!(phases(&secondary), [("active", 2), ("retired", 1), ("prepared", 0)]);

    acknowledge(&mut secondary);
    issuer_under(&mut secondary, "root 3", "own issuer 3");
    done(&mut secondary, Command::FollowActivation { activation: 4 });
    assert_eq!(secondary.roots().mesh().activation(), 4);
}

/// While the secondary was unreachable, its issuers expired and the primary pruned its active root.
#[test]
fn secondary_whose_root_was_pruned_activates_the_new_root_immediately() {
    for has_new_root in [false, true] {
        let mut primary = issuing();
        let mut secondary = secondary();
        replicate_ca(&mut secondary, &primary);
        rotate_to(&mut primary, "root 2", "issuer 2");
        if has_new_root {
            replicate_ca(&mut secondary, &primary);
            assert_eq!(phases(&secondary), [("active", 1), ("prepared", 0)]);
        }

        let pruned = primary.roots().mesh().find(&key_id("root 1")).unwrap().modified;
        done(&mut primary, Command::PruneRoot { root: key_id("root 1"), expected: pruned });
        replicate_ca(&mut secondary, &primary);
        assert_eq!((phases(&secondary), secondary.roots().pending_activation()), (vec![("active", 2)], None));
    }
}

#[test]
fn secondary_is_halted_by_either_the_primary_or_a_local_halt() {
    let mut primary = issuing();
    let mut secondary = secondary();
    replicate_ca(&mut secondary, &primary);

    done(&mut primary, Command::SetHalt { halted: true });
    replicate_ca(&mut secondary, &primary);
    assert!(secondary.cluster().is_halted() && secondary.cluster().is_primary_halted());

    done(&mut secondary, Command::SetHalt { halted: true });
    done(&mut primary, Command::SetHalt { halted: false });
    replicate_ca(&mut secondary, &primary);
    assert!(secondary.cluster().is_halted(), "the local halt is still set");

    done(&mut secondary, Command::SetHalt { halted: false });
    assert!(!secondary.cluster().is_halted());
    assert!(matches!(next_update(&primary, Table::Ca, &Cursor::default()).unwrap().change, Change::CaAndSwitches(..)));
}
