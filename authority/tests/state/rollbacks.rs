//! A datacenter returns to an older state, and the others return or list what it has lost.

use carrack_authority::{
    Command, State,
    federation::Table,
    id::{FeatureLevel, Revision},
    levels::readers::Reader,
    plan::compromise::{CompromiseStep, respond_to_revoked_root},
    recovery::{command::RecoveryCommand, promotion::PromotionLimit},
    time::Timestamp,
};

use crate::{
    federation::{federation_token, follow, follow_all},
    rotations::done,
    scenario::{datacenter_info, federation_at},
    switchover::{outcome_of, recovered},
    world::*,
};

/// Returns three datacenters at level 6 that have replicated everything.
pub(crate) fn synchronized() -> [State; 3] {
    let [mut dc1, mut dc2, mut dc3] = federation_at(6);
    done(&mut dc1, put_token(1));
    done(&mut dc1, put_policy(1));

    follow_all(&dc1, &mut dc2);
    follow_all(&dc1, &mut dc3);
    [dc1, dc2, dc3]
}

pub(crate) fn put_token(number: u128) -> Command {
    Command::PutToken { expected: Revision(0), token: token(7000 + number) }
}

pub(crate) fn put_policy(number: u128) -> Command {
    Command::PutPolicy { expected: Revision(0), policy: policy(7000 + number) }
}

pub(crate) fn delete_token(number: u128) -> Command {
    Command::DeleteToken { accessor: accessor(7000 + number) }
}

pub(crate) fn has_token(state: &State, number: u128) -> bool {
    state.access().acl().token(accessor(7000 + number), Timestamp::EPOCH).is_some()
}

pub(crate) fn declare_rollback(state: &mut State) {
    let last_index = Revision(state.index());
    done(state, RecoveryCommand::RecordRollback { last_index }.into());
}

/// Performs the handback of `secondary`, and the resynchronization that follows it.
pub(crate) fn hand_back(secondary: &mut State, primary: &mut State) {
    send_handback(secondary, primary);
    follow_all(primary, secondary);
}

pub(crate) fn send_handback(secondary: &mut State, primary: &mut State) {
    let inheritance = primary.inheritance();
    done(secondary, RecoveryCommand::PrepareResync { primary: datacenter_info(primary).cluster, inheritance }.into());

    let sender = datacenter_info(secondary);
    for part in secondary.handback() {
        done(primary, Command::MergeHandback { datacenter: sender.name.clone(), cluster: sender.cluster, part });
    }

    let reader = Reader::Datacenter(sender.name, sender.cluster);
    done(primary, Command::AnnounceReader { reader, reads: FeatureLevel(6) });
}

/// Returns the lost changes after a restart from a snapshot.
pub(crate) fn lost_changes(state: &State) -> Vec<String> {
    let restarted = State::from_records(state.to_records()).unwrap();
    restarted.recovery().lost_changes().map(ToString::to_string).collect()
}

#[test]
fn a_declared_rollback_holds_the_primary_until_every_secondary_has_returned_its_withdrawals() {
    let [mut dc1, mut dc2, mut dc3] = synchronized();
    done(&mut dc1, Command::CreateFederationToken(federation_token("dc4")));
    let mut survivor = dc1.clone();

    done(&mut dc1, delete_token(1));
    done(&mut dc1, Command::SetHalt { halted: true });
    done(&mut dc1, Command::LimitPromotion(PromotionLimit::Forbid(name("dc3"))));
    follow_all(&dc1, &mut dc2);

    declare_rollback(&mut survivor);
    assert!(survivor.federation().federation_token(&federation_token("dc4").secret).is_none());
    assert!(survivor.recovery().takeover().is_none(), "a rollback must not report lost servers");
    assert_eq!(survivor.recovery().history(), dc1.recovery().history());

    hand_back(&mut dc2, &mut survivor);
    assert!(survivor.handback_hold().is_some());
    assert!(!has_token(&survivor, 1) && survivor.cluster().is_halted());
    assert!(survivor.federation().forbidden_promotions().contains(&name("dc3")));

    hand_back(&mut dc3, &mut survivor);
    assert_eq!(survivor.handback_hold(), None);
    assert_eq!([lost_changes(&dc2), lost_changes(&dc3)], [[""; 0]; 2]);
}

#[test]
fn a_rollback_deletes_no_token_that_a_secondary_merely_lacks() {
    let [mut dc1, mut dc2, _] = synchronized();
    let mut survivor = dc1.clone();

    // The lost entries and the survivor's own entries have the same indexes.
    (2..5).for_each(|number| done(&mut dc1, put_token(number)));
    follow_all(&dc1, &mut dc2);
    done(&mut survivor, put_token(9));

    declare_rollback(&mut survivor);
    hand_back(&mut dc2, &mut survivor);
    assert!(has_token(&survivor, 9) && has_token(&dc2, 9));
}

#[test]
fn a_lost_write_is_noticed_although_the_survivors_membership_has_its_index() {
    let [mut dc1, mut dc2, _] = synchronized();
    let mut survivor = dc1.clone();

    done(&mut dc1, Command::LimitPromotion(PromotionLimit::Forbid(name("dc3"))));
    follow_all(&dc1, &mut dc2);

    // The first entry stands for the membership. The second changes the same table as the lost write.
    done(&mut survivor, put_token(9));
    let last_index = Revision(survivor.index());
    done(&mut survivor, Command::LimitPromotion(PromotionLimit::Forbid(name("dc2"))));
    done(&mut survivor, RecoveryCommand::RecordRollback { last_index }.into());

    hand_back(&mut dc2, &mut survivor);
    assert!(survivor.federation().forbidden_promotions().contains(&name("dc3")));
}

#[test]
fn a_rollback_lists_a_missed_root_and_does_not_adopt_it() {
    let [mut dc1, mut dc2, _] = synchronized();
    let mut survivor = dc1.clone();

    rotate_to(&mut dc1, "root 2", "issuer 2");
    follow_all(&dc1, &mut dc2);

    declare_rollback(&mut survivor);
    send_handback(&mut dc2, &mut survivor);

    let missed = key_id("root 2");
    let listed = lost_changes(&survivor);
    assert!(survivor.roots().mesh().find(&missed).is_none());
    assert!(listed.len() == 1 && listed[0].starts_with(&format!("the rotation to the root {missed}")), "{listed:?}");
}

#[test]
fn a_datacenter_that_knows_no_other_is_not_held_and_restored_servers_record_one_rollback() {
    let mut state = issuing();
    raise(&mut state);
    let last_index = Revision(state.index());

    done(&mut state, RecoveryCommand::RecordRollback { last_index }.into());
    let first = state.recovery().rollback().cloned();
    assert_eq!(state.handback_hold(), None);

    done(&mut state, RecoveryCommand::RecordRollback { last_index }.into());
    assert_eq!(state.recovery().rollback().cloned(), first);
}

#[test]
fn overwritten_changes_are_listed_but_later_writes_of_the_primary_are_not() {
    let [mut dc1, mut dc2, _] = synchronized();
    let backup = dc1.clone();

    done(&mut dc1, put_policy(2));
    done(&mut dc1, Command::DeletePolicy { policy: policy_id(7001) });
    follow_all(&dc1, &mut dc2);

    let mut rolled_back = backup.clone();
    declare_rollback(&mut rolled_back);

    for mut primary in [rolled_back, recovered(&backup)] {
        let mut secondary = dc2.clone();
        done(&mut primary, put_policy(3));
        hand_back(&mut secondary, &mut primary);

        let expected = [(7001, "deletion"), (7002, "creation")];
        let expected = expected.map(|(number, change)| format!("the {change} of the policy `{}`", policy(number).name));
        assert_eq!(lost_changes(&secondary), expected);

        // A dismissal must not delete a change that was listed after the operator's read.
        assert_eq!(outcome_of(&secondary, RecoveryCommand::DismissLostChanges { count: 1 }), "invalid");

        // Ordinary replication continues without adding to the list.
        done(&mut secondary, RecoveryCommand::DismissLostChanges { count: 2 }.into());
        done(&mut primary, put_policy(4));
        follow_all(&primary, &mut secondary);
        assert_eq!(secondary.recovery().lost_change_count(), 0);
    }
}

#[test]
fn a_secondary_that_is_restored_after_its_handback_lists_the_changes_again() {
    let [mut dc1, mut dc2, _] = synchronized();
    let primary_backup = dc1.clone();
    done(&mut dc1, put_policy(2));
    follow_all(&dc1, &mut dc2);
    let secondary_backup = dc2.clone();

    let mut dc1 = recovered(&primary_backup);
    hand_back(&mut dc2, &mut dc1);

    let mut rolled_back = secondary_backup.clone();
    declare_rollback(&mut rolled_back);

    let expected = [format!("the creation of the policy `{}`", policy(7002).name)];
    for restored in [rolled_back, recovered(&secondary_backup)] {
        // The history arrives with the list of datacenters, either before or after the policies.
        for first_table in [Table::Datacenters, Table::Policies] {
            let mut secondary = restored.clone();
            while follow(&dc1, &mut secondary, first_table) {}

            let mut secondary = State::from_records(secondary.to_records()).unwrap();
            follow_all(&dc1, &mut secondary);
            assert_eq!(lost_changes(&secondary), expected, "{first_table} first");

            let mut later_primary = dc1.clone();
            done(&mut later_primary, put_policy(3));
            follow_all(&later_primary, &mut secondary);
            assert_eq!(lost_changes(&secondary), expected, "a later write is no loss");
        }
    }
}

#[test]
fn a_restored_secondary_does_not_list_the_writes_that_it_has_missed() {
    let [mut dc1, mut dc2, _] = synchronized();
    let primary_backup = dc1.clone();

    // Only the tokens of the first backup are ahead of the recovered primary.
    done(&mut dc1, put_token(2));
    follow_all(&dc1, &mut dc2);
    let before_recovery = dc2.clone();

    let mut dc1 = recovered(&primary_backup);
    hand_back(&mut dc2, &mut dc1);
    done(&mut dc2, RecoveryCommand::DismissLostChanges { count: 1 }.into());
    done(&mut dc1, put_policy(2));

    let lost_token = format!("the creation of the token {}", accessor(7002));
    for (backup, expected) in [(before_recovery, vec![lost_token]), (dc2, Vec::new())] {
        let mut restored = recovered(&backup);
        while follow(&dc1, &mut restored, Table::Policies) {}

        follow_all(&dc1, &mut restored);
        assert_eq!(lost_changes(&restored), expected);
    }
}

#[test]
fn a_forbidden_promotion_survives_a_recovery_from_an_older_backup() {
    let [mut dc1, mut dc2, _] = synchronized();
    let mut primary = recovered(&dc1);

    done(&mut dc1, Command::LimitPromotion(PromotionLimit::Forbid(name("dc2"))));
    follow_all(&dc1, &mut dc2);
    hand_back(&mut dc2, &mut primary);

    for state in [primary, dc2] {
        assert!(state.federation().forbidden_promotions().contains(&name("dc2")));
    }
}

#[test]
fn a_secondary_ignores_a_deleted_token_that_an_undeclared_rollback_revives() {
    let [mut dc1, mut dc2, _] = synchronized();
    let reverted = dc1.clone();
    done(&mut dc1, delete_token(1));
    follow_all(&dc1, &mut dc2);

    // The primary resets a cursor that is ahead of its log.
    let mut reset = crate::scenario::replication_update(&reverted, &dc2, Table::Tokens);
    reset.to = Default::default();
    done(&mut dc2, Command::ReplicateFromPrimary(Box::new(reset)));
    follow_all(&reverted, &mut dc2);

    assert!(!has_token(&dc2, 1));
    assert_eq!(dc2.access().shadowed_tokens(dc2.cluster()).count(), 1, "the table's digest must still match");

    // Only an operator's declaration opens a handback.
    let sender = datacenter_info(&dc2);
    let part = dc2.handback().remove(0);
    let handback = Command::MergeHandback { datacenter: sender.name, cluster: sender.cluster, part };
    assert_eq!(outcome_of(&reverted, handback), "invalid");
}

#[test]
fn a_tainted_root_that_is_active_again_after_a_rollback_must_be_replaced() {
    let [mut dc1, mut dc2, _] = synchronized();
    let mut survivor = dc1.clone();
    let first = dc1.roots().mesh().active().unwrap().material.id;

    rotate_to(&mut dc1, "second root", "second issuer");
    done(&mut dc1, Command::TaintRoot { root: first, reason: "weak".into() });
    follow_all(&dc1, &mut dc2);

    declare_rollback(&mut survivor);
    assert!(!survivor.is_active_root_unusable());

    let sender = datacenter_info(&dc2);
    for part in dc2.handback() {
        done(&mut survivor, Command::MergeHandback { datacenter: sender.name.clone(), cluster: sender.cluster, part });
    }
    assert_eq!(survivor.roots().mesh().bundle().len(), 1, "a rollback adopts no root");
    assert!(survivor.is_active_root_unusable());
    assert_eq!(respond_to_revoked_root(&survivor), CompromiseStep::Rotate);

    rotate_to(&mut survivor, "third root", "third issuer");
    assert_eq!(respond_to_revoked_root(&survivor), CompromiseStep::Taint(first));

    done(&mut survivor, Command::TaintRoot { root: first, reason: "compromise".into() });
    assert_eq!(respond_to_revoked_root(&survivor), CompromiseStep::Close);
}
