//! Tests of the decision, against a naive evaluator that sorts all rows.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::spiffe::Name;
use crate::{
    access::intention::{
        Party, Pattern,
        claims::{Claim, VerifiedClaims},
        permission::{ClaimTest, JwtProvider, JwtRequirement, Method},
    },
    id::Revision,
    time::Timestamp,
};

const ACL_DENIES: DefaultPolicy = DefaultPolicy::Acl(Action::Deny);
const ALL_ALLOWED: DefaultPolicy = DefaultPolicy::Intentions(Action::Allow);

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn row(destination: &str, source: &str, effect: Effect) -> Intention {
    Intention {
        destination: Party::parse("name", destination).unwrap(),
        source: Party::parse("name", source).unwrap(),
        effect,
        jwt: None,
        description: String::new(),
        meta: BTreeMap::new(),
        legacy_id: None,
        created_at: Timestamp::EPOCH,
        updated_at: Timestamp::EPOCH,
        created: Revision(0),
        modified: Revision(0),
    }
}

fn l4(destination: &str, source: &str, action: Action) -> Intention {
    row(destination, source, Effect::Action(action))
}

fn permission(action: Action, path: PathTest) -> Permission {
    Permission { action, path, headers: Vec::new(), methods: Vec::new(), jwt: None }
}

fn l7(permissions: Vec<Permission>) -> Intention {
    row("db", "web", Effect::Permissions(permissions))
}

fn prefix(action: Action, path: &str) -> Permission {
    permission(action, PathTest::Prefix(path.into()))
}

fn get(target: &str, headers: &[(&str, &str)]) -> Request {
    Request::new("GET", target, headers.iter().copied(), VerifiedClaims::new())
}

fn decide_web_to_db<'a>(rows: &'a [Intention], request: Option<&Request>, default: DefaultPolicy) -> Decision<'a> {
    decide(rows, &Source::from(&name("web")), &name("db"), request, default)
}

fn is_allowed(row: &Intention, request: &Request) -> bool {
    decide_web_to_db(std::slice::from_ref(row), Some(request), ACL_DENIES).is_allowed
}

#[test]
fn decision_reasons_match_consul() {
    let rows = [l4("*", "*", Action::Deny), l4("db", "web", Action::Allow), l4("db", "*", Action::Deny)];
    let decision = decide_web_to_db(&rows, None, ACL_DENIES);
    assert!(decision.is_allowed);
    assert_eq!(decision.reason(), "Matched L4 intention: default/web => default/db (Precedence: 9, Action: ALLOW)");

    let overridden: Vec<String> = decision.overridden.iter().map(|row| row.to_string()).collect();
    let expected = [
        "default/* => default/db (Precedence: 8, Action: DENY)",
        "default/* => default/* (Precedence: 5, Action: DENY)",
    ];
    assert_eq!(overridden, expected);

    let mut legacy = l7(vec![prefix(Action::Allow, "/"), prefix(Action::Deny, "/")]);
    legacy.legacy_id = Some(uuid::Uuid::from_u128(1));
    let rows = [legacy];
    let decision = decide_web_to_db(&rows, None, ALL_ALLOWED);
    assert!(!decision.is_allowed, "an L7 intention never allows a connection without a request");
    assert_eq!(
        decision.reason(),
        "Matched L7 intention: default/web => default/db \
         (ID: 00000000-0000-0000-0000-000000000001, Precedence: 9, Permissions: 2)"
    );
    assert!(decision.detail().contains("no HTTP request was supplied"));

    for (default, is_allowed, reason) in [
        (ACL_DENIES, false, "Default behavior configured by ACLs"),
        (DefaultPolicy::Acl(Action::Allow), true, "Default behavior configured by ACLs"),
        (ALL_ALLOWED, true, "Default intention policy"),
        (DefaultPolicy::Intentions(Action::Deny), false, "Default intention policy"),
    ] {
        let decision = decide_web_to_db(&[], None, default);
        assert_eq!((decision.is_allowed, decision.reason().as_str()), (is_allowed, reason));
    }
}

#[test]
fn first_matching_permission_decides_or_else_the_default() {
    let rows =
        [l7(vec![prefix(Action::Deny, "/v2/admin"), prefix(Action::Allow, "/v2"), prefix(Action::Deny, "/v2/x")])];
    let allows = |path: &str, default| decide_web_to_db(&rows, Some(&get(path, &[])), default).is_allowed;

    assert!(!allows("/v2/admin", ALL_ALLOWED));
    assert!(allows("/v2/x", ACL_DENIES), "permissions are evaluated in order, as in Consul");
    assert!(allows("/v3", ALL_ALLOWED) && !allows("/v3", ACL_DENIES));

    let request = get("/v3", &[]);
    let decision = decide_web_to_db(&rows, Some(&request), ACL_DENIES);
    assert_eq!(
        decision.detail(),
        "none of the intention's 3 L7 permissions matches the request: Default behavior configured by ACLs (deny)"
    );

    let request = get("/v2/x", &[]);
    assert_eq!(
        decide_web_to_db(&rows, Some(&request), ACL_DENIES).detail(),
        "L7 permission 2 of 3 is the first match: allow"
    );
}

/// CVE-2021-36213 (Consul): a single L7 deny permission was dropped, so denied traffic was allowed.
#[test]
fn cve_2021_36213_a_lone_deny_permission_allows_nothing_under_a_default_of_deny() {
    let rows = [l7(vec![prefix(Action::Deny, "/admin")])];
    for target in ["/admin", "/", "/x"] {
        assert!(!decide_web_to_db(&rows, Some(&get(target, &[])), ACL_DENIES).is_allowed, "{target}");
    }
    assert!(!decide_web_to_db(&rows, None, ALL_ALLOWED).is_allowed);
}

/// CVE-2024-10005 (Consul): an alternative spelling of a path bypassed the rule for that path.
#[test]
fn cve_2024_10005_every_spelling_of_a_denied_path_is_denied() {
    let rows = [l7(vec![prefix(Action::Deny, "/admin"), prefix(Action::Allow, "/")])];
    for target in [
        "/admin",
        "/admin?x",
        "//admin",
        "/./admin",
        "/%61dmin",
        "/x/../admin",
        "/x/%2e%2e/admin",
        "/x%2f..%2fadmin",
        "/x/..;/admin",
        "/x\\..\\admin",
        "/admin%00",
        "admin",
        "http://db/admin",
    ] {
        let request = get(target, &[]);
        let decision = decide_web_to_db(&rows, Some(&request), ALL_ALLOWED);
        assert!(!decision.is_allowed, "{target}: {}", decision.detail());
    }

    assert!(decide_web_to_db(&rows, Some(&get("/public/%61", &[])), ACL_DENIES).is_allowed);
}

fn allow_if_header(value: ValueTest, is_inverted: bool, ignores_case: bool) -> Intention {
    let headers = vec![HeaderTest { name: "X-Role".into(), value, is_inverted, ignores_case }];
    l7(vec![Permission { headers, ..permission(Action::Allow, PathTest::Any) }])
}

#[test]
fn header_tests_honor_match_kind_letter_case_and_inversion() {
    let role = |value: &str| get("/", &[("x-role", value)]);
    let text = |test: fn(String) -> ValueTest| allow_if_header(test("Admin".into()), false, false);
    let folded = |test: fn(String) -> ValueTest| allow_if_header(test("Admin".into()), false, true);

    for (row, matching, mismatching) in [
        (text(ValueTest::Exact), "Admin", "admin"),
        (folded(ValueTest::Exact), " aDMIN ", "admins"),
        (text(ValueTest::Prefix), "Admins", "admins"),
        (folded(ValueTest::Prefix), "admins", "an admin"),
        (text(ValueTest::Suffix), "an Admin", "an admin"),
        (folded(ValueTest::Suffix), "an admin", "admins"),
        (text(ValueTest::Contains), "an Admin too", "an admin too"),
        (folded(ValueTest::Contains), "AN ADMIN TOO", "a dmin"),
        (allow_if_header(ValueTest::Regex(Pattern::new("a|b")), false, false), "b", "ab"),
        (allow_if_header(ValueTest::Exact("Admin".into()), true, false), "user", "Admin"),
    ] {
        assert!(is_allowed(&row, &role(matching)), "{row:?}: {matching}");
        assert!(!is_allowed(&row, &role(mismatching)), "{row:?}: {mismatching}");
    }

    assert!(is_allowed(&allow_if_header(ValueTest::Present, true, false), &get("/", &[])));
    assert!(!is_allowed(&allow_if_header(ValueTest::Present, true, false), &role("")));
}

#[test]
fn a_script_name_header_cannot_move_a_request_to_a_denied_path() {
    let row =
        l7(vec![permission(Action::Deny, PathTest::Prefix("/admin".into())), permission(Action::Allow, PathTest::Any)]);
    let is_allowed = |path, headers: &[(&str, &str)]| {
        decide_web_to_db(std::slice::from_ref(&row), Some(&get(path, headers)), ACL_DENIES).is_allowed
    };

    for (path, prefix) in [("/app/admin", "/app"), ("/app/admin", "/app/"), ("/xadmin", "/x"), ("/%61pp/admin", "/app")]
    {
        assert!(is_allowed(path, &[]), "{path}");
        assert!(!is_allowed(path, &[("SCRIPT_NAME", prefix)]), "{path} below {prefix}");
    }
    assert!(!is_allowed("/app/admin", &[("SCRIPT_NAME", "/other"), ("script_name", "/app")]));
    assert!(is_allowed("/app/orders", &[("SCRIPT_NAME", "/app")]));
}

/// CVE-2024-10006 (Consul): an alternative spelling of a header bypassed the rule for that header.
#[test]
fn cve_2024_10006_repeated_header_cannot_bypass_a_deny() {
    let twice = get("/", &[("x-role", "user"), ("X-ROLE", "admin")]);
    let denied = |value: ValueTest| {
        let headers = vec![HeaderTest { name: "x-role".into(), value, is_inverted: false, ignores_case: false }];
        l7(vec![
            Permission { headers, ..permission(Action::Deny, PathTest::Any) },
            permission(Action::Allow, PathTest::Any),
        ])
    };
    let admin = || "admin".to_owned();

    for test in [
        ValueTest::Present,
        ValueTest::Exact(admin()),
        ValueTest::Prefix(admin()),
        ValueTest::Suffix(admin()),
        ValueTest::Contains(admin()),
        ValueTest::Regex(Pattern::new("adm.*")),
    ] {
        let row = denied(test);
        let decision = decide_web_to_db(std::slice::from_ref(&row), Some(&twice), ACL_DENIES);
        assert!(!decision.is_allowed, "{row:?}");
        let is_ambiguous = decision.detail().contains("a header that the permission checks appears more than once");
        assert!(is_ambiguous || decision.detail().contains("is the first match"), "{}", decision.detail());

        let once = get("/", &[("x-role", "admin")]);
        assert!(!is_allowed(&row, &once), "{row:?}");
        assert!(is_allowed(&row, &get("/", &[])), "{row:?}");
    }
}

/// Another version of carrack may have stored an expression that this version cannot compile.
#[test]
fn unsupported_regex_denies_regardless_of_the_action() {
    for action in [Action::Allow, Action::Deny] {
        let rows = [l7(vec![
            permission(action, PathTest::Regex(Pattern::new("("))),
            permission(Action::Allow, PathTest::Any),
        ])];
        let request = get("/", &[]);

        let decision = decide_web_to_db(&rows, Some(&request), ALL_ALLOWED);
        let detail = "L7 permission 1 of 2 cannot be evaluated for the request because this version of carrack does \
            not support the permission's regular expression `(`: denied";
        assert_eq!((decision.is_allowed, decision.detail().as_str()), (false, detail));
    }
}

/// CVE-2023-3518 (Consul): an intention's JWT requirement was not checked.
#[test]
fn jwt_must_have_the_required_claims_and_provider() {
    let path = vec!["realm".to_owned(), "roles".to_owned()];
    let provider = JwtProvider { name: "okta".into(), claims: vec![ClaimTest { path, value: "admin".into() }] };
    let jwt = Some(JwtRequirement { providers: vec![provider] });

    let request_with = |provider: &str, roles: Claim| {
        let realm = Claim::Object(BTreeMap::from([("roles".to_owned(), roles)]));
        let payload = Claim::Object(BTreeMap::from([("realm".to_owned(), realm)]));
        Request::new("GET", "/", [], VerifiedClaims::from([(provider.to_owned(), payload)]))
    };
    let text = |text: &str| Claim::Text(text.into());
    let rows = [
        Intention { jwt: jwt.clone(), ..l4("db", "web", Action::Allow) },
        Intention { jwt: jwt.clone(), ..l7(vec![permission(Action::Allow, PathTest::Any)]) },
        l7(vec![Permission { jwt, ..permission(Action::Allow, PathTest::Any) }]),
    ];

    for row in &rows {
        assert!(is_allowed(row, &request_with("okta", text("admin"))));
        assert!(is_allowed(row, &request_with("okta", Claim::List(vec![text("user"), text("admin")]))));
        assert!(!is_allowed(row, &request_with("okta", text("user"))));
        assert!(!is_allowed(row, &request_with("okta", Claim::Other)));
        assert!(!is_allowed(row, &request_with("evil", text("admin"))));
        assert!(!is_allowed(row, &get("/", &[])));
        assert!(!decide_web_to_db(std::slice::from_ref(row), None, ALL_ALLOWED).is_allowed, "a connection has no JWT");
    }

    let denied = Intention { jwt: rows[0].jwt.clone(), ..l4("db", "web", Action::Deny) };
    assert!(!is_allowed(&denied, &request_with("okta", text("admin"))), "a denial needs no JWT");
}

/// A simplified intention for the property test. Unlike stored rows, two of them may share source and destination.
#[derive(Clone, Debug)]
struct ModelRow {
    destination: &'static str,
    source: &'static str,
    effect: ModelEffect,
}

/// Each permission of `Requests` is `(is_allow, path_prefix, is_get_only)`.
#[derive(Clone, Debug)]
enum ModelEffect {
    Connections(bool),
    Requests(Vec<(bool, &'static str, bool)>),
}

const NAMES: [&str; 4] = ["*", "web", "db", "api"];
const PATHS: [&str; 4] = ["/", "/a", "/a/b", "/c"];

fn action(is_allow: bool) -> Action {
    if is_allow { Action::Allow } else { Action::Deny }
}

impl ModelRow {
    fn intention(&self) -> Intention {
        let effect = match &self.effect {
            ModelEffect::Connections(is_allow) => Effect::Action(action(*is_allow)),
            ModelEffect::Requests(permissions) => {
                let permissions = permissions.iter().map(|(is_allow, path, is_get)| Permission {
                    methods: if *is_get { vec![Method::Get] } else { Vec::new() },
                    ..prefix(action(*is_allow), path)
                });
                Effect::Permissions(permissions.collect())
            }
        };

        row(self.destination, self.source, effect)
    }

    /// Consul's formula: the destination sets the maximum, and a wildcard source subtracts one.
    fn precedence(&self) -> i32 {
        let maximum = if self.destination == "*" { 6 } else { 9 };
        if self.source == "*" { maximum - 1 } else { maximum }
    }

    fn applies_to(&self, source: &str, destination: &str) -> bool {
        [(self.source, source), (self.destination, destination)]
            .iter()
            .all(|(pattern, name)| *pattern == "*" || pattern == name)
    }

    fn allows(&self, request: Option<(&str, &str)>, default: bool) -> bool {
        match (&self.effect, request) {
            (ModelEffect::Connections(is_allow), _) => *is_allow,
            (ModelEffect::Requests(_), None) => false,
            (ModelEffect::Requests(permissions), Some((method, path))) => permissions
                .iter()
                .find(|(_, prefix, is_get_only)| path.starts_with(*prefix) && (!*is_get_only || method == "GET"))
                .map_or(default, |(is_allow, ..)| *is_allow),
        }
    }
}

/// Evaluates every applicable row, and returns the verdict with the highest precedence. Deny wins a tie.
fn naive(rows: &[ModelRow], between: (&str, &str), request: Option<(&str, &str)>, default: bool) -> bool {
    let applicable = rows.iter().filter(|row| row.applies_to(between.0, between.1));
    let mut verdicts: Vec<_> = applicable.map(|row| (-row.precedence(), row.allows(request, default))).collect();
    verdicts.sort_unstable();
    verdicts.first().map_or(default, |(_, is_allowed)| *is_allowed)
}

fn model_row() -> impl Strategy<Value = ModelRow> {
    let permission = (any::<bool>(), prop::sample::select(&PATHS[..]), any::<bool>());
    let effect = prop_oneof![
        any::<bool>().prop_map(ModelEffect::Connections),
        prop::collection::vec(permission, 1..4).prop_map(ModelEffect::Requests),
    ];
    let any_name = || prop::sample::select(&NAMES[..]);
    (any_name(), any_name(), effect).prop_map(|(destination, source, effect)| ModelRow { destination, source, effect })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    /// CVE-2021-36213, CVE-2023-3518: the decision matches the naive evaluator, in every order of the rows.
    #[test]
    fn decision_matches_a_naive_evaluator_in_any_row_order(
        (rows, shuffled) in prop::collection::vec(model_row(), 0..8)
            .prop_flat_map(|rows| (Just(rows.clone()), Just(rows).prop_shuffle())),
        between in (prop::sample::select(&NAMES[1..]), prop::sample::select(&NAMES[1..])),
        request in prop::option::of((prop::sample::select(vec!["GET", "PUT"]), prop::sample::select(&PATHS[..]))),
        default in any::<bool>(),
    ) {
        let intentions = |rows: &[ModelRow]| rows.iter().map(ModelRow::intention).collect::<Vec<_>>();
                let model = rows;
                let rows = intentions(&model);
                let shuffled = intentions(&shuffled);
        let http = request.map(|(method, path)| Request::new(method, path, [], VerifiedClaims::new()));
                let source = name(between.0);
                let destination = name(between.1);
        let source = Source::from(&source);
        let policy = DefaultPolicy::Intentions(action(default));

        let decision = decide(&rows, &source, &destination, http.as_ref(), policy);
        prop_assert_eq!(decision.is_allowed, naive(&model, between, request, default), "{:?}", decision);

        let shuffled_decision = decide(&shuffled, &source, &destination, http.as_ref(), policy);
        prop_assert_eq!(shuffled_decision.is_allowed, decision.is_allowed);
        prop_assert_eq!(shuffled_decision.intention().map(Intention::key), decision.intention().map(Intention::key));

        let applicable = model.iter().filter(|row| row.applies_to(between.0, between.1)).count();
        prop_assert_eq!(decision.overridden.len() + usize::from(decision.intention().is_some()), applicable);
        let highest_overridden = decision.overridden.iter().map(|row| row.precedence()).max().unwrap_or_default();
        prop_assert!(decision.intention().is_none_or(|row| row.precedence() >= highest_overridden));
    }
}

#[test]
fn path_is_allowed_only_if_every_interpretation_is_allowed() {
    let secret = permission(Action::Deny, PathTest::Exact("/secret".into()));
    let rows = [l7(vec![prefix(Action::Deny, "/admin"), secret, prefix(Action::Allow, "/")])];

    let bypasses =
        ["/;/admin/x", "/;x/admin", "/secret;x", "/secret%3Bx", "/secret;x/y", "/a/;x/../admin", "/admin//../x"];
    for path in bypasses {
        assert!(!is_allowed(&rows[0], &get(path, &[])), "{path}");
    }

    for path in ["/cart;jsessionid=1", "/cars;color=red/admin", "/public?a=1;/admin", "/Admin"] {
        assert!(is_allowed(&rows[0], &get(path, &[])), "{path}");
    }

    let detail = decide_web_to_db(&rows, Some(&get("/secret;x", &[])), ALL_ALLOWED).detail();
    assert!(detail.contains("`/secret`") && detail.contains("L7 permission 2 of 3"), "{detail}");
}

#[test]
fn a_rule_that_excludes_a_host_excludes_all_its_spellings() {
    let on_host = |action, host: &str, is_inverted| {
        let test =
            HeaderTest { name: "Host".into(), value: ValueTest::Exact(host.into()), is_inverted, ignores_case: false };
        Permission { headers: vec![test], ..permission(action, PathTest::Any) }
    };
    let denies = l7(vec![on_host(Action::Deny, "admin.internal", false), prefix(Action::Allow, "/")]);
    let allows_others = l7(vec![on_host(Action::Allow, "admin.internal", true)]);
    let allows = l7(vec![on_host(Action::Allow, "web:8443", false)]);

    for name in ["Host", ":authority"] {
        let is_allowed = |row, host| is_allowed(row, &get("/", &[(name, host)]));
        for row in [&denies, &allows_others] {
            for host in
                ["admin.internal", "ADMIN.Internal", "admin.internal:8443", "admin.internal.", "admin.internal.:1"]
            {
                assert!(!is_allowed(row, host), "{name}: {host}");
            }
            assert!(is_allowed(row, "web:8443"));
        }
        assert!(is_allowed(&allows, "web:8443") && !is_allowed(&allows, "web") && !is_allowed(&allows, "web:1"));
    }

    assert!(is_allowed(&denies, &get("/", &[("host", "web"), (":authority", "web")])));
    assert!(!is_allowed(&denies, &get("/", &[("host", "web"), (":authority", "admin.internal")])));
}
