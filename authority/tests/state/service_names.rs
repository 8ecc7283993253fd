//! A DNS name belongs to one service in all datacenters. It stays reserved while unexpired leaves contain it.

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{
    Command, Outcome, State, WatchKey,
    federation::{Cursor, Table, next_update},
    id::{FeatureLevel, Revision},
    issuance::{
        EMPTY_HEAD,
        service_names::{NAMES_MAX, NameAssignment, RELEASED_MAX},
    },
    levels::readers::Reader,
    revocation::REASON_BYTES_MAX,
    spiffe::Name,
    x509::leaf_name::LeafName,
};

use crate::{
    federation::{SECONDARY, admit_dc2, follow, secondary},
    rotations::{done, refused},
    world::*,
};

fn dns(names: &[&str]) -> BTreeSet<LeafName> {
    names.iter().map(|name| name.parse().unwrap()).collect()
}

pub(crate) fn put(state: &State, service: &str, names: &[&str], takes_over: bool) -> Command {
    let service = Name::parse_service("service", service).unwrap();
    let found = state.issuance().named_services().for_service(&service).filter(|found| !found.names.is_empty());
    let expected = found.map_or_else(Revision::default, |found| found.modified);
    NameAssignment { expected, service, names: dns(names), takes_over }.into()
}

pub(crate) fn assign_names(state: &mut State, service: &str, names: &[&str]) {
    let command = put(state, service, names, false);
    done(state, command);
}

/// Proposes a leaf with these names for a service, and returns the outcome.
fn record(state: &mut State, number: u64, service: &str, names: &[&str]) -> Outcome {
    let command = Command::for_leaf(issuance(number, service, state.now()), dns(names));
    propose(state, state.now(), command)
}

fn state_at_latest_level() -> State {
    let mut state = issuing();
    raise(&mut state);
    state
}

#[test]
fn name_belongs_to_one_service_until_another_takes_it_over() {
    let mut state = state_at_latest_level();
    assign_names(&mut state, "web", &["web.internal", "shop.internal"]);

    let claim = put(&state, "db", &["web.internal"], false);
    assert!(refused(&mut state, claim).contains("the name belongs to service `web`"));

    let linkerd = put(&state, "db", &["db.shop.serviceaccount.identity.linkerd.example.org"], true);
    assert!(refused(&mut state, linkerd).contains("Linkerd proxy's identity"));

    let many: Vec<String> = (0..=NAMES_MAX).map(|number| format!("n{number}.internal")).collect();
    let many = put(&state, "db", &many.iter().map(String::as_str).collect::<Vec<_>>(), false);
    assert!(refused(&mut state, many).contains("DNS names of a service"));

    let claim = put(&state, "db", &["web.internal"], true);
    done(&mut state, claim);
    let names = |service: &str| {
        state.issuance().named_services().for_service(&name(service)).map(|record| record.names.clone())
    };
    assert_eq!((names("web"), names("db")), (Some(dns(&["shop.internal"])), Some(dns(&["web.internal"]))));
}

#[test]
fn a_leaf_has_the_names_of_its_service_and_no_others() {
    let mut state = state_at_latest_level();
    assign_names(&mut state, "web", &["web.internal"]);
    assert_eq!(record(&mut state, 1, "web", &["web.internal"]), Outcome::Recorded { sequence: 1 });

    for (number, service, names) in [(2, "web", "db.internal"), (3, "db", "web.internal")] {
        let Outcome::Rejected(refusal) = record(&mut state, number, service, &[names]) else {
            panic!("a leaf with {names} was unexpectedly accepted")
        };
        assert!(
            refusal.to_string().contains(&format!("`{names}` is not assigned to service `{service}`")),
            "{refusal}"
        );
    }

    assert_eq!(state.issuance().log().names_of(1), Some(&dns(&["web.internal"])));
    assert_ne!(state.issuance().log().head(), EMPTY_HEAD);
}

#[test]
fn released_name_is_available_once_its_last_leaf_expires_or_is_revoked() {
    let mut state = state_at_latest_level();
    assign_names(&mut state, "web", &["web.internal", "unused.internal"]);
    record(&mut state, 1, "web", &["web.internal"]);

    assign_names(&mut state, "web", &[]);
    assign_names(&mut state, "db", &["unused.internal"]);
    let early = put(&state, "cache", &["web.internal"], false);
    assert!(refused(&mut state, early).contains("certificates of service `web` may contain the name until"));

    let mut later = state.clone();
    let at = START.plus(DAY * 2);
    // After a clock jump, nothing expires until the servers have run for an hour.
    for minute in (0..62).rev() {
        propose(&mut later, at.minus(Duration::from_secs(60 * minute)), Command::SetHalt { halted: false });
    }

    let claim = put(&later, "cache", &["unused.internal"], false);
    assert!(matches!(propose(&mut later, at, claim), Outcome::Rejected(_)));
    assert!(later.issuance().named_services().for_service(&name("web")).is_some(), "a refusal changes nothing");

    let command = put(&later, "cache", &["web.internal"], false);
    assert_eq!(propose(&mut later, at, command), Outcome::Done);
    assert!(later.issuance().named_services().for_service(&name("web")).is_none(), "the empty record must be removed");

    // The same service can reclaim the name immediately. It releases the name again after its leaf is revoked.
    assign_names(&mut state, "web", &["web.internal"]);
    let until = START.plus(DAY * 30);
    let reason = "x".repeat(REASON_BYTES_MAX);
    done(&mut state, Command::RevokeLeaf { serial: serial(1), until, reason });
    assign_names(&mut state, "web", &[]);
    assign_names(&mut state, "cache", &["web.internal"]);
}

#[test]
fn name_used_by_two_services_is_reserved_for_the_leaves_of_both() {
    let mut state = state_at_latest_level();
    assign_names(&mut state, "web", &["web.internal"]);
    record(&mut state, 1, "web", &["web.internal"]);

    let claim = put(&state, "db", &["web.internal"], true);
    done(&mut state, claim);
    let later = START.plus(HOUR);
    let named = Command::for_leaf(issuance(2, "db", later), dns(&["web.internal"]));
    assert_eq!(propose(&mut state, later, named), Outcome::Recorded { sequence: 2 });

    assign_names(&mut state, "db", &[]);
    let reclaim = put(&state, "db", &["web.internal"], false);
    assert!(
        refused(&mut state, reclaim).contains("certificates of service `web`"),
        "only the other service's leaves block it"
    );
}

#[test]
fn number_of_released_names_is_bounded() {
    let mut state = state_at_latest_level();
    // The leaves of other datacenters are unknown, so each released name is reserved for one leaf TTL.
    admit_dc2(&mut state);
    let reader = Reader::Datacenter(name("dc2"), SECONDARY);
    done(&mut state, Command::AnnounceReader { reader, reads: FeatureLevel::SUPPORTED });

    for number in 0..RELEASED_MAX + 10 {
        assign_names(&mut state, "web", &[&format!("n{number}.internal")]);
    }

    assert_eq!(state.issuance().named_services().for_service(&name("web")).unwrap().released.len(), RELEASED_MAX);
}

#[test]
fn names_replicate_to_secondaries_and_are_read_only_there() {
    let mut primary = state_at_latest_level();
    admit_dc2(&mut primary);
    let too_early = put(&primary, "web", &["web.internal"], false);
    assert!(refused(&mut primary, too_early).contains("dc2"), "dc2 has not announced support for names");

    let reader = Reader::Datacenter(name("dc2"), SECONDARY);
    done(&mut primary, Command::AnnounceReader { reader, reads: FeatureLevel::SUPPORTED });
    assign_names(&mut primary, "web", &["web.internal"]);

    let mut dc2 = secondary();
    raise(&mut dc2);
    while follow(&primary, &mut dc2, Table::Policies) {}
    let names = |state: &State, service: &str| {
        state.issuance().named_services().for_service(&name(service)).map(|record| record.names.clone())
    };
    assert_eq!(names(&dc2, "web"), Some(dns(&["web.internal"])));
    assert!(dc2.modified(&WatchKey::ServiceNames) > Revision(0));

    let local_write = put(&dc2, "db", &["db.internal"], false);
    assert!(refused(&mut dc2, local_write).contains("primary"));

    let moved = put(&primary, "db", &["web.internal"], true);
    done(&mut primary, moved);
    while follow(&primary, &mut dc2, Table::Policies) {}
    let owner =
        dc2.issuance().named_services().owner(&"web.internal".parse().unwrap()).map(|owner| owner.service.clone());
    assert_eq!((owner, names(&dc2, "web")), (Some(name("db")), Some(dns(&[]))));
}

#[test]
fn a_common_name_is_owned_and_released_like_the_dns_name_with_its_text() {
    let mut state = state_at_latest_level();
    assign_names(&mut state, "web", &["CN=app", "web.internal"]);
    assign_names(&mut state, "web", &["CN=app", "app", "web.internal"]);

    for name in ["app", "CN=app", "CN=web.internal"] {
        let claim = put(&state, "db", &[name], false);
        assert!(refused(&mut state, claim).contains("the name belongs to service `web`"), "{name}");
    }

    let two = put(&state, "db", &["CN=one", "CN=two"], false);
    assert!(refused(&mut state, two).contains("common names of a service"));

    assert!(matches!(record(&mut state, 1, "web", &["CN=app"]), Outcome::Recorded { .. }));
    assert!(matches!(record(&mut state, 2, "web", &["CN=web.internal"]), Outcome::Rejected(_)));
    assert!(matches!(record(&mut state, 3, "db", &["CN=app"]), Outcome::Rejected(_)));

    assign_names(&mut state, "web", &["web.internal"]);
    let early = put(&state, "db", &["app"], false);
    assert!(refused(&mut state, early).contains("may contain the name until"));

    let moved = put(&state, "db", &["CN=web.internal"], true);
    done(&mut state, moved);
    assert_eq!(state.issuance().named_services().for_service(&name("web")).unwrap().names, dns(&[]));
}

#[test]
fn a_common_name_needs_level_4_in_every_datacenter() {
    let mut primary = state_at_latest_level();
    admit_dc2(&mut primary);
    let reader = Reader::Datacenter(name("dc2"), SECONDARY);
    done(&mut primary, Command::AnnounceReader { reader: reader.clone(), reads: FeatureLevel(3) });

    let command = put(&primary, "web", &["CN=app", "web.internal"], false);
    assert_eq!(command.level(), FeatureLevel(4));
    assert!(refused(&mut primary, command.clone()).contains("dc2"));

    done(&mut primary, Command::AnnounceReader { reader, reads: FeatureLevel(4) });
    done(&mut primary, command);

    let change = next_update(&primary, Table::Policies, &Cursor::default()).unwrap().change;
    assert_eq!(change.assigned_names()[0].names, dns(&["CN=app", "web.internal"]));

    let restored = State::from_records(primary.to_records()).unwrap();
    assert!(restored.issuance().named_services().all().eq(primary.issuance().named_services().all()));
}

#[test]
fn wildcards_addresses_and_lifetimes_need_level_5_in_every_datacenter() {
    for entry in ["*.web.internal", "IP=10.0.0.0/24", "TTL=7200", "SUFFIX=shop.internal"] {
        let mut primary = state_at_latest_level();
        admit_dc2(&mut primary);
        let reader = Reader::Datacenter(name("dc2"), SECONDARY);
        done(&mut primary, Command::AnnounceReader { reader: reader.clone(), reads: FeatureLevel(4) });

        let command = put(&primary, "web", &[entry, "CN=app"], false);
        assert_eq!(command.level(), FeatureLevel(5));
        assert!(refused(&mut primary, command.clone()).contains("dc2"));

        done(&mut primary, Command::AnnounceReader { reader, reads: FeatureLevel(5) });
        done(&mut primary, command);

        let change = next_update(&primary, Table::Policies, &Cursor::default()).unwrap().change;
        assert_eq!(change.assigned_names()[0].names, dns(&[entry, "CN=app"]));
    }
}
