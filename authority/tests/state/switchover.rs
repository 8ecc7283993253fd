//! The steps of a switchover, applied to the states of three datacenters.

use carrack_authority::{
    Command, Outcome, State,
    access::acl::{AccessorId, Token},
    id::{FeatureLevel, Revision},
    recovery::{
        promotion::PromotionLimit,
        switchover::{FREEZE_MAX, SwitchoverCommand, SwitchoverId},
    },
    roots::mesh::MeshConfirmation,
};
use uuid::Uuid;

use crate::{
    catalog::{native, register},
    federation::{federation_token, follow_all},
    rotations::done,
    scenario::{Site, datacenter_info, federation_at, outcome_code},
    world::*,
};

pub(crate) fn outcome_of(state: &State, command: impl Into<Command>) -> &'static str {
    outcome_code(&propose(&mut state.clone(), START, command.into()))
}

fn new_token(is_local: bool) -> Command {
    let token = Token {
        accessor: AccessorId(Uuid::from_u128(9700)),
        secret: digest("switchover"),
        is_local,
        ..Token::anonymous()
    };
    Command::PutToken { expected: Revision(0), token }
}

fn freeze_for(to: &str) -> SwitchoverCommand {
    SwitchoverCommand::Freeze { to: name(to) }
}

fn freeze(primary: &mut State) -> SwitchoverId {
    done(primary, freeze_for("dc2").into());
    primary.recovery().frozen_by().unwrap().clone()
}

fn fence(id: &SwitchoverId, target: &State) -> SwitchoverCommand {
    SwitchoverCommand::Fence { id: id.clone(), cursors: target.switchover_report().cursors }
}

fn fenced() -> (SwitchoverId, [State; 3]) {
    fence_for_dc2(federation_at(5))
}

pub(crate) fn fence_for_dc2([mut dc1, mut dc2, dc3]: [State; 3]) -> (SwitchoverId, [State; 3]) {
    let id = fence_for(&mut dc1, &mut dc2);
    (id, [dc1, dc2, dc3])
}

/// Performs the steps of a switchover that precede the promotion of `target`.
pub(crate) fn fence_for(primary: &mut State, target: &mut State) -> SwitchoverId {
    done(primary, SwitchoverCommand::Freeze { to: datacenter_info(target).name }.into());
    let id = primary.recovery().frozen_by().unwrap().clone();

    follow_all(primary, target);
    done(target, SwitchoverCommand::Verify(id.clone()).into());
    done(primary, fence(&id, target).into());
    id
}

pub(crate) fn recovered(state: &State) -> State {
    let mut site = Site { state: state.clone(), backup: state.clone() };
    assert_eq!(site.perform(&site.recovery(FeatureLevel::SUPPORTED)).outcomes, [Outcome::Done]);
    site.state
}

#[test]
fn the_freeze_rejects_global_writes_and_accepts_local_ones() {
    let [mut frozen, ..] = federation_at(5);
    freeze(&mut frozen);
    let (_, [fenced, ..]) = fenced();

    for state in [frozen, fenced] {
        let restarted = State::from_records(state.to_records()).unwrap();
        assert_eq!(outcome_of(&restarted, new_token(true)), "done");

        for command in [
            new_token(false),
            Command::SetHalt { halted: true },
            Command::SetRotationPeriod { period: Some(DAY * 30) },
            Command::ConfirmMesh(MeshConfirmation::Istio),
            Command::LimitPromotion(PromotionLimit::Forbid(name("dc3"))),
            Command::RemoveDatacenter { name: name("dc3") },
            Command::CreateFederationToken(federation_token("dc4")),
        ] {
            assert_eq!(outcome_of(&restarted, command.clone()), "writes_frozen", "{command:?}");
        }
    }
}

#[test]
fn the_freeze_is_lifted_by_abandoning_by_its_deadline_and_by_a_recovery() {
    let [mut dc1, mut dc2, _] = federation_at(5);
    let id = freeze(&mut dc1);
    follow_all(&dc1, &mut dc2);

    assert_eq!(propose(&mut dc1.clone(), START.plus(FREEZE_MAX), new_token(false)), Outcome::Done);
    assert_eq!(outcome_of(&recovered(&dc1), new_token(false)), "done");

    done(&mut dc1, SwitchoverCommand::Abandon.into());
    assert_eq!(outcome_of(&dc1, new_token(false)), "done");
    assert_eq!(outcome_of(&dc1, fence(&id, &dc2)), "invalid");
}

#[test]
fn the_primary_is_fenced_only_after_the_target_has_every_write() {
    let [mut dc1, mut dc2, _] = federation_at(5);
    done(&mut dc1, new_token(false));
    let id = freeze(&mut dc1);
    assert_eq!(outcome_of(&dc1, fence(&id, &dc2)), "conflict");

    follow_all(&dc1, &mut dc2);
    assert_eq!(outcome_of(&dc1, fence(&id, &dc2)), "done");
}

#[test]
fn only_the_removal_of_the_target_restores_a_fenced_primary() {
    let (_, [mut dc1, ..]) = fenced();
    assert_eq!(outcome_of(&dc1, SwitchoverCommand::Abandon), "invalid");
    assert_eq!(outcome_of(&dc1, freeze_for("dc3")), "invalid");
    assert_eq!(outcome_code(&propose(&mut dc1.clone(), START.plus(DAY), new_token(false))), "writes_frozen");

    done(&mut dc1, Command::RemoveDatacenter { name: name("dc2") });
    assert!(!dc1.cluster().is_halted());
    assert_eq!(outcome_of(&dc1, new_token(false)), "done");
}

#[test]
fn a_target_that_was_recovered_from_a_backup_is_not_promoted() {
    let (id, [_, dc2, _]) = fenced();
    let promotion = SwitchoverCommand::Promote { id, root_key: None };

    assert_eq!(outcome_of(&dc2, promotion.clone()), "done");
    assert_eq!(outcome_of(&recovered(&dc2), promotion), "invalid");
}

#[test]
fn reattached_datacenters_keep_their_members_and_have_no_root_key() {
    let (id, [dc1, mut dc2, dc3]) = fenced();
    done(&mut dc2, SwitchoverCommand::Promote { id: id.clone(), root_key: None }.into());
    assert_eq!(dc2.recovery().awaited_handbacks().count(), 2);

    for mut state in [dc1, dc3] {
        let primary = dc2.own_datacenter().unwrap();
        done(&mut state, SwitchoverCommand::Reattach { id: id.clone(), primary }.into());
        let state = State::from_records(state.to_records()).unwrap();

        assert_eq!(state.cluster().primary(), Some(&name("dc2")));
        assert_eq!(state.federation().datacenters().count(), 2);
        assert!(state.roots().mesh().active().unwrap().material.sealed_key.is_none());
        assert!(!state.cluster().is_halted() && !state.is_halt_unknown(START, Some(HOUR)));
    }
}

#[test]
fn a_switchover_needs_level_5_a_promotable_target_and_no_halt() {
    assert_eq!(outcome_of(&federation_at(4)[0], freeze_for("dc2")), "level_too_low");
    assert_eq!(outcome_of(&federation_at(5)[0], freeze_for("dc9")), "not_found");

    for obstacle in [Command::SetHalt { halted: true }, Command::LimitPromotion(PromotionLimit::Forbid(name("dc2")))] {
        let [mut dc1, ..] = federation_at(5);
        done(&mut dc1, obstacle);
        assert_eq!(outcome_of(&dc1, freeze_for("dc2")), "invalid");
    }
}

#[test]
fn a_switchover_accepts_registrations_and_keeps_them() {
    let (id, [mut dc1, mut dc2, _]) = fenced();
    register(&mut dc1, "n1", [native("web", 443)]);
    register(&mut dc2, "n2", [native("db", 443)]);

    done(&mut dc2, SwitchoverCommand::Promote { id: id.clone(), root_key: None }.into());
    done(&mut dc1, SwitchoverCommand::Reattach { id, primary: dc2.own_datacenter().unwrap() }.into());

    assert_eq!(dc1.catalog().endpoints(&name("web")).len(), 1);
    assert_eq!(dc2.catalog().endpoints(&name("db")).len(), 1);
}
