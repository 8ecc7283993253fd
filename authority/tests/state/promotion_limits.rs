//! A datacenter's claim to be the primary is refused if it is forbidden, or if a revoked server could have forged it.

use carrack_authority::{
    Command, State,
    federation::KnownServers,
    id::{FeatureLevel, NodeId},
    levels::readers::Reader,
    recovery::promotion::{ClaimRefusal, FORBIDDEN_PROMOTIONS_MAX, PromotionLimit},
};

use crate::{
    federation::{SECONDARY, admit_dc2, follow_all, secondary},
    rotations::{done, refused},
    world::*,
};

const REVOKED: NodeId = NodeId(2);
const EXPOSED: Option<ClaimRefusal> = Some(ClaimRefusal::ExposedServerCa(REVOKED));

fn primary_at(level: u32, secondary_level: u32) -> State {
    let mut state = issuing();
    raise_to(&mut state, FeatureLevel(level));
    admit_dc2(&mut state);

    let reader = Reader::Datacenter(name("dc2"), SECONDARY);
    done(&mut state, Command::AnnounceReader { reader, reads: FeatureLevel(secondary_level) });
    announce_servers(&mut state, &[NodeId(1), REVOKED]);
    state
}

fn announce_servers(state: &mut State, present: &[NodeId]) {
    let servers = KnownServers { present: present.into(), next: NodeId(3) };
    done(state, Command::AnnounceServersOf { datacenter: name("dc2"), cluster: SECONDARY, servers });
}

fn revoke(state: &mut State) {
    done(state, Command::ReportCompromise { datacenter: name("dc2"), node: REVOKED, reason: "stolen".into() });
}

fn close_response(state: &mut State) {
    done(state, Command::CloseCompromise { datacenter: name("dc2"), node: REVOKED });
}

fn confirm(state: &mut State) {
    let confirmation =
        PromotionLimit::ConfirmServerCa { datacenter: name("dc2"), cluster: SECONDARY, servers: [REVOKED].into() };
    done(state, Command::LimitPromotion(confirmation));
}

fn forbid(datacenter: &str) -> Command {
    Command::LimitPromotion(PromotionLimit::Forbid(name(datacenter)))
}

fn allow(datacenter: &str) -> Command {
    Command::LimitPromotion(PromotionLimit::Allow(name(datacenter)))
}

/// Returns the refusal after a restart from a snapshot.
fn refusal(state: &State, datacenter: &str) -> Option<ClaimRefusal> {
    State::from_records(state.to_records()).unwrap().claim_refusal(&name(datacenter))
}

#[test]
fn a_claim_is_refused_until_the_secondary_confirms_a_new_server_ca() {
    let mut state = primary_at(5, 5);
    confirm(&mut state);
    assert_eq!(refusal(&state, "dc2"), None);

    revoke(&mut state);
    confirm(&mut state);
    assert_eq!(refusal(&state, "dc2"), EXPOSED);

    announce_servers(&mut state, &[NodeId(1)]);
    close_response(&mut state);
    assert_eq!(refusal(&state, "dc2"), EXPOSED, "a confirmation from before the removal must not count");

    confirm(&mut state);
    revoke(&mut state);
    assert_eq!(refusal(&state, "dc2"), None, "a repeated revocation must not undo the confirmation");
}

#[test]
fn at_level_4_a_claim_is_refused_until_the_response_is_complete() {
    for mut state in [primary_at(4, 5), primary_at(5, 4)] {
        revoke(&mut state);
        announce_servers(&mut state, &[NodeId(1)]);
        assert_eq!(refusal(&state, "dc2"), EXPOSED);

        close_response(&mut state);
        assert_eq!(refusal(&state, "dc2"), None);
    }
}

#[test]
fn only_the_primary_changes_the_policy_and_a_promotion_keeps_it() {
    let mut primary = primary_at(5, 5);
    let mut replica = secondary();
    raise_to(&mut replica, FeatureLevel(5));

    done(&mut primary, forbid("dc3"));
    follow_all(&primary, &mut replica);
    assert!(refused(&mut replica, allow("dc3")).contains("primary"));

    let mut promoted = replica.clone();
    done(&mut promoted, Command::Promote { root_key: None });
    assert_eq!(refusal(&promoted, "dc3"), Some(ClaimRefusal::Forbidden));

    done(&mut primary, allow("dc3"));
    follow_all(&primary, &mut replica);
    assert_eq!(refusal(&replica, "dc3"), None);
}

#[test]
fn a_secondary_at_level_4_prevents_only_the_restriction_of_other_datacenters() {
    let mut state = primary_at(5, 4);
    assert!(refused(&mut state, forbid("dc3")).contains("dc2"));
    done(&mut state, forbid("dc2"));
}

#[test]
fn forbidden_names_outlive_their_datacenters_and_are_bounded() {
    let mut state = primary_at(5, 5);
    for number in 0..FORBIDDEN_PROMOTIONS_MAX {
        done(&mut state, forbid(&format!("dc{number}")));
    }
    assert!(refused(&mut state, forbid("edge")).contains("forbidden promotions"));

    done(&mut state, Command::RemoveDatacenter { name: name("dc2") });
    assert_eq!(refusal(&state, "dc2"), Some(ClaimRefusal::Forbidden));
}
