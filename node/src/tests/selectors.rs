//! Selectors and `?filter=`: escapes, selectors that an older release stored, and the order of authorization and
//! compilation.

use carrack_authority::{
    Command, Entry, Proposal, State,
    access::login::{AuthMethod, BindKind, BindingRule, NamespaceRule},
    cluster::member::Member,
    command::Bootstrap,
    id::{FeatureLevel, Revision},
    spiffe::Name,
};
use carrack_integrations::auth::selector_cache::SelectorCache;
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

fn stored_rule(id: u128, selector: &str) -> Box<BindingRule> {
    Box::new(BindingRule {
        id: Uuid::from_u128(id),
        description: String::new(),
        method: Name::parse("auth method", "unix").unwrap(),
        selector: selector.into(),
        kind: BindKind::Service,
        name: "api".into(),
        created: Revision(0),
        modified: Revision(0),
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stored_selector_in_the_old_syntax_is_still_evaluated() {
    let datacenter = Datacenter::begin().await;
    // The first rule also creates the auth method.
    put_as_operator(&datacenter, "/v1/acl/binding-rule", rule("unix.user == nobody")).await;
    let rule = stored_rule(1, r#"unix.user == != "a\.b""#);
    store(&datacenter, Command::PutBindingRule { expected: Revision(0), rule }).await;

    assert_eq!(trial(&datacenter, "unix", "a.b").await[0]["Gives"], Value::Null);
    assert_eq!(trial(&datacenter, "unix", "c").await[0]["Gives"], "the service api");
}

/// Returns the commands that bootstrap a copy of the datacenter at `level`, with its auth method.
fn commands_for_copy(state: &State, level: FeatureLevel) -> [Command; 2] {
    let cluster = state.cluster().identity().unwrap();
    let bootstrap = Bootstrap {
        cluster: cluster.id,
        datacenter: cluster.datacenter.clone(),
        trust_domain: cluster.trust_domain.clone(),
        feature_level: level,
        recovery: None,
        member: Member::clone(state.cluster().members().next().unwrap()),
        server_root: state.roots().server().active().unwrap().material.clone(),
        config: state.roots().ca_config().config,
    };
    let method = Box::new(AuthMethod::clone(state.access().logins().methods().next().unwrap()));

    [Command::Bootstrap(Box::new(bootstrap)), Command::PutAuthMethod { expected: Revision(0), method }]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_selector_that_was_stored_before_escapes_is_reported_until_it_is_rewritten() {
    let datacenter = Datacenter::begin().await;
    put_as_operator(&datacenter, "/v1/acl/binding-rule", rule("")).await;
    let context = datacenter.server.context();

    let apply = |state: &mut State, command| {
        let entry =
            Entry { stamp: context.now(), proposals: vec![Proposal { proposer: context.identity.node, command }] };
        state.apply(state.index() + 1, &entry).outcomes.remove(0).into_result().unwrap();
    };
    let put_rule = |state: &mut State, id, selector| {
        let rule = stored_rule(id, selector);
        let expected = state.access().logins().rule(&rule.id).map(|former| former.modified).unwrap_or_default();
        apply(state, Command::PutBindingRule { expected, rule });
    };

    let without_escapes = FeatureLevel(2);
    let mut state = State::default();
    for command in commands_for_copy(&context.replica.state().state, without_escapes) {
        apply(&mut state, command);
    }
    put_rule(&mut state, 1, r#"unix.user matches "^pr-\d+$""#);
    put_rule(&mut state, 2, r#"unix.user == != "a\.b""#);

    apply(&mut state, Command::RaiseFeatureLevel { expected: without_escapes, level: FeatureLevel::OLDEST });
    put_rule(&mut state, 3, r#"unix.user matches "^new-\d+$""#);

    let reported = SelectorCache::default().problems(&state);
    let changed = format!("{} {CHANGED}", Uuid::from_u128(1));
    assert!(matches!(&reported[..], [only] if only.contains(&changed)), "{reported:?}");

    put_rule(&mut state, 1, r"unix.user matches `^pr-\d+$`");
    assert_eq!(SelectorCache::default().problems(&state), Vec::<String>::new());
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
