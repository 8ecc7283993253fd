//! Tests of parsing Consul ACL policies in HCL and JSON.

use proptest::prelude::*;

use super::*;

fn read(source: &str) -> Vec<String> {
    let rules = parse_rules(source).unwrap_or_else(|error| panic!("{source}: {error}")).rules;
    rules.iter().map(|rule| format!("{:?} {:?} {}", rule.resource, rule.scope, rule.access)).collect()
}

fn parse_error(source: &str) -> String {
    parse_rules(source).unwrap_err().to_string()
}

#[test]
fn parses_every_consul_resource_type() {
    let source = r#"
        acl = "read"  keyring = "write"
        mesh = "deny"
        operator = "read"
        peering = "write"
        agent "a" { policy = "read" }           agent_prefix "" { policy = "write" }
        event "e" { policy = "read" }           event_prefix "" { policy = "deny" }
        identity "i" { policy = "write" intentions = "write" }
        identity_prefix "" { policy = "read" }
        key "k" { policy = "list" }             key_prefix "k/" { policy = "list" }
        node "n" { policy = "write" }           node_prefix "" { policy = "read" }
        query "q" { policy = "read" }           query_prefix "" { policy = "write" }
        service "s" { policy = "write", intentions = "write" }
        service_prefix "" { policy = "read" }
        session "x" { policy = "write" }        session_prefix "" { policy = "read" }
    "#;

    let rules = read(source);
    assert_eq!(rules.len(), 25);
    assert_eq!(rules[0], "Acl All read");
    assert!(rules.contains(&"Key Prefix(\"k/\") list".into()));
    assert!(rules.contains(&"Intention Exact(\"s\") write".into()));
    assert!(rules.contains(&"IdentityIntention Prefix(\"\") read".into()));
}

/// Consul decodes such a rule into a single field.
#[test]
fn last_rule_wins_for_a_resource_without_names() {
    for (source, access) in [("acl = \"write\"\nacl = \"read\"", "read"), ("acl = \"deny\" acl = \"write\"", "write")] {
        assert_eq!(read(source), [format!("Acl All {access}")], "{source}");
    }
    assert_eq!(read(r#"{"operator": "write", "operator": "deny"}"#), ["Operator All deny"]);
}

#[test]
fn intention_access_is_derived_from_service_access_unless_set() {
    let intentions = |policy: &str| read(&format!("service \"web\" {{ {policy} }}"))[0].clone();
    assert_eq!(intentions("policy = \"write\""), "Intention Exact(\"web\") read");
    assert_eq!(intentions("policy = \"read\""), "Intention Exact(\"web\") read");
    assert_eq!(intentions("policy = \"deny\""), "Intention Exact(\"web\") deny");
    assert_eq!(intentions("policy = \"read\" intentions = \"write\""), "Intention Exact(\"web\") write");
    assert_eq!(intentions("policy = \"write\" intentions = \"deny\""), "Intention Exact(\"web\") deny");
}

#[test]
fn json_policy_is_equivalent_to_hcl() {
    let hcl = read("acl = \"read\"\nservice \"web\" { policy = \"write\" }\nkey_prefix \"\" { policy = \"deny\" }");
    for json in [
        r#"{"acl": "read", "service": {"web": {"policy": "write"}}, "key_prefix": {"": {"policy": "deny"}}}"#,
        r#" {"acl": "read", "service": [{"web": {"policy": "write"}}], "key_prefix": {"": [{"policy": "deny"}]}}"#,
    ] {
        assert_eq!(read(json), hcl, "{json}");
    }

    assert!(read("").is_empty());
    assert!(read("{}").is_empty());
    assert!(read("# nothing yet\n").is_empty());
}

#[test]
fn the_order_and_repetition_of_rules_do_not_matter() {
    let web = "service \"web\" { policy = \"write\" }\n";
    let api = "service \"api\" { policy = \"read\" }\n";
    assert_eq!(read(&[web, api].concat()), read(&[api, web, api].concat()));
}

/// Consul 1.7.3 accepted each of these policies and applied the remaining rules.
#[test]
fn items_that_consul_ignores_are_reported_with_their_line() {
    let ignored = |source: &str| parse_rules(source).unwrap_or_else(|error| panic!("{source}: {error}")).ignored;
    assert!(
        ignored("\nsevice \"web\" { policy = \"deny\" }")[0]
            .starts_with("line 2: `sevice` has no effect: the known resource types are acl,")
    );
    assert_eq!(
        ignored("node \"n\" {\n policy = \"read\"\n intentions = \"read\" }"),
        ["line 3: `intentions` has no effect: a `node` block has no such setting"]
    );

    let sentinel = "key \"k\" { policy = \"write\" sentinel { code = <<EOF\nimport \"strings\"\nEOF\n enforcementlevel = \"soft\" } }";
    assert_eq!((read(sentinel).len(), ignored(sentinel).len()), (1, 1));
    assert!(ignored("partition \"x\" { service \"web\" { policy = \"write\" } }")[0].contains("one partition"));
    assert_eq!(read("foo = 5 acl = \"read\""), ["Acl All read"]);

    let commented =
        r#"{"//": "who may what", "acl": "read", "service": {"web": {"policy": "write", "//": "the shop"}}}"#;
    assert_eq!((read(commented).len(), ignored(commented).len()), (3, 0));

    let many = "x = 1\n".repeat(100);
    assert_eq!(ignored(&many).len(), IGNORED_MAX);
}

#[test]
fn namespace_blocks_are_parsed_in_hcl_and_json() {
    let hcl = read(
        "namespace \"Team-A\" { policy = \"write\" acl = \"read\" service \"web\" { policy = \"write\" } }\nacl = \"write\"",
    );
    assert_eq!(hcl.len(), 5, "{hcl:?}");

    for json in [
        r#"{"namespace": {"team-a": {"policy": "write", "acl": "read", "service": {"web": {"policy": "write"}}}}, "acl": "write"}"#,
        r#"{"namespace": [{"team-a": [{"policy": "write", "acl": "read", "service": [{"web": [{"policy": "write"}]}]}]}], "acl": "write"}"#,
    ] {
        assert_eq!(read(json), hcl, "{json}");
    }
}

/// The restrictions come from the Consul Enterprise documentation.
#[test]
fn namespace_rules_cannot_grant_operator_permissions_or_access_to_other_namespaces() {
    let refused = |source: &str| parse_rules(source).unwrap_err().to_string();
    for rule in [
        "operator = \"read\"",
        "keyring = \"read\"",
        "event_prefix \"\" { policy = \"read\" }",
        "query \"q\" { policy = \"read\" }",
    ] {
        assert!(refused(&format!("namespace \"x\" {{ {rule} }}")).contains("an operator permission"), "{rule}");
    }
    assert!(refused("namespace_prefix \"\" {\n node \"n\" { policy = \"write\" } }").starts_with("line 2: `node`"));
    assert!(refused("namespace \"x\" { namespace \"y\" { } }").contains("namespaces cannot be nested"));

    let team = Name::parse_namespace("team-a").unwrap();
    let namespaced = parse_namespaced_rules(&team, "service \"web\" { policy = \"write\" }").unwrap();
    assert_eq!(namespaced, parse_rules("namespace \"team-a\" { service \"web\" { policy = \"write\" } }").unwrap());
    assert!(parse_namespaced_rules(&team, "namespace \"team-b\" { acl = \"write\" }").is_err());
    assert!(parse_namespaced_rules(&team, "operator = \"write\"").is_err());
}

#[test]
fn settings_and_levels_are_case_insensitive_and_empty_levels_grant_nothing() {
    assert_eq!(read("ACL = \"Read\""), ["Acl All read"]);
    assert_eq!(read("Service \"web\" { Policy = \"Write\" }"), read("service \"web\" { policy = \"write\" }"));
    assert_eq!(read("acl = \"\"\noperator = \"read\""), ["Operator All read"]);
    assert_eq!(read("acl = \"write\"\nacl = \"\""), [""; 0]);
    assert_eq!(read("node \"n\" { policy = \"write\" policy = \"read\" }"), ["Node Exact(\"n\") read"]);
}

/// Consul refuses these too.
#[test]
fn invalid_access_level_is_rejected_with_its_line() {
    assert!(
        parse_error("\nservice \"web\" { policy = \"list\" }")
            .starts_with("line 2: `list` is not a valid access level")
    );
    assert!(parse_error("operator = \"list\"").contains("`list` is not a valid access level"));

    let missing_policy = "line 1: the `service` block has no `policy`, such as `policy = \"read\"`";
    assert_eq!(parse_error("service \"web\" { policy = \"\" }"), missing_policy);
    let misspelt = parse_error("service \"web\" { polciy = \"write\" }");
    assert_eq!(misspelt, format!("{missing_policy}; the block contains the unknown setting `polciy`"));

    assert!(parse_error("service \"web\" { policy = <<E\nwrite\nE\n}").contains("is not a valid access level"));
    assert!(parse_error("acl = read").starts_with("line 1: `acl` must be written with a single access level"));
}

#[test]
fn malformed_rules_are_rejected() {
    for bad in [
        "operator { policy = \"read\" }",
        "operator \"x\" { policy = \"read\" }",
        "operator = [\"read\"]",
        "service = \"read\"",
        "service { policy = \"read\" }",
        "service \"a\" \"b\" { policy = \"read\" }",
        "service \"a\" { }",
        "service \"a\" { intentions = \"read\" }",
        "service \"a\" { policy = [\"read\"] }",
        "service \"a\" { policy { } }",
        "service = [\"a\"]",
        "service \"a\" [ \"b\" ]",
    ] {
        assert!(parse_rules(bad).is_err(), "{bad}");
    }
}

#[test]
fn size_and_number_of_rules_are_bounded() {
    let bytes = RULES_BYTES_MAX + 1;
    assert_eq!(parse_rules(&" ".repeat(bytes)), Err(RulesError::TooLarge { bytes }));

    let nodes =
        |count: usize| (0..count).map(|n| format!("node \"{n}\" {{ policy = \"read\" }}\n")).collect::<String>();
    assert_eq!(parse_rules(&nodes(RULES_MAX)).map(|parsed| parsed.rules.len()), Ok(RULES_MAX));
    assert_eq!(parse_rules(&nodes(RULES_MAX + 1)), Err(RulesError::TooMany));
}

proptest! {
    #[test]
    fn parser_never_panics(words in prop::collection::vec(
        prop::sample::select(vec!["service", "\"web\"", "{", "}", "[", "]", "=", ":", ",", "policy", "\"write\"", "acl", "\n", "#"]), 0..20)) {
        let _ = parse_rules(&words.join(" "));
    }
}

#[test]
fn rule_for_a_name_with_white_space_is_rejected() {
    assert_eq!(
        parse_error("service_prefix \"\" { policy = \"write\" }\nservice \"db \" { policy = \"deny\" }"),
        "line 2: the `service` rule for `db ` can never match, because names cannot contain white space"
    );
    assert!(parse_error("node \"a b\" { policy = \"read\" }").contains("white space"));
    assert!(parse_rules("key \"a b\" { policy = \"read\" }").is_ok(), "keys may contain white space");
}
