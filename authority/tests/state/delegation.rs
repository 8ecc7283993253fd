//! Property: no sequence of assignments, delegations and deletions lets a namespace obtain a certificate that matches a
//! DNS name of another namespace. Only an operator's `--take-over` may do that, so the sequences do not use it.

use std::collections::BTreeSet;

use carrack_authority::{
    Command, Outcome, State,
    id::Revision,
    issuance::service_names::{NameAssignment, delegation_holder},
    spiffe::Name,
    x509::leaf_name::LeafName,
};
use proptest::{prelude::*, sample::select, test_runner::RngSeed};

use crate::{
    namespaces::{deleted, put, with_teams},
    world::*,
};

const NAMESPACES: &[&str] = &["team-a", "team-b"];
const SERVICES: &[&str] = &["web", "team-a/web", "team-a/api", "team-b/web", "team-b/dns-delegation"];
const SUFFIXES: &[&str] = &["SUFFIX=test", "SUFFIX=shop.test", "SUFFIX=eu.shop.test", "SUFFIX=myshop.test"];
const NAMES: &[&str] = &[
    "shop.test",
    "*.shop.test",
    "eu.shop.test",
    "CN=eu.shop.test",
    "*.eu.shop.test",
    "www.eu.shop.test",
    "myshop.test",
];
/// The host names that a client may connect to.
const HOSTS: &[&str] = &["shop.test", "eu.shop.test", "www.eu.shop.test", "myshop.test"];

/// A step with an entry adds it to a record, or removes it if it is already there.
#[derive(Clone, Copy, Debug)]
enum Step {
    Delegate { namespace: &'static str, suffix: &'static str },
    Operator { service: &'static str, entry: &'static str },
    Administrator { service: &'static str, entry: &'static str, takes_over: bool },
    Delete { namespace: &'static str },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let any_entry = prop_oneof![8 => select(NAMES), 1 => select(SUFFIXES)];
    let step = prop_oneof![
        12 => (select(NAMESPACES), select(SUFFIXES)).prop_map(|(namespace, suffix)| Step::Delegate { namespace, suffix }),
        6 => (select(SERVICES), select(NAMES)).prop_map(|(service, entry)| Step::Operator { service, entry }),
        30 => (select(SERVICES), any_entry, any::<bool>())
            .prop_map(|(service, entry, takes_over)| Step::Administrator { service, entry, takes_over }),
        1 => select(NAMESPACES).prop_map(|namespace| Step::Delete { namespace }),
    ];
    prop::collection::vec(step, 1..100)
}

fn parse_service(text: &str) -> Name {
    Name::parse_service("service", text).unwrap()
}

fn toggle(state: &State, service: Name, entry: &str, takes_over: bool) -> NameAssignment {
    let record = state.issuance().named_services().for_service(&service).filter(|record| !record.names.is_empty());
    let current = record.map(|record| record.names.clone()).unwrap_or_default();
    let names = &current ^ &BTreeSet::from([entry.parse::<LeafName>().unwrap()]);

    NameAssignment { expected: record.map_or(Revision(0), |record| record.modified), service, names, takes_over }
}

/// Returns whether the step was accepted.
fn apply(state: &mut State, step: Step) -> bool {
    let command = match step {
        Step::Delegate { namespace, suffix } => {
            toggle(state, delegation_holder(&name(namespace)), suffix, false).into()
        }
        Step::Operator { service, entry } => toggle(state, parse_service(service), entry, false).into(),
        Step::Administrator { service, entry, takes_over } => {
            Command::AssignDelegatedNames(toggle(state, parse_service(service), entry, takes_over))
        }
        Step::Delete { namespace } => return put(state, &deleted(state, namespace)) == Outcome::Done,
    };
    propose(state, START, command) == Outcome::Done
}

fn obtains_certificate(state: &mut State, service: &str, name: &str) -> bool {
    let command = Command::for_leaf(issuance(state.index(), service, START), [name.parse().unwrap()].into());
    matches!(propose(state, START, command), Outcome::Recorded { .. })
}

/// Matches like a TLS client that falls back to the common name.
fn is_valid_for(certified: &str, host: &str) -> bool {
    let pattern: Vec<_> = certified.trim_start_matches("CN=").split('.').collect();
    let labels: Vec<_> = host.split('.').collect();

    pattern.len() == labels.len() && pattern.iter().zip(labels).all(|(own, label)| *own == "*" || *own == label)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 200,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn two_namespaces_never_have_certificates_for_the_same_host(steps in steps()) {
        let (mut state, _) = with_teams();
        let mut certificates = BTreeSet::new();

        for step in steps {
            if !apply(&mut state, step) {
                continue;
            }

            // Every service requests every name, and no certificate expires.
            for service in SERVICES {
                let obtained = NAMES.iter().filter(|name| obtains_certificate(&mut state, service, name));
                certificates.extend(obtained.map(|name| (parse_service(service), *name)));
            }
        }

        for host in HOSTS {
            let matching = certificates.iter().filter(|(_, name)| is_valid_for(name, host));
            let namespaces: BTreeSet<_> = matching.map(|(service, _)| service.namespace()).collect();
            prop_assert!(namespaces.len() <= 1, "{host} is certified for {namespaces:?}");
        }
    }
}

#[test]
fn an_administrator_assigns_only_dns_names_under_the_suffix_until_it_is_withdrawn() {
    let (mut state, _) = with_teams();
    let delegate = |namespace| Step::Delegate { namespace, suffix: "SUFFIX=shop.test" };
    let assign = |service, entry| Step::Administrator { service, entry, takes_over: true };

    assert!(apply(&mut state, delegate("team-a")));
    assert!(!apply(&mut state, delegate("team-b")));
    for entry in ["myshop.test", "CN=eu.shop.test", "IP=10.0.0.7", "TTL=3600", "SUFFIX=eu.shop.test"] {
        assert!(!apply(&mut state, assign("team-a/web", entry)), "{entry}");
    }

    assert!(apply(&mut state, assign("team-a/web", "*.shop.test")));
    assert!(obtains_certificate(&mut state, "team-a/web", "eu.shop.test"));

    // The second step with a suffix withdraws it.
    assert!(apply(&mut state, delegate("team-a")));
    assert!(!obtains_certificate(&mut state, "team-a/web", "eu.shop.test"));

    assert!(apply(&mut state, delegate("team-b")));
    assert!(apply(&mut state, assign("team-b/web", "shop.test")));
    assert!(!apply(&mut state, assign("team-b/web", "eu.shop.test")), "team-a still has a certificate for it");
}
