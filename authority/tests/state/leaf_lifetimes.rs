//! `DefaultLeafTTL`, the lifetimes of services, and the leaves that outlive a reduced `LeafCertTTL`.

use std::time::Duration;

use carrack_authority::{
    Command, Outcome, State,
    issuance::Issuance,
    roots::ca_config::{CaConfig, CaSettings},
};

use crate::{
    federation::admit_dc2,
    namespaces::{self, deleted, role_free_at, with_teams},
    rotations::{done, refused},
    service_names::{self, assign_names},
    world::*,
};

fn configure(state: &mut State, leaf_ttl: Duration, default_leaf_ttl: Option<Duration>) {
    let expected = state.roots().ca_config().modified;
    let config = CaConfig { leaf_ttl, ..CaConfig::default() };

    done(
        state,
        Command::SetCaSettings(Box::new(CaSettings { expected, config, rotation_period: None, default_leaf_ttl })),
    );
}

fn accepts_leaf(state: &mut State, service: &str, ttl: Duration) -> bool {
    let leaf = Issuance { not_after: START.plus(ttl), ..issuance(state.index(), service, START) };
    matches!(propose(state, START, Command::RecordIssuance(leaf)), Outcome::Recorded { .. })
}

#[test]
fn a_service_lifetime_replaces_the_default_but_never_exceeds_the_maximum() {
    let (mut state, _) = with_teams();
    configure(&mut state, DAY * 30, Some(DAY));
    assign_names(&mut state, "database", &["TTL=864000"]);
    assign_names(&mut state, "job", &["TTL=3600"]);

    for (service, limit) in [("web", DAY), ("database", DAY * 10), ("job", HOUR)] {
        assert!(accepts_leaf(&mut state, service, limit), "{service}");
        assert!(!accepts_leaf(&mut state, service, limit + HOUR), "{service}");
    }

    configure(&mut state, DAY * 3, Some(DAY));
    assert!(!accepts_leaf(&mut state, "database", DAY * 4));

    let too_long = service_names::put(&state, "web", &["TTL=864000"], false);
    assert!(refused(&mut state, too_long).contains("raise LeafCertTTL"));
}

#[test]
fn a_deleted_namespace_is_reserved_until_the_leaves_from_before_a_reduction_expire() {
    let (mut state, _) = with_teams();
    assert!(accepts_leaf(&mut state, "team-a/web", DAY * 3));
    configure(&mut state, DAY, None);
    configure(&mut state, HOUR, None);

    let mut state = State::from_records(state.to_records()).unwrap();
    let role = deleted(&state, "team-a");
    assert_eq!(namespaces::put(&mut state, &role), Outcome::Done);

    assert_eq!(role_free_at(&state), START.plus(DAY * 3));
}

#[test]
fn a_reduction_assumes_that_another_datacenter_has_just_issued_a_leaf() {
    let (mut state, _) = with_teams();
    admit_dc2(&mut state);

    configure(&mut state, HOUR, None);

    assert_eq!(state.roots().latest_leaf_expiry(START), START.plus(DAY * 3));
}
