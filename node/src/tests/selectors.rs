//! Selectors and `?filter=`: escapes, selectors that an older release stored, and the order of authorization and
//! compilation.

use carrack_authority::{
    Command,
    access::login::{AuthMethod, BindKind, BindingRule, NamespaceRule},
    id::{FeatureLevel, Revision},
    spiffe::Name,
};
use serde_json::{Value, json};
use tokio::time::{Duration, Instant};
use uuid::Uuid;

use super::{datacenter::Datacenter, namespaces::put_as_operator};

const CHANGED: &str = "has a selector whose meaning changed";

/// Writes to the log directly, as a release with other validation would.
async fn store(datacenter: &Datacenter, command: Command) {
    let deadline = Instant::now() + Duration::from_secs(60);
    let proposed = datacenter.server.context().replica.propose(command, deadline).await;
    proposed.unwrap().outcome.into_result().unwrap();
}

fn rule(selector: &str) -> Value {
    json!({ "AuthMethod": "unix", "BindType": "service", "BindName": "web", "Selector": selector })
}

/// The result of `binding-rule test` for a program of this user.
async fn trial(datacenter: &Datacenter, method: &str, user: &str) -> Value {
    let body = json!({ "AuthMethod": method, "Attributes": { "unix.user": user } });
    datacenter.ask("POST", "/v1/carrack/acl/binding-test").managed().json(&body).ok().await["Rules"].clone()
}

async fn problems(datacenter: &Datacenter) -> String {
    datacenter.get("/v1/carrack/status").managed().ok().await["Problems"].to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_selector_keeps_the_backslashes_of_a_pattern_and_must_be_well_formed() {
    let datacenter = Datacenter::begin().await;
    put_as_operator(&datacenter, "/v1/acl/binding-rule", rule(r#"unix.user not matches "^pr-\d+$""#)).await;

    assert_eq!(trial(&datacenter, "unix", "pr-12").await[0]["Gives"], Value::Null);
    assert_eq!(trial(&datacenter, "unix", "pr-d").await[0]["Gives"], "the service web");
    assert!(
        !problems(&datacenter).await.contains(CHANGED),
        "a selector written at the current feature level must not be reported"
    );

    for malformed in ["unix.user == != a", r#"unix.user == "a\.b""#, "a in unix"] {
        datacenter.put("/v1/acl/binding-rule").managed().json(&rule(malformed)).expect(400).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_the_stored_selectors_whose_meaning_changed_until_they_are_rewritten() {
    let datacenter = Datacenter::begin_at(FeatureLevel(2)).await;
    let changed = put_as_operator(&datacenter, "/v1/acl/binding-rule", rule(r#"unix.user matches "^pr-\d+$""#)).await;
    let id = changed["ID"].as_str().unwrap();

    let unchanged = BindingRule {
        id: Uuid::from_u128(1),
        description: String::new(),
        method: Name::parse("auth method", "unix").unwrap(),
        selector: r#"unix.user == != "a\.b""#.into(),
        kind: BindKind::Service,
        name: "api".into(),
        created: Revision(0),
        modified: Revision(0),
    };
    store(&datacenter, Command::PutBindingRule { expected: Revision(0), rule: Box::new(unchanged) }).await;

    assert_eq!(trial(&datacenter, "unix", "a.b").await[0]["Gives"], Value::Null);
    assert_eq!(trial(&datacenter, "unix", "c").await[0]["Gives"], "the service api");

    let is_reported_alone = async |datacenter: &Datacenter| {
        let problems = problems(datacenter).await;
        problems.matches(CHANGED).count() == 1 && problems.contains(&format!("{id} {CHANGED}"))
    };
    assert!(is_reported_alone(&datacenter).await);

    let datacenter = datacenter.upgrade().await;
    put_as_operator(&datacenter, "/v1/acl/binding-rule", rule(r#"unix.user matches "^new-\d+$""#)).await;
    assert!(is_reported_alone(&datacenter).await);

    put_as_operator(&datacenter, &format!("/v1/acl/binding-rule/{id}"), rule(r"unix.user matches `^pr-\d+$`")).await;
    assert!(!problems(&datacenter).await.contains(CHANGED));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_rule_that_cannot_be_evaluated_refuses_the_login() {
    let datacenter = Datacenter::begin().await;
    put_as_operator(&datacenter, "/v1/acl/binding-rule", rule("")).await;

    let applied = datacenter.server.context().replica.state();
    let stored = applied.state.access().logins().methods().next().unwrap();
    let namespace_rules = vec![NamespaceRule { selector: "unix.user ==".into(), namespace: "team-a".into() }];
    let method = Box::new(AuthMethod { namespace_rules, ..AuthMethod::clone(stored) });
    store(&datacenter, Command::PutAuthMethod { expected: stored.modified, method }).await;

    let rules = trial(&datacenter, "unix", "web").await;
    assert_eq!((rules.as_array().map(Vec::len), &rules[0]["Gives"]), (Some(1), &Value::Null));
    assert!(rules[0]["WhyNot"].as_str().unwrap().contains("namespace rule 1"), "{rules}");
    assert!(problems(&datacenter).await.contains("namespace rule 1 of the auth method `unix` has an invalid selector"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_is_not_parsed_before_the_caller_is_authorized() {
    let datacenter = Datacenter::begin().await;
    let (weak, _) = datacenter.service_token("web").await;
    let path = "/v1/acl/policies?filter=ID+matches+%60(%60";

    datacenter.get(path).expect(403).await;
    datacenter.get(path).token(&weak).expect(403).await;
    assert!(datacenter.get(path).managed().expect(400).await.text.contains("not a valid regular expression"));

    let public = datacenter.get("/v1/status/leader?filter=ID+matches+%60(%60").expect(400).await.text;
    assert!(public.contains("does not support filtering"), "{public}");
}
