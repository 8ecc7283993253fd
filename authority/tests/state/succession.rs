//! The history of primaries decides which of two claims wins, and the target's log ends a switchover.

use carrack_authority::{
    Command, State,
    federation::{AdmitDatacenter, Cursor, ReplicationUpdate, Table, TableUpdate, next_update},
    id::NodeId,
    issuance::trust::JwtKey,
    key::{KeyKind, PublicKey},
    outcome::Outcome,
    recovery::{
        command::RecoveryCommand,
        history::PrimaryHistory,
        promotion::{ClaimRefusal, ClaimVerdict, PromotionLimit},
        switchover::{SwitchoverCommand, SwitchoverId},
        takeover::{HandbackPart, RootKeyLocation},
    },
    roots::rotation::PROGRESS_REPORT_INTERVAL,
};

use crate::{
    federation::{federation_token, follow_all},
    rollbacks::{
        declare_rollback, delete_token, hand_back, has_token, lost_changes, put_policy, put_token, send_handback,
        synchronized,
    },
    rotations::done,
    scenario::{datacenter_info, federation_at},
    switchover::{fence_for, fence_for_dc2, outcome_of, recovered},
    world::*,
};

fn verdict(receiver: &State, claimant: &State, is_promotion: bool) -> ClaimVerdict {
    receiver.judge_claim(&claimant.own_datacenter().unwrap(), claimant.recovery().history(), is_promotion)
}

fn promoted(state: &State) -> State {
    let mut state = state.clone();
    done(&mut state, Command::Promote { root_key: None });
    state
}

fn promotion_with_key(id: &SwitchoverId, target: &State) -> RecoveryCommand {
    let root = target.roots().mesh().active().unwrap().material.id;
    let keys = vec![(root, RootKeyLocation::Sealed(sealed(&[(1, "a")])))];
    RecoveryCommand::PromoteTarget { id: id.clone(), providers: Vec::new(), keys }
}

/// Moves the primary role from dc1 to dc2.
fn switched_over(federation: [State; 3]) -> [State; 3] {
    let (id, [mut dc1, mut dc2, mut dc3]) = fence_for_dc2(federation);
    let promotion = promotion_with_key(&id, &dc2);
    done(&mut dc2, promotion.into());
    done(&mut dc2, SwitchoverCommand::Confirm(id.clone()).into());

    for secondary in [&mut dc1, &mut dc3] {
        done(secondary, SwitchoverCommand::Reattach { id: id.clone(), primary: dc2.own_datacenter().unwrap() }.into());
        hand_back(secondary, &mut dc2);
    }
    [dc1, dc2, dc3]
}

/// Switches `secondary` from the cluster of `former` to `successor`, without a token or a handback.
fn follow_successor(secondary: &mut State, former: &State, successor: &State) {
    let command = RecoveryCommand::Follow {
        former: datacenter_info(former).cluster,
        primary: successor.own_datacenter().unwrap(),
        history: successor.recovery().history().clone(),
        is_former_member: true,
    };
    done(secondary, command.into());
}

fn lost_policy(number: u128) -> [String; 1] {
    [format!("the creation of the policy `{}`", policy(7000 + number).name)]
}

/// Reattaches `joiner` to `primary` with a token.
fn reattach(joiner: &mut State, primary: &mut State) {
    let facts = datacenter_info(joiner);
    let token = carrack_authority::federation::FederationToken {
        secret: digest("reattachment"),
        ..federation_token(facts.name.as_str())
    };
    done(primary, Command::CreateFederationToken(token.clone()));

    done(joiner, RecoveryCommand::StepDown { primary: primary.own_datacenter().unwrap() }.into());
    done(primary, Command::ReattachDatacenter(Box::new(AdmitDatacenter { secret: token.secret, facts })));
    hand_back(joiner, primary);
}

/// Like [`reattach`], for a secondary that `primary` still lists.
fn reattach_secondary(joiner: &mut State, primary: &mut State) {
    done(primary, Command::RemoveDatacenter { name: datacenter_info(joiner).name });
    reattach(joiner, primary);
}

/// The first update of `table` that `primary` sends to a datacenter that has just switched to it.
fn first_update(primary: &State, table: Table) -> Command {
    let from = Cursor::default();
    let TableUpdate { change, to, is_all } = next_update(primary, table, &from).unwrap();

    let primary = datacenter_info(primary).cluster;
    Command::ReplicateFromPrimary(Box::new(ReplicationUpdate { primary, table, from, to, change, is_all }))
}

#[test]
fn the_history_starts_only_when_every_datacenter_has_level_6() {
    assert!(federation_at(5)[0].recovery().history().is_empty());

    let [dc1, dc2, _] = synchronized();
    assert_eq!(dc1.recovery().history().epochs.len(), 1);
    assert_eq!(dc2.recovery().history(), dc1.recovery().history());
}

#[test]
fn a_primary_that_missed_a_switchover_is_fenced_and_reattaches_without_a_removal() {
    let federation = synchronized();
    let mut stale = federation[0].clone();
    let [_, mut dc2, dc3] = switched_over(federation);
    assert_eq!(lost_changes(&dc3), [""; 0]);

    declare_rollback(&mut stale);
    assert_eq!(verdict(&stale, &dc2, false), ClaimVerdict::Accepted);
    assert_eq!(verdict(&dc2, &stale, true), ClaimVerdict::Outdated);

    let mut with_write = stale.clone();
    done(&mut with_write, put_policy(2));
    done(&mut dc2, put_policy(3));

    reattach(&mut stale, &mut dc2.clone());
    assert_eq!(lost_changes(&stale), [""; 0]);

    reattach(&mut with_write, &mut dc2);
    assert_eq!(lost_changes(&with_write), lost_policy(2));
}

#[test]
fn a_former_primary_that_is_still_a_member_replicates_nothing_before_its_handback() {
    let federation = synchronized();
    let mut stale = federation[0].clone();
    let [_, mut dc2, _] = switched_over(federation);
    declare_rollback(&mut stale);
    done(&mut stale, put_policy(2));

    let mut fenced = stale.clone();
    done(&mut fenced, Command::Supersede { datacenter: name("dc2"), cluster: datacenter_info(&dc2).cluster });

    let primary = dc2.own_datacenter().unwrap();
    done(&mut stale, RecoveryCommand::StepDown { primary: primary.clone() }.into());
    done(&mut fenced, Command::Reattach { primary: Box::new(primary), is_successor: false });

    for switched in [&stale, &fenced] {
        let restarted = State::from_records(switched.to_records()).unwrap();
        assert_eq!(outcome_of(&restarted, first_update(&dc2, Table::Policies)), "invalid");
    }

    // A primary below level 6 sends no inheritance.
    done(&mut fenced, RecoveryCommand::EndReplicationHold.into());
    assert_eq!(outcome_of(&fenced, first_update(&dc2, Table::Policies)), "done");

    reattach(&mut stale, &mut dc2);
    assert_eq!(lost_changes(&stale), lost_policy(2));
}

#[test]
fn a_secondary_of_another_primary_replicates_nothing_before_its_handback() {
    let [dc1, mut dc2, dc3] = synchronized();
    let mut unmoved = dc2.clone();
    follow_successor(&mut dc2, &dc1, &promoted(&dc3));

    let reattachment = Command::Reattach { primary: Box::new(dc1.own_datacenter().unwrap()), is_successor: false };
    done(&mut dc2, reattachment.clone());
    assert_eq!(outcome_of(&dc2, first_update(&dc1, Table::Policies)), "invalid");

    // A token also resumes a first join, for which the primary requests no handback.
    done(&mut unmoved, reattachment);
    assert_eq!(outcome_of(&unmoved, first_update(&dc1, Table::Policies)), "done");
}

#[test]
fn a_secondary_lists_the_writes_of_an_undone_promotion_without_a_handback() {
    let [dc1, mut dc2, dc3] = synchronized();
    let mut dc3 = promoted(&dc3);
    follow_successor(&mut dc2, &dc1, &dc3);
    done(&mut dc3, put_policy(2));
    hand_back(&mut dc2, &mut dc3);

    // dc3 is rolled back to a secondary and names dc1, which has never learned of the promotion.
    follow_successor(&mut dc2, &dc3, &dc1);
    follow_all(&dc1, &mut dc2);
    assert_eq!(lost_changes(&dc2), lost_policy(2));
}

#[test]
fn a_promotion_that_missed_a_switchover_back_does_not_claim_the_later_writes() {
    let [mut dc1, mut dc2, _] = switched_over(synchronized());
    let id = fence_for(&mut dc2, &mut dc1);
    let promotion = promotion_with_key(&id, &dc1);
    done(&mut dc1, promotion.into());
    done(&mut dc2, SwitchoverCommand::Reattach { id, primary: dc1.own_datacenter().unwrap() }.into());

    // dc2 has all writes of dc1's first period as the primary, and none of its second.
    done(&mut dc1, put_policy(2));
    let mut dc2 = promoted(&dc2);

    reattach(&mut dc1, &mut dc2);
    assert_eq!(lost_changes(&dc1), lost_policy(2));
}

#[test]
fn a_secondary_lists_the_writes_of_a_primary_that_was_rolled_back_after_its_switchover() {
    let federation = synchronized();
    let [mut stale, _, mut dc3] = federation.clone();
    let [_, mut dc2, _] = switched_over(federation);

    declare_rollback(&mut stale);
    done(&mut stale, put_policy(2));
    hand_back(&mut dc3, &mut stale);

    reattach_secondary(&mut dc3, &mut dc2);
    assert_eq!(lost_changes(&dc3), lost_policy(2));
}

#[test]
fn a_second_rollback_does_not_hide_the_writes_of_a_stale_primary() {
    let federation = synchronized();
    let mut stale = federation[0].clone();
    let [_, mut dc2, _] = switched_over(federation);

    declare_rollback(&mut stale);
    done(&mut stale, put_policy(2));
    declare_rollback(&mut stale);

    reattach(&mut stale, &mut dc2);
    assert_eq!(lost_changes(&stale), lost_policy(2));
}

#[test]
fn a_secondary_lists_its_writes_from_a_branch_that_its_primary_has_left() {
    let [mut dc1, mut dc2, _] = synchronized();
    let mut first_branch = dc1.clone();
    for number in 100..200 {
        done(&mut first_branch, put_policy(number));
    }

    declare_rollback(&mut dc1);
    done(&mut dc1, put_policy(2));
    hand_back(&mut dc2, &mut dc1);

    declare_rollback(&mut first_branch);
    hand_back(&mut dc2, &mut first_branch);
    assert!(lost_changes(&dc2).contains(&lost_policy(2)[0]));
}

#[test]
fn a_handback_does_not_hide_an_undeclared_rollback() {
    let [dc1, dc2, mut dc3] = synchronized();
    let mut dc2 = promoted(&dc2);
    let mut reverted = dc2.clone();

    follow_successor(&mut dc3, &dc1, &dc2);
    hand_back(&mut dc3, &mut dc2);
    done(&mut dc2, put_policy(2));
    follow_all(&dc2, &mut dc3);

    hand_back(&mut dc3, &mut reverted);
    assert_eq!(lost_changes(&dc3), lost_policy(2));
}

#[test]
fn a_former_primary_notices_an_undeclared_rollback_before_it_has_replicated() {
    let federation = synchronized();
    let reverted = federation[0].clone();
    let [mut dc1, mut dc2, _] = switched_over(federation);
    done(&mut dc2, put_policy(2));

    let id = fence_for(&mut dc2, &mut dc1);
    let promotion = promotion_with_key(&id, &dc1);
    done(&mut dc1, promotion.into());
    done(&mut dc1, SwitchoverCommand::Confirm(id.clone()).into());
    done(&mut dc2, SwitchoverCommand::Reattach { id, primary: dc1.own_datacenter().unwrap() }.into());

    let mut handed_back = dc2.clone();
    send_handback(&mut handed_back, &mut dc1);
    done(&mut dc1, put_policy(3));

    for former_primary in [dc2, handed_back] {
        let mut secondary = former_primary.clone();
        follow_all(&reverted, &mut secondary);
        assert_eq!(lost_changes(&secondary), lost_policy(2));

        let mut secondary = former_primary;
        follow_all(&dc1, &mut secondary);
        assert_eq!(secondary.recovery().lost_change_count(), 0, "the successor's own write is no loss");
    }
}

#[test]
fn a_position_in_another_log_deletes_no_token_of_a_recovered_primary() {
    let [mut dc1, dc2, mut dc3] = synchronized();
    let mut dc2 = promoted(&dc2);
    done(&mut dc2, put_token(2));

    // The log of the lost primary is longer than that of its successor.
    while dc1.index() <= dc2.index() {
        let number = dc1.index().into();
        done(&mut dc1, put_token(number));
    }
    follow_all(&dc1, &mut dc3);

    let mut dc2 = recovered(&dc2);
    follow_successor(&mut dc3, &dc1, &dc2);
    hand_back(&mut dc3, &mut dc2);
    assert!(has_token(&dc2, 2));
}

#[test]
fn a_position_from_before_a_rollback_deletes_no_token_of_a_promoted_primary() {
    let [mut dc1, mut dc2, mut dc3] = synchronized();
    let mut survivor = dc1.clone();
    for number in 100..200 {
        done(&mut dc1, put_token(number));
    }
    follow_all(&dc1, &mut dc3);

    declare_rollback(&mut survivor);
    done(&mut survivor, put_token(2));
    hand_back(&mut dc2, &mut survivor);

    let mut dc2 = promoted(&dc2);
    follow_successor(&mut dc3, &dc1, &dc2);
    hand_back(&mut dc3, &mut dc2);
    assert!(has_token(&dc2, 2));
    assert!(lost_changes(&dc3).contains(&format!("the creation of the token {}", accessor(7100))));
}

#[test]
fn a_position_from_an_earlier_period_as_the_primary_deletes_no_token() {
    let [mut dc1, dc2, mut dc3] = synchronized();
    for number in 100..200 {
        done(&mut dc1, put_token(number));
    }
    follow_all(&dc1, &mut dc3);

    // dc3 misses the switchover, so its copy stays in the log of dc1.
    let [mut dc1, mut dc2, _] = switched_over([dc1, dc2, dc3.clone()]);
    done(&mut dc2, put_token(2));
    follow_all(&dc2, &mut dc1);

    let mut dc1 = promoted(&dc1);
    hand_back(&mut dc3, &mut dc1);
    assert!(has_token(&dc1, 2));
}

#[test]
fn a_secondary_that_has_missed_a_switchover_is_not_too_old() {
    let (id, [_, mut dc2, dc3]) = fence_for_dc2(synchronized());
    let promotion = promotion_with_key(&id, &dc2);
    done(&mut dc2, promotion.into());

    assert_eq!(dc2.reported_level_of(&dc3.own_datacenter().unwrap()), None);
    assert_eq!(dc2.too_old_secondary(&name("dc3")), None);
}

#[test]
fn a_second_handback_does_not_restore_an_ended_halt() {
    let [dc1, dc2, mut dc3] = synchronized();
    let mut dc1 = recovered(&dc1);
    hand_back(&mut dc3, &mut dc1);

    done(&mut dc1, Command::SetHalt { halted: true });
    follow_all(&dc1, &mut dc3);
    done(&mut dc1, Command::SetHalt { halted: false });

    done(&mut dc1, Command::Supersede { datacenter: name("dc2"), cluster: datacenter_info(&dc2).cluster });
    done(&mut dc1, Command::RemoveDatacenter { name: name("dc2") });
    hand_back(&mut dc3, &mut dc1);
    assert!(!dc1.cluster().is_halted());
}

#[test]
fn a_primary_whose_fence_is_lifted_regains_the_withdrawals_of_its_successor() {
    let [mut dc1, dc2, mut dc3] = synchronized();
    let mut dc2 = promoted(&dc2);
    follow_successor(&mut dc3, &dc1, &dc2);
    hand_back(&mut dc3, &mut dc2);
    done(&mut dc2, delete_token(1));
    follow_all(&dc2, &mut dc3);

    done(&mut dc1, Command::Supersede { datacenter: name("dc2"), cluster: datacenter_info(&dc2).cluster });
    done(&mut dc1, Command::RemoveDatacenter { name: name("dc2") });
    assert!(dc1.recovery().awaits_handback(&name("dc3")));

    follow_successor(&mut dc3, &dc2, &dc1);
    hand_back(&mut dc3, &mut dc1);
    assert!(!has_token(&dc1, 1));
}

#[test]
fn a_reattachment_regains_the_withdrawals_of_an_undone_promotion() {
    let [mut dc1, mut rolled_back, mut dc3] = synchronized();
    let report = Command::AnnounceProgress {
        datacenter: name("dc3"),
        cluster: datacenter_info(&dc3).cluster,
        progress: Box::new(dc3.own_progress(|_| false)),
    };
    done(&mut dc1, report.clone());

    let mut dc2 = promoted(&rolled_back);
    follow_successor(&mut dc3, &dc1, &dc2);
    hand_back(&mut dc3, &mut dc2);
    done(&mut dc2, delete_token(1));
    follow_all(&dc2, &mut dc3);

    let later = dc1.now().plus(2 * PROGRESS_REPORT_INTERVAL);
    assert_eq!(propose(&mut dc1, later, put_policy(2)), Outcome::Done);

    // A secondary that still reports has followed no other primary.
    let mut with_report = dc1.clone();
    done(&mut with_report, report);
    reattach_secondary(&mut rolled_back.clone(), &mut with_report);
    assert!(!with_report.recovery().awaits_handback(&name("dc3")));

    reattach_secondary(&mut rolled_back, &mut dc1);
    assert!(dc1.recovery().awaits_handback(&name("dc3")));

    follow_successor(&mut dc3, &dc2, &dc1);
    hand_back(&mut dc3, &mut dc1);
    assert!(!has_token(&dc1, 1));
}

#[test]
fn two_promotions_conflict_but_each_fences_the_primary_that_it_replaced() {
    let [dc1, dc2, dc3] = synchronized();
    let [dc2, dc3] = [promoted(&dc2), promoted(&dc3)];

    assert_eq!([verdict(&dc2, &dc3, false), verdict(&dc3, &dc2, false)], [ClaimVerdict::Conflicting; 2]);
    assert_eq!([verdict(&dc1, &dc2, true), verdict(&dc1, &dc3, true)], [ClaimVerdict::Accepted; 2]);

    let claimant = dc2.own_datacenter().unwrap();
    assert_eq!(dc1.judge_claim(&claimant, &PrimaryHistory::default(), true), ClaimVerdict::Accepted);
    assert_eq!(dc1.judge_claim(&claimant, dc3.recovery().history(), false), ClaimVerdict::Conflicting);
}

#[test]
fn an_overruled_promotion_cannot_fence_again() {
    let [mut dc1, dc2, _] = synchronized();
    let backup = promoted(&dc2);

    done(&mut dc1, Command::RemoveDatacenter { name: name("dc2") });
    reattach(&mut backup.clone(), &mut dc1);
    assert_eq!(verdict(&dc1, &backup, true), ClaimVerdict::Outdated);
}

#[test]
fn a_forbidden_secondary_can_neither_fence_nor_extend_the_history() {
    let [mut dc1, dc2, dc3] = synchronized();
    done(&mut dc1, Command::LimitPromotion(PromotionLimit::Forbid(name("dc3"))));
    assert_eq!(verdict(&dc1, &promoted(&dc3), true), ClaimVerdict::Refused(ClaimRefusal::Forbidden));

    let mut later = dc1.clone();
    done(&mut later, Command::RemoveDatacenter { name: name("dc2") });
    reattach(&mut promoted(&dc2), &mut later);
    declare_rollback(&mut dc1);

    for (sender, is_adopted) in [(&dc3, false), (&dc2, true)] {
        let sender = datacenter_info(sender);
        let part = HandbackPart::History(later.recovery().history().clone());
        done(&mut dc1, Command::MergeHandback { datacenter: sender.name, cluster: sender.cluster, part });
        assert_eq!(dc1.recovery().history() == later.recovery().history(), is_adopted);
    }
}

#[test]
fn one_of_two_mutual_secondaries_is_promoted_and_keeps_the_other() {
    let federation = synchronized();
    let mut rolled_back = federation[1].clone();
    let [mut dc1, mut dc2, _] = switched_over(federation);
    done(&mut dc2, put_policy(2));
    follow_all(&dc2, &mut dc1);

    let history = dc1.recovery().history().clone();
    let promotion = RecoveryCommand::PromoteMutual { root_key: None, history, pauses_before_activation: true };
    done(&mut rolled_back, promotion.into());
    assert!(rolled_back.recovery().history().extends(dc2.recovery().history()));

    hand_back(&mut dc1, &mut rolled_back);
    assert_eq!(lost_changes(&dc1), lost_policy(2));
}

#[test]
fn a_switchover_is_either_promoted_or_declined() {
    let (id, [mut dc1, dc2, _]) = fence_for_dc2(synchronized());
    let decline = RecoveryCommand::DeclineSwitchover(id.clone());

    let mut target = dc2.clone();
    done(&mut target, promotion_with_key(&id, &dc2).into());
    assert!(!target.roots().mesh().active().unwrap().material.is_key_lost());
    assert_eq!(outcome_of(&target, decline.clone()), "invalid");

    let mut target = dc2.clone();
    done(&mut target, decline.into());
    let target = State::from_records(target.to_records()).unwrap();
    assert_eq!(outcome_of(&target, SwitchoverCommand::Verify(id.clone())), "invalid");
    assert_eq!(outcome_of(&target, promotion_with_key(&id, &dc2)), "invalid");

    let without_key = RecoveryCommand::PromoteTarget { id: id.clone(), providers: Vec::new(), keys: Vec::new() };
    assert_eq!(outcome_of(&dc2, without_key), "invalid");

    done(&mut dc1, RecoveryCommand::CancelSwitchover(id).into());
    assert!(dc1.cluster().acts_as_primary());
    assert_eq!(outcome_of(&dc1, put_policy(2)), "done");
}

#[test]
fn a_promotion_confirms_the_jwt_keys_that_the_datacenter_has() {
    let [mut dc1, dc2, dc3] = synchronized();
    let public_key = PublicKey { kind: KeyKind::EcP256, id: key_id("jwt"), spki: der("jwt") };
    done(&mut dc1, Command::PublishJwtKey(Box::new(JwtKey::new(name("dc1"), NodeId(1), public_key))));

    let [_, dc2, _] = switched_over([dc1, dc2, dc3]);
    assert_eq!(dc2.issuance().jwt_key(&key_id("jwt")).unwrap().unconfirmed, [name("dc3")].into());
}
