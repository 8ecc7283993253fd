//! Tests of the precedence of ports, and of their syntax.

use std::collections::BTreeMap;

use super::*;
use crate::access::intention::{
    DefaultPolicy, Intentions, Source, SourceDraft, decide, parse_destination_param, parse_source_param,
};

fn name(text: &str) -> Name {
    Name::parse_service("service", text).unwrap()
}

/// Each row is `SOURCE DESTINATION ACTION`.
fn table(rows: &[&str]) -> Intentions {
    let mut table = Intentions::default();
    for row in rows {
        let [source, destination, action] = Vec::from_iter(row.split(' '))[..] else { panic!("{row}") };
        let draft = SourceDraft { name: source.into(), action: action.into(), ..SourceDraft::default() };
        table.put(Arc::new(draft.verify_for(destination, None, &BTreeMap::new()).unwrap()));
    }
    table
}

/// Returns whether `source` may reach `Web` on port 80, on port 9090, and on an unknown port.
fn decisions(table: &Intentions, source: &str, default: Action) -> [bool; 3] {
    let (source, service) = (name(source), name("Web"));
    let source = Source::from(&source);

    [80, 9090, 0].map(|port| {
        let target = Target { service: &service, port: NonZeroU16::new(port) };
        let matching = table.matching(&source, &service).map(|intention| &**intention);
        decide(matching, &source, target, None, DefaultPolicy::Intentions(default)).is_allowed
    })
}

#[test]
fn a_port_takes_precedence_and_an_unknown_port_needs_every_port() {
    let cases: [(&[&str], Action, [bool; 3]); 7] = [
        (&["api web:9090 allow"], Action::Deny, [false, true, false]),
        (&["api web:9090 deny"], Action::Allow, [true, false, false]),
        (&["api web allow", "* web:9090 deny"], Action::Deny, [true, false, false]),
        (&["api web deny", "* WEB:9090 allow"], Action::Allow, [false, true, false]),
        (&["api web allow", "* web:9090 deny", "api web:9090 allow"], Action::Deny, [true, true, true]),
        (&["api web allow", "other web:9090 deny"], Action::Deny, [true, true, true]),
        (&["api web allow", "api db:9090 deny"], Action::Deny, [true, true, true]),
    ];

    for (rows, default, expected) in cases {
        assert_eq!(decisions(&table(rows), "api", default), expected, "{rows:?}");
    }
}

#[test]
fn only_one_service_can_have_a_port_and_each_port_has_one_spelling() {
    let namespace = name("shop");
    for (text, parsed) in
        [("Web:9090", "shop/web:9090"), ("default/web:1", "web:1"), ("default/bank/db:65535", "bank/db:65535")]
    {
        assert_eq!(parse_destination_param(text, &namespace).unwrap().as_str(), parsed);
    }

    for text in ["web:", "web:0", "web:65536", "web:080", "web:+80", "web:http", "web:1:2", ":80", "*:80", "bank/*:80"]
    {
        assert!(parse_destination_param(text, &namespace).is_err(), "{text}");
    }
    assert!(parse_source_param("web:9090", &namespace).is_err());
}

#[test]
fn a_deleted_port_is_removed_from_the_ports_of_its_service() {
    let mut table = table(&["api web:9090 deny"]);
    let key = table.all().next().unwrap().key();
    assert_eq!(table.ports_of(&name("WEB")).count(), 1);

    table.delete(key);
    assert_eq!(table.ports_of(&name("web")).count(), 0);
}
