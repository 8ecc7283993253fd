//! Tests of ACL resolution: rule precedence, service and node identities, and a comparison with a naive evaluator.

use proptest::prelude::*;

use super::*;
use crate::access::acl::rules::parse_rules;

fn policy(source: &str) -> Arc<[Rule]> {
    parse_rules(source).unwrap().rules.into()
}

fn with_rules(source: &str) -> Authorizer {
    Authorizer::new([policy(source)], [], [])
}

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn default_namespace() -> Name {
    Name::default_namespace()
}

fn party(text: &str) -> Party {
    Party::parse("party", text).unwrap()
}

#[test]
fn default_authorizer_denies_everything_and_management_allows_everything() {
    let checks: [fn(&Authorizer) -> bool; 14] = [
        |authz| authz.service_read(&name("web")),
        |authz| authz.service_write(&name("web")),
        |authz| authz.intention_read(&party("web")),
        |authz| authz.intention_write(&party("*")),
        |authz| authz.node_read(&name("n")),
        |authz| authz.node_write(&name("n")),
        |authz| authz.agent_read(&name("n")),
        |authz| authz.allows_in_default_namespace(Resource::Agent, "n", Access::Write),
        |authz| authz.acl_read(&default_namespace()),
        |authz| authz.acl_write(&default_namespace()),
        |authz| authz.operator_read(),
        |authz| authz.operator_write(),
        |authz| authz.allows_in_default_namespace(Resource::Mesh, "", Access::Read),
        |authz| authz.allows_in_default_namespace(Resource::Mesh, "", Access::Write),
    ];

    for (number, check) in checks.iter().enumerate() {
        assert!(!check(&Authorizer::default()), "{number}");
        assert!(!check(&with_rules("")), "{number}");
        assert!(check(&Authorizer::management()), "{number}");
    }
}

#[test]
fn exact_rule_beats_prefixes_and_longest_prefix_wins() {
    let authz = with_rules(
        r#"
        service_prefix "" { policy = "deny" }
        service_prefix "web" { policy = "write" }
        service_prefix "web-" { policy = "read" }
        service "web-admin" { policy = "write" }
        service "web" { policy = "deny" }
        "#,
    );
    let may_write = |text: &str| authz.service_write(&name(text));

    assert!(may_write("web1") && may_write("web-admin"));
    assert!(!may_write("web") && !may_write("web-x") && !may_write("api") && !may_write("web-admin2"));
    assert!(authz.service_read(&name("web-x")) && !authz.service_read(&name("web")));
}

#[test]
fn between_policies_deny_beats_write_and_write_beats_read() {
    let level = |levels: &[&str]| {
        let policies = levels.iter().map(|level| policy(&format!("node \"n\" {{ policy = \"{level}\" }}")));
        let authz = Authorizer::new(policies, [], []);
        (authz.node_read(&name("n")), authz.node_write(&name("n")))
    };

    assert_eq!(level(&["read", "write"]), (true, true));
    assert_eq!(level(&["write", "deny"]), (false, false));
    assert_eq!(level(&["deny", "read", "write"]), (false, false));
    assert_eq!(level(&["read", "read"]), (true, false));
}

#[test]
fn service_identity_writes_its_service_and_sidecar_and_reads_services_and_nodes() {
    let authz = Authorizer::new([], [name("web")], []);

    assert!(authz.service_write(&name("web")) && authz.service_write(&name("web-sidecar-proxy")));
    assert!(
        !authz.service_write(&name("web2"))
            && !authz.service_write(&name("we"))
            && !authz.service_write(&name("api-sidecar-proxy"))
    );
    assert!(authz.service_read(&name("api")) && authz.node_read(&name("n")) && authz.intention_read(&party("api")));
    assert!(
        !authz.node_write(&name("n"))
            && !authz.intention_write(&party("web"))
            && !authz.acl_read(&default_namespace())
            && !authz.operator_read()
    );

    let written_out = with_rules(
        r#"
        service "web" { policy = "write" }
        service "web-sidecar-proxy" { policy = "write" }
        service_prefix "" { policy = "read" }
        node_prefix "" { policy = "read" }
        "#,
    );

    for resource in [Resource::Service, Resource::Intention, Resource::Node] {
        for name in ["web", "web-sidecar-proxy", "web2", "api", ""] {
            let decided = |authz: &Authorizer| authz.decide(resource, DEFAULT_NAMESPACE, name);
            assert_eq!(decided(&authz), decided(&written_out), "{resource:?} {name}");
        }
    }
}

#[test]
fn deny_policy_overrides_service_identity() {
    let authz = Authorizer::new([policy("service \"web\" { policy = \"deny\" }")], [name("web")], []);
    assert!(!authz.service_write(&name("web")) && !authz.service_read(&name("web")));
    assert!(authz.service_write(&name("web-sidecar-proxy")));
}

/// As in Consul, `global-management` is an ordinary policy whose rules match all names.
#[test]
fn deny_in_another_policy_overrides_global_management() {
    let with = |rules: &str| with_rules(rules).with_management();
    let authz = with("service \"db\" { policy = \"deny\" }");

    assert!(
        authz.service_write(&name("web"))
            && authz.acl_write(&default_namespace())
            && authz.allows_in_default_namespace(Resource::Mesh, "", Access::Write)
            && authz.node_write(&name("n"))
    );
    assert!(
        !authz.service_read(&name("db")) && !authz.intention_write(&party("db")) && !authz.intention_write(&party("*"))
    );

    assert!(!with("operator = \"deny\"").operator_read() && with("operator = \"read\"").operator_write());
    assert!(with("service_prefix \"\" { policy = \"read\" }").service_write(&name("web")), "write beats read");
    assert!(
        !with("service_prefix \"d\" { policy = \"read\" }").service_write(&name("db")),
        "the longer prefix decides"
    );
}

#[test]
fn node_identity_writes_its_node_and_reads_services() {
    let authz = Authorizer::new([], [], [name("n")]);
    assert!(authz.node_write(&name("n")) && authz.service_read(&name("web")));
    assert!(!authz.node_read(&name("m")) && !authz.service_write(&name("n")));
}

#[test]
fn writing_wildcard_intentions_requires_write_access_for_every_service() {
    let all = "service_prefix \"\" { policy = \"read\" intentions = \"write\" }";
    let one = "service \"web\" { policy = \"read\" intentions = \"write\" }";
    let except = "service \"db\" { policy = \"read\" }";

    assert!(with_rules(all).intention_write(&party("*")));
    assert!(!with_rules(one).intention_write(&party("*")));
    assert!(!with_rules(&format!("{all}\n{except}")).intention_write(&party("*")));
    assert!(with_rules(one).intention_read(&party("*")));
    assert!(!with_rules("service \"web\" { policy = \"deny\" }").intention_read(&party("*")));
}

#[test]
fn intention_rules_are_case_insensitive_and_deny_wins() {
    let all = r#"service_prefix "" { policy = "write" intentions = "write" }"#;
    let writes = |authz: &Authorizer, text: &str| authz.intention_write(&party(text));
    let authz = with_rules(&format!("{all} service \"customs\" {{ policy = \"deny\" }}"));

    for spelling in ["customs", "CUSTOMS", "Customs", "default/cUSTOMs"] {
        assert!(!writes(&authz, spelling) && !authz.intention_read(&party(spelling)), "{spelling}");
    }
    assert!(writes(&authz, "customs2") && writes(&authz, "custom"));

    // Service rules are case-sensitive.
    assert!(authz.service_write(&name("CUSTOMS")) && !authz.service_write(&name("customs")));

    let rule = |access: &str, scope: &str, name: &str| {
        format!("{scope} \"{name}\" {{ policy = \"read\" intentions = \"{access}\" }}\n")
    };
    for (scope, destination) in [("service", "pay"), ("service_prefix", "payroll")] {
        for (one, other) in [("pay", "PAY"), ("PAY", "pay"), ("Pay", "pAY")] {
            let both = with_rules(&(rule("write", scope, one) + &rule("deny", scope, other)));
            assert!(!writes(&both, destination), "{scope} {one} {other}");
        }
        assert!(writes(&with_rules(&rule("write", scope, "PAY")), destination), "{scope}");
    }

    let longer = with_rules(&(rule("deny", "service_prefix", "PAY") + &rule("write", "service_prefix", "pay-")));
    assert!(writes(&longer, "Pay-Out") && !writes(&longer, "Pay"));

    let web = Authorizer::new([], [name("web")], []);
    assert_eq!(web.decide(Resource::Intention, DEFAULT_NAMESPACE, "WEB-Sidecar-Proxy"), Some(Access::Read));
}

#[test]
fn mesh_access_defaults_to_the_operator_rule() {
    assert!(with_rules("operator = \"write\"").allows_in_default_namespace(Resource::Mesh, "", Access::Write));
    assert!(!with_rules("operator = \"write\"\nmesh = \"read\"").allows_in_default_namespace(
        Resource::Mesh,
        "",
        Access::Write
    ));
    assert!(with_rules("mesh = \"write\"").allows_in_default_namespace(Resource::Mesh, "", Access::Write));
    assert!(!with_rules("acl = \"write\"").allows_in_default_namespace(Resource::Mesh, "", Access::Read));
}

#[test]
fn key_list_access_ranks_between_read_and_write() {
    let authz = with_rules("key_prefix \"a\" { policy = \"list\" }\nkey_prefix \"b\" { policy = \"read\" }");
    let allows = |key: &str, access| authz.allows_in_default_namespace(Resource::Key, key, access);

    assert!(allows("a", Access::Read) && allows("a", Access::List) && !allows("a", Access::Write));
    assert!(allows("b", Access::Read) && !allows("b", Access::List));
    assert!(!allows("c", Access::Deny), "deny is not an access level that can be requested");
}

fn namespaced(text: &str) -> Name {
    Name::parse_service("name", text).unwrap()
}

#[test]
fn rule_applies_to_its_namespace_or_to_default_if_it_has_none() {
    let authz = with_rules(
        r#"
        service "web" { policy = "write" }
        namespace "team-a" {
            service "web" { policy = "write" intentions = "write" }
            service_prefix "" { policy = "read" }
            acl = "write"
        }
        namespace_prefix "team-" { service_prefix "" { policy = "deny" } }
        "#,
    );
    let writes = |text: &str| authz.service_write(&namespaced(text));

    assert!(writes("web") && writes("team-a/web") && !writes("team-b/web") && !writes("team-a/api"));
    assert!(authz.service_read(&namespaced("team-a/api")), "an exact namespace rule beats a namespace prefix");
    assert!(!authz.service_read(&namespaced("team-b/api")) && !authz.service_read(&namespaced("api")));
    assert!(authz.intention_write(&party("team-a/web")) && !authz.intention_write(&party("web")));
    assert!(!authz.intention_write(&party("team-a/*")) && authz.intention_read(&party("team-a/*")));

    let namespace = |text: &str| Name::parse_namespace(text).unwrap();
    assert!(
        authz.acl_write(&namespace("team-a"))
            && !authz.acl_read(&namespace("team-b"))
            && !authz.acl_read(&default_namespace())
    );
    assert!(authz.namespace_read(&namespace("team-a")) && !authz.namespace_write(&namespace("team-a")));
}

#[test]
fn wildcard_intention_requires_access_to_every_service_it_matches() {
    let team_a_rules = "namespace \"team-a\" { service_prefix \"\" { policy = \"write\" intentions = \"write\" } }";
    let writes = |authz: &Authorizer, text: &str| authz.intention_write(&party(text));

    let authz = with_rules(team_a_rules);
    assert!(
        writes(&authz, "team-a/*") && !writes(&authz, "*") && !writes(&authz, "team-b/*") && !writes(&authz, "*/*")
    );

    let all = "namespace_prefix \"\" { service_prefix \"\" { policy = \"write\" intentions = \"write\" } }";
    let authz = with_rules(all);
    assert!(writes(&authz, "*/*") && writes(&authz, "*") && writes(&authz, "team-a/*"));

    let authz = with_rules(&format!("{all}\nnamespace \"team-b\" {{ service \"db\" {{ policy = \"deny\" }} }}"));
    assert!(writes(&authz, "team-a/*") && !writes(&authz, "team-b/*") && !writes(&authz, "*/*"));

    let authz =
        with_rules(&format!("{team_a_rules}\nnamespace_prefix \"team\" {{ service \"db\" {{ policy = \"deny\" }} }}"));
    assert!(writes(&authz, "team-a/*") && writes(&authz, "team-a/db"), "an exact namespace rule beats a prefix");

    let management = with_rules("service_prefix \"\" { policy = \"read\" }").with_management();
    assert!(writes(&management, "*/*") && writes(&management, "*") && writes(&management, "team-a/*"));

    let denied = with_rules("namespace \"team-a\" { service_prefix \"\" { policy = \"deny\" } }").with_management();
    assert!(!writes(&denied, "*/*") && writes(&denied, "*") && !writes(&denied, "team-a/*"));
}

#[test]
fn namespace_defaults_apply_only_where_the_token_has_no_rule() {
    let own = with_rules("namespace \"team-a\" { service \"web\" { policy = \"read\" } }");
    let all = with_rules("namespace \"team-a\" { service_prefix \"\" { policy = \"write\" intentions = \"write\" } }");
    let authz = own.with_defaults(all.clone());

    assert!(authz.service_write(&namespaced("team-a/api")) && !authz.service_write(&namespaced("team-a/web")));
    assert!(!authz.intention_write(&party("team-a/*")), "the token has a read-only rule for team-a/web");
    assert!(Authorizer::default().with_defaults(all).intention_write(&party("team-a/*")));
}

#[test]
fn service_identity_is_scoped_to_its_namespace() {
    let authz = Authorizer::new([], [namespaced("team-a/web")], []);

    assert!(
        authz.service_write(&namespaced("team-a/web")) && authz.service_write(&namespaced("team-a/web-sidecar-proxy"))
    );
    assert!(authz.service_read(&namespaced("team-a/api")) && authz.node_read(&name("n")));
    for other in ["web", "team-b/web", "team-a/api"] {
        assert!(!authz.service_write(&namespaced(other)), "{other}");
    }
    assert!(!authz.service_read(&namespaced("team-b/web")) && !authz.service_read(&name("web")));
}

/// A naive version of Consul's algorithm: merge the rules, then try the exact name, then each prefix from the longest.
fn naive(rules: &[Rule], resource: Resource, name: &str) -> Option<Access> {
    let access_in = |scope: &Scope| {
        let levels: Vec<Access> = rules
            .iter()
            .filter(|rule| rule.resource == resource && rule.scope == *scope)
            .map(|rule| rule.access)
            .collect();
        [Access::Deny, Access::Write, Access::List, Access::Read].into_iter().find(|level| levels.contains(level))
    };

    let prefixes = (0..=name.len()).rev().map(|length| Scope::Prefix(name[..length].to_owned()));
    std::iter::once(Scope::Exact(name.to_owned())).chain(prefixes).find_map(|scope| access_in(&scope))
}

fn permutations(rules: &[Rule]) -> Vec<Vec<Rule>> {
    if rules.len() < 2 {
        return vec![rules.to_vec()];
    }

    let orders = (0..rules.len()).flat_map(|first| {
        let rest = [&rules[..first], &rules[first + 1..]].concat();
        permutations(&rest).into_iter().map(move |rest| [&[rules[first].clone()][..], &rest].concat())
    });
    orders.collect()
}

fn rule() -> impl Strategy<Value = Rule> {
    let resource = prop::sample::select(vec![Resource::Service, Resource::Node]);
    let access = prop::sample::select(vec![Access::Deny, Access::Read, Access::List, Access::Write]);
    (resource, "[ab]{0,3}", any::<bool>(), access).prop_map(|(resource, text, is_exact, access)| {
        let scope = if is_exact { Scope::Exact(text) } else { Scope::Prefix(text) };
        Rule { resource, scope, access }
    })
}

proptest! {
    #[test]
    fn decision_is_independent_of_rule_and_policy_order(
        rules in prop::collection::vec(rule(), 0..5), name in "[ab]{0,4}", cut in 0..5_usize,
    ) {
        let expected = naive(&rules, Resource::Service, &name);

        for order in permutations(&rules) {
            let (first, second) = order.split_at(cut.min(order.len()));
            let authz = Authorizer::new([first.into(), second.into()], [], []);
            prop_assert_eq!(authz.decide(Resource::Service, DEFAULT_NAMESPACE, &name), expected);
            prop_assert_eq!(authz.allows_in_default_namespace(Resource::Service, &name, Access::Write), expected == Some(Access::Write));
            prop_assert_eq!(authz.allows_in_default_namespace(Resource::Service, &name, Access::Read), expected.is_some_and(|access| access != Access::Deny));
        }
    }

    #[test]
    fn intention_access_is_independent_of_letter_case(
        rules in prop::collection::vec((any::<bool>(), "[abAB]{0,3}", any::<bool>()), 0..6), name in "[abAB]{1,4}",
    ) {
        let authorizer = |is_lowercase: bool| {
            let rules = rules.iter().map(|(is_exact, text, is_denied)| {
                let text = if is_lowercase { text.to_ascii_lowercase() } else { text.clone() };
                let scope = if *is_exact { Scope::Exact(text) } else { Scope::Prefix(text) };
                let access = if *is_denied { Access::Deny } else { Access::Write };
                Rule { resource: Resource::Intention, scope, access }
            });
            Authorizer::new([rules.collect::<Vec<_>>().into()], [], [])
        };

        let decided = |authz: &Authorizer, name: &str| authz.decide(Resource::Intention, DEFAULT_NAMESPACE, name);
        prop_assert_eq!(decided(&authorizer(false), &name), decided(&authorizer(true), &name.to_ascii_lowercase()));
    }

    #[test]
    fn adding_a_deny_rule_never_grants_access(
        rules in prop::collection::vec(rule(), 0..8), denied in rule(), name in "[ab]{0,4}",
    ) {
        let before = Authorizer::new([rules.clone().into()], [], []);
        let denied = Rule { access: Access::Deny, ..denied };
        let after = Authorizer::new([rules.into(), [denied].into()], [], []);

        prop_assert!(before.allows_in_default_namespace(Resource::Service, &name, Access::Write) || !after.allows_in_default_namespace(Resource::Service, &name, Access::Write));
        prop_assert!(before.allows_in_default_namespace(Resource::Service, &name, Access::Read) || !after.allows_in_default_namespace(Resource::Service, &name, Access::Read));
    }

    #[test]
    fn allows_all_and_allows_any_agree_with_single_name_checks(
        rules in prop::collection::vec(rule(), 0..6), name in "[ab]{0,4}",
    ) {
        let authz = Authorizer::new([rules.into()], [], []);
        prop_assert!(!authz.allows_all(Resource::Service, NamespaceScope::Single(DEFAULT_NAMESPACE), Access::Write) || authz.allows_in_default_namespace(Resource::Service, &name, Access::Write));
        prop_assert!(!authz.allows_in_default_namespace(Resource::Service, &name, Access::Write) || authz.allows_any(Resource::Service, NamespaceScope::Single(DEFAULT_NAMESPACE), Access::Write));
    }
}
