//! Draining and withdrawing an issuer, and publishing the root's CRL that lists it.

use std::time::Duration;

use carrack_authority::{
    Command, State,
    id::{FeatureLevel, NodeId},
    issuance::issuer::IssuerReference,
    levels::readers::Reader,
    plan::{
        reissue::{DEFAULT_RENEWAL_RATE, early_renewal_window},
        renew::{OwnIssuerStatus, own_issuers},
        root_crl::{may_publish, next_root_crl},
    },
    revocation::crl::Crl,
    roots::rotation::CLOCK_SKEW,
};

use crate::{
    crls::with_crls,
    federation::{SECONDARY, admit_dc2},
    rotations::{done, refused},
    world::*,
};

pub(crate) fn first_issuer() -> IssuerReference {
    let id = key_id("issuer a");
    IssuerReference { id, key_identifier: id, root: key_id("root 1"), serial: serial(900), not_after: START.plus(DAY) }
}

fn announce_level(state: &mut State, level: u32) {
    let reader = Reader::Datacenter(name("dc2"), SECONDARY);
    done(state, Command::AnnounceReader { reader, reads: FeatureLevel(level) });
}

#[test]
fn the_only_issuer_is_replaced_before_its_leaves_are_renewed() {
    let window = |state: &State| early_renewal_window(state, &first_issuer().id, DEFAULT_RENEWAL_RATE);
    let mut state = with_crls(START);

    done(&mut state, Command::DrainIssuer(first_issuer()));
    assert_eq!(own_issuers(&state, NodeId(1), START, |_| true), [OwnIssuerStatus::Request { root: key_id("root 1") }]);
    assert_eq!(window(&state), None);

    issuer_under(&mut state, "root 1", "issuer b");
    assert_eq!(window(&state), Some(Duration::ZERO));
    assert!(state.revocation().crls().find(&first_issuer().id).is_some());
}

#[test]
fn a_withdrawal_needs_level_5_in_every_datacenter_and_does_not_count_as_a_compromise() {
    let mut state = with_crls(START);
    admit_dc2(&mut state);
    announce_level(&mut state, 4);
    assert!(refused(&mut state, Command::WithdrawIssuer(first_issuer())).contains("dc2"));

    announce_level(&mut state, 5);
    done(&mut state, Command::WithdrawIssuer(first_issuer()));

    let state = State::from_records(state.to_records()).unwrap();
    assert!(state.revocation().rejects_issuer(&first_issuer().id));
    assert!(state.revocation().crls().find(&first_issuer().id).is_none());
    assert_eq!(state.revocation().revoked_issuers().count(), 0);
}

#[test]
fn a_root_crl_lists_a_withdrawn_issuer() {
    let listed = |state: &State| {
        let contents = next_root_crl(state, state.roots().mesh().active().unwrap(), START).unwrap().unwrap();
        Vec::from_iter(contents.entries.into_keys())
    };
    let mut state = issuing();
    raise(&mut state);
    done(&mut state, Command::WithdrawIssuer(first_issuer()));

    assert_eq!(listed(&state), [first_issuer().serial]);
}

#[test]
fn a_root_crl_that_is_not_backdated_waits_for_the_clock_skew() {
    let state = with_crls(START);
    let current = state.revocation().crls().find(&key_id("root 1")).unwrap();
    let successor = Crl { number: 2, this_update: START, ..current.crl.clone() };

    assert!(!may_publish(&state, &successor, START.plus(CLOCK_SKEW - Duration::from_secs(1))));
    assert!(may_publish(&state, &successor, START.plus(CLOCK_SKEW)));
    assert!(may_publish(&issuing(), &successor, START), "the first CRL replaces no usable one");
}
