//! The decision against a naive evaluator, in every order of rules; and Consul's service and node identities.

use proptest::prelude::*;

use super::*;
use crate::acl::rules::parse_rules;

fn policy(source: &str) -> Arc<[Rule]> {
    parse_rules(source).unwrap().rules.into()
}

fn with_rules(source: &str) -> Authorizer {
    Authorizer::new([policy(source)], [], [])
}

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn home() -> Name {
    Name::default_namespace()
}

fn party(text: &str) -> Party {
    Party::parse("party", text).unwrap()
}

#[test]
fn nothing_is_allowed_without_a_rule_and_everything_to_management() {
    let questions: [fn(&Authorizer) -> bool; 14] = [
        |it| it.service_read(&name("web")),
        |it| it.service_write(&name("web")),
        |it| it.intention_read(&party("web")),
        |it| it.intention_write(&party("*")),
        |it| it.node_read(&name("n")),
        |it| it.node_write(&name("n")),
        |it| it.agent_read(&name("n")),
        |it| it.allows_in_default_namespace(Resource::Agent, "n", Access::Write),
        |it| it.acl_read(&home()),
        |it| it.acl_write(&home()),
        |it| it.operator_read(),
        |it| it.operator_write(),
        |it| it.allows_in_default_namespace(Resource::Mesh, "", Access::Read),
        |it| it.allows_in_default_namespace(Resource::Mesh, "", Access::Write),
    ];
    for (number, question) in questions.iter().enumerate() {
        assert!(!question(&Authorizer::default()), "{number}");
        assert!(!question(&with_rules("")), "{number}");
        assert!(question(&Authorizer::management()), "{number}");
    }
}

#[test]
fn the_exact_name_beats_every_prefix_and_the_longest_prefix_the_others() {
    let it = with_rules(
        r#"
        service_prefix "" { policy = "deny" }
        service_prefix "web" { policy = "write" }
        service_prefix "web-" { policy = "read" }
        service "web-admin" { policy = "write" }
        service "web" { policy = "deny" }
        "#,
    );
    let may_write = |text: &str| it.service_write(&name(text));
    assert!(may_write("web1") && may_write("web-admin"));
    assert!(!may_write("web") && !may_write("web-x") && !may_write("api") && !may_write("web-admin2"));
    assert!(it.service_read(&name("web-x")) && !it.service_read(&name("web")));
}

#[test]
fn between_policies_deny_beats_write_and_write_beats_read() {
    let level = |levels: &[&str]| {
        let policies = levels.iter().map(|level| policy(&format!("node \"n\" {{ policy = \"{level}\" }}")));
        let it = Authorizer::new(policies, [], []);
        (it.node_read(&name("n")), it.node_write(&name("n")))
    };
    assert_eq!(level(&["read", "write"]), (true, true));
    assert_eq!(level(&["write", "deny"]), (false, false));
    assert_eq!(level(&["deny", "read", "write"]), (false, false));
    assert_eq!(level(&["read", "read"]), (true, false));
}

#[test]
fn a_service_identity_is_itself_and_its_sidecar_and_sees_services_and_nodes() {
    let it = Authorizer::new([], [name("web")], []);
    assert!(it.service_write(&name("web")) && it.service_write(&name("web-sidecar-proxy")));
    assert!(
        !it.service_write(&name("web2"))
            && !it.service_write(&name("we"))
            && !it.service_write(&name("api-sidecar-proxy"))
    );
    assert!(it.service_read(&name("api")) && it.node_read(&name("n")) && it.intention_read(&party("api")));
    assert!(
        !it.node_write(&name("n"))
            && !it.intention_write(&party("web"))
            && !it.acl_read(&home())
            && !it.operator_read()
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
            let decided = |it: &Authorizer| it.decide(resource, DEFAULT_NAMESPACE, name);
            assert_eq!(decided(&it), decided(&written_out), "{resource:?} {name}");
        }
    }
}

#[test]
fn a_policy_that_denies_a_service_beats_the_identity_that_is_it() {
    let it = Authorizer::new([policy("service \"web\" { policy = \"deny\" }")], [name("web")], []);
    assert!(!it.service_write(&name("web")) && !it.service_read(&name("web")));
    assert!(it.service_write(&name("web-sidecar-proxy")));
}

/// Consul's: `global-management` is a policy among others, whose rules are for all names.
#[test]
fn a_deny_of_another_policy_counts_against_global_management() {
    let with = |rules: &str| with_rules(rules).with_management();
    let it = with("service \"db\" { policy = \"deny\" }");
    assert!(
        it.service_write(&name("web"))
            && it.acl_write(&home())
            && it.allows_in_default_namespace(Resource::Mesh, "", Access::Write)
            && it.node_write(&name("n"))
    );
    assert!(!it.service_read(&name("db")) && !it.intention_write(&party("db")) && !it.intention_write(&party("*")));
    assert!(!with("operator = \"deny\"").operator_read() && with("operator = \"read\"").operator_write());
    assert!(with("service_prefix \"\" { policy = \"read\" }").service_write(&name("web")), "write beats read");
    assert!(
        !with("service_prefix \"d\" { policy = \"read\" }").service_write(&name("db")),
        "the longer prefix decides"
    );
}

#[test]
fn a_node_identity_is_its_node_and_sees_services() {
    let it = Authorizer::new([], [], [name("n")]);
    assert!(it.node_write(&name("n")) && it.service_read(&name("web")));
    assert!(!it.node_read(&name("m")) && !it.service_write(&name("n")));
}

#[test]
fn intentions_of_every_service_need_a_rule_for_all_that_none_takes_back() {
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
fn rules_about_intentions_hold_in_any_letter_case_and_a_deny_in_any_spelling_wins() {
    let all = r#"service_prefix "" { policy = "write" intentions = "write" }"#;
    let writes = |it: &Authorizer, text: &str| it.intention_write(&party(text));
    let it = with_rules(&format!("{all} service \"customs\" {{ policy = \"deny\" }}"));
    for spelling in ["customs", "CUSTOMS", "Customs", "default/cUSTOMs"] {
        assert!(!writes(&it, spelling) && !it.intention_read(&party(spelling)), "{spelling}");
    }
    assert!(writes(&it, "customs2") && writes(&it, "custom"));
    // Services that differ in letter case are two.
    assert!(it.service_write(&name("CUSTOMS")) && !it.service_write(&name("customs")));
    let of = |access: &str, scope: &str, name: &str| {
        format!("{scope} \"{name}\" {{ policy = \"read\" intentions = \"{access}\" }}\n")
    };
    for (scope, asked) in [("service", "pay"), ("service_prefix", "payroll")] {
        for (one, other) in [("pay", "PAY"), ("PAY", "pay"), ("Pay", "pAY")] {
            let both = with_rules(&(of("write", scope, one) + &of("deny", scope, other)));
            assert!(!writes(&both, asked), "{scope} {one} {other}");
        }
        assert!(writes(&with_rules(&of("write", scope, "PAY")), asked), "{scope}");
    }
    let longer = with_rules(&(of("deny", "service_prefix", "PAY") + &of("write", "service_prefix", "pay-")));
    assert!(writes(&longer, "Pay-Out") && !writes(&longer, "Pay"));
    let web = Authorizer::new([], [name("web")], []);
    assert_eq!(web.decide(Resource::Intention, DEFAULT_NAMESPACE, "WEB-Sidecar-Proxy"), Some(Access::Read));
}

#[test]
fn the_mesh_follows_the_rule_for_operators_unless_it_has_its_own() {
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
fn listing_keys_is_more_than_reading_and_less_than_writing() {
    let it = with_rules("key_prefix \"a\" { policy = \"list\" }\nkey_prefix \"b\" { policy = \"read\" }");
    let allows = |key: &str, wanted| it.allows_in_default_namespace(Resource::Key, key, wanted);
    assert!(allows("a", Access::Read) && allows("a", Access::List) && !allows("a", Access::Write));
    assert!(allows("b", Access::Read) && !allows("b", Access::List));
    assert!(!allows("c", Access::Deny), "deny is nothing that can be wanted");
}

fn of_team(text: &str) -> Name {
    Name::parse_service("name", text).unwrap()
}

#[test]
fn a_rule_holds_in_its_namespace_and_what_names_none_in_default() {
    let it = with_rules(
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
    let writes = |text: &str| it.service_write(&of_team(text));
    assert!(writes("web") && writes("team-a/web") && !writes("team-b/web") && !writes("team-a/api"));
    assert!(it.service_read(&of_team("team-a/api")), "the rule for this namespace alone comes before that for many");
    assert!(!it.service_read(&of_team("team-b/api")) && !it.service_read(&of_team("api")));
    assert!(it.intention_write(&party("team-a/web")) && !it.intention_write(&party("web")));
    assert!(!it.intention_write(&party("team-a/*")) && it.intention_read(&party("team-a/*")));
    let namespace = |text: &str| Name::parse_namespace(text).unwrap();
    assert!(it.acl_write(&namespace("team-a")) && !it.acl_read(&namespace("team-b")) && !it.acl_read(&home()));
    assert!(it.namespace_read(&namespace("team-a")) && !it.namespace_write(&namespace("team-a")));
}

#[test]
fn a_wildcard_needs_the_right_to_all_that_it_stands_for() {
    let of_a = "namespace \"team-a\" { service_prefix \"\" { policy = \"write\" intentions = \"write\" } }";
    let writes = |it: &Authorizer, text: &str| it.intention_write(&party(text));
    let it = with_rules(of_a);
    assert!(writes(&it, "team-a/*") && !writes(&it, "*") && !writes(&it, "team-b/*") && !writes(&it, "*/*"));
    let all = "namespace_prefix \"\" { service_prefix \"\" { policy = \"write\" intentions = \"write\" } }";
    let it = with_rules(all);
    assert!(writes(&it, "*/*") && writes(&it, "*") && writes(&it, "team-a/*"));
    let it = with_rules(&format!("{all}\nnamespace \"team-b\" {{ service \"db\" {{ policy = \"deny\" }} }}"));
    assert!(writes(&it, "team-a/*") && !writes(&it, "team-b/*") && !writes(&it, "*/*"));
    let it = with_rules(&format!("{of_a}\nnamespace_prefix \"team\" {{ service \"db\" {{ policy = \"deny\" }} }}"));
    assert!(writes(&it, "team-a/*") && writes(&it, "team-a/db"), "the rules of the namespace alone come first");
    let management = with_rules("service_prefix \"\" { policy = \"read\" }").with_management();
    assert!(writes(&management, "*/*") && writes(&management, "*") && writes(&management, "team-a/*"));
    let denied = with_rules("namespace \"team-a\" { service_prefix \"\" { policy = \"deny\" } }").with_management();
    assert!(!writes(&denied, "*/*") && writes(&denied, "*") && !writes(&denied, "team-a/*"));
}

#[test]
fn what_a_namespace_gives_counts_where_a_token_has_no_rule_of_its_own() {
    let own = with_rules("namespace \"team-a\" { service \"web\" { policy = \"read\" } }");
    let all = with_rules("namespace \"team-a\" { service_prefix \"\" { policy = \"write\" intentions = \"write\" } }");
    let it = own.with_defaults(all.clone());
    assert!(it.service_write(&of_team("team-a/api")) && !it.service_write(&of_team("team-a/web")));
    assert!(!it.intention_write(&party("team-a/*")), "one of its services has another rule");
    assert!(Authorizer::default().with_defaults(all).intention_write(&party("team-a/*")));
}

#[test]
fn a_service_identity_is_itself_in_its_own_namespace() {
    let it = Authorizer::new([], [of_team("team-a/web")], []);
    assert!(it.service_write(&of_team("team-a/web")) && it.service_write(&of_team("team-a/web-sidecar-proxy")));
    assert!(it.service_read(&of_team("team-a/api")) && it.node_read(&name("n")));
    for other in ["web", "team-b/web", "team-a/api"] {
        assert!(!it.service_write(&of_team(other)), "{other}");
    }
    assert!(!it.service_read(&of_team("team-b/web")) && !it.service_read(&name("web")));
}

/// Consul's decision, written down without regard to cost: merge, then look for the exact name, then for each shorter
/// prefix.
fn naive(rules: &[Rule], resource: Resource, name: &str) -> Option<Access> {
    let at = |scope: &Scope| {
        let levels: Vec<Access> = rules
            .iter()
            .filter(|rule| rule.resource == resource && rule.scope == *scope)
            .map(|rule| rule.access)
            .collect();
        [Access::Deny, Access::Write, Access::List, Access::Read].into_iter().find(|level| levels.contains(level))
    };
    let prefixes = (0..=name.len()).rev().map(|length| Scope::Prefix(name[..length].to_owned()));
    std::iter::once(Scope::Exact(name.to_owned())).chain(prefixes).find_map(|scope| at(&scope))
}

fn permutations(rules: &[Rule]) -> Vec<Vec<Rule>> {
    if rules.len() < 2 {
        return vec![rules.to_vec()];
    }
    let each = (0..rules.len()).flat_map(|first| {
        let rest = [&rules[..first], &rules[first + 1..]].concat();
        permutations(&rest).into_iter().map(move |rest| [&[rules[first].clone()][..], &rest].concat())
    });
    each.collect()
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
    fn no_order_of_rules_and_policies_changes_the_decision(
        rules in prop::collection::vec(rule(), 0..5), name in "[ab]{0,4}", cut in 0..5_usize,
    ) {
        let expected = naive(&rules, Resource::Service, &name);
        for order in permutations(&rules) {
            let (first, second) = order.split_at(cut.min(order.len()));
            let it = Authorizer::new([first.into(), second.into()], [], []);
            prop_assert_eq!(it.decide(Resource::Service, DEFAULT_NAMESPACE, &name), expected);
            prop_assert_eq!(it.allows_in_default_namespace(Resource::Service, &name, Access::Write), expected == Some(Access::Write));
            prop_assert_eq!(it.allows_in_default_namespace(Resource::Service, &name, Access::Read), expected.is_some_and(|access| access != Access::Deny));
        }
    }

    #[test]
    fn no_spelling_of_a_destination_changes_what_may_be_done_with_its_intentions(
        rules in prop::collection::vec((any::<bool>(), "[abAB]{0,3}", any::<bool>()), 0..6), name in "[abAB]{1,4}",
    ) {
        let rule = |small: bool| {
            let rules = rules.iter().map(|(is_exact, text, is_denied)| {
                let text = if small { text.to_ascii_lowercase() } else { text.clone() };
                let scope = if *is_exact { Scope::Exact(text) } else { Scope::Prefix(text) };
                let access = if *is_denied { Access::Deny } else { Access::Write };
                Rule { resource: Resource::Intention, scope, access }
            });
            Authorizer::new([rules.collect::<Vec<_>>().into()], [], [])
        };
        let decided = |it: &Authorizer, name: &str| it.decide(Resource::Intention, DEFAULT_NAMESPACE, name);
        prop_assert_eq!(decided(&rule(false), &name), decided(&rule(true), &name.to_ascii_lowercase()));
    }

    #[test]
    fn a_deny_never_adds_a_right(rules in prop::collection::vec(rule(), 0..8), denied in rule(), name in "[ab]{0,4}") {
        let before = Authorizer::new([rules.clone().into()], [], []);
        let denied = Rule { access: Access::Deny, ..denied };
        let after = Authorizer::new([rules.into(), [denied].into()], [], []);
        prop_assert!(before.allows_in_default_namespace(Resource::Service, &name, Access::Write) || !after.allows_in_default_namespace(Resource::Service, &name, Access::Write));
        prop_assert!(before.allows_in_default_namespace(Resource::Service, &name, Access::Read) || !after.allows_in_default_namespace(Resource::Service, &name, Access::Read));
    }

    #[test]
    fn what_is_allowed_on_all_names_is_allowed_on_each(rules in prop::collection::vec(rule(), 0..6), name in "[ab]{0,4}") {
        let it = Authorizer::new([rules.into()], [], []);
        prop_assert!(!it.allows_all(Resource::Service, NamespaceScope::Single(DEFAULT_NAMESPACE), Access::Write) || it.allows_in_default_namespace(Resource::Service, &name, Access::Write));
        prop_assert!(!it.allows_in_default_namespace(Resource::Service, &name, Access::Write) || it.allows_any(Resource::Service, NamespaceScope::Single(DEFAULT_NAMESPACE), Access::Write));
    }
}
