//! Every route either honors the request's namespace or refuses it, and a deleted namespace disappears from all of
//! them.

use carrack_api::http::routes::{NamespaceUse, ROUTES};
use carrack_authority::{Command, access::traffic::TrafficObservation, spiffe::Name};
use serde_json::{Value, json};
use tokio::time::{Duration, Instant};

use super::{
    datacenter::Datacenter,
    namespaces::{put_as_operator, team},
    security::{concrete, method},
};

const REFUSAL: &str = "cannot apply to the namespace `team-a`";

#[tokio::test(flavor = "multi_thread")]
async fn every_route_handles_namespaces_as_the_route_table_declares() {
    let datacenter = Datacenter::begin().await;
    team(&datacenter, "team-a").await;

    for route in ROUTES.iter() {
        let path = concrete(route);
        // Not JSON, so an accepted request changes nothing.
        let request = |query: &str| datacenter.ask(method(route), &format!("{path}{query}")).managed().body("[");
        for named in [request("?ns=team-a"), request("").header("x-consul-namespace", "team-a")] {
            let response = named.send().await;
            let is_refused = response.status == 400 && response.text.contains(REFUSAL);
            assert_eq!(is_refused, route.namespace_use == NamespaceUse::Refused, "{path}: {}", response.text);
        }

        if route.namespace_use == NamespaceUse::Refused {
            assert!(!request("?ns=default").send().await.text.contains("cannot apply"), "{path}");
        }
    }

    let independent = ROUTES.iter().filter(|route| route.namespace_use == NamespaceUse::Independent);
    let writes: Vec<&str> = independent.filter(|route| route.method != "GET").map(|route| route.path).collect();
    let expected = [
        "/v1/namespace",
        "/v1/namespace/{name}",
        "/v1/namespace/{name}",
        "/v1/acl/logout",
        // The state of a sign-in contains its namespace.
        "/v1/acl/oidc/callback",
        "/v1/carrack/oidc/device/token",
        "/v1/query/{id}",
        // A dry run, which changes nothing.
        "/v1/carrack/snapshot/plan",
        "/v1/carrack/ui/link",
        "/v1/carrack/ui/sign-in",
        "/v1/carrack/agent-login",
        "/v1/carrack/pod-agent-login",
        "/v1/carrack/sign",
        "/v1/carrack/dns-delegation/{name}",
        "/v1/auth/token/revoke-self",
        "/v1/auth/token/revoke-self",
    ];
    assert_eq!(writes, expected, "a write may ignore the namespace only if the request identifies its object in full");
}

/// Creates a token, policy, role, intention, leaf, DNS name and observed connection, all marked with `of-NAMESPACE`.
async fn populate(datacenter: &Datacenter, namespace: &str) -> Vec<String> {
    let name = format!("of-{namespace}");
    let at = |path: &str| format!("/v1/{path}?ns={namespace}");

    let token = put_as_operator(datacenter, &at("acl/token"), json!({ "Description": name })).await;
    let policy = put_as_operator(datacenter, &at("acl/policy"), json!({ "Name": name })).await;
    let role = put_as_operator(datacenter, &at("acl/role"), json!({ "Name": name })).await;
    let intention = json!({ "SourceName": format!("{namespace}/api"), "DestinationName": name, "Action": "allow" });
    let intention = datacenter.ask("POST", &at("connect/intentions")).managed().json(&intention).ok().await;
    let names = json!({ "Service": name, "Add": [format!("{name}.example")] });
    put_as_operator(datacenter, &at("carrack/service-names"), names).await;
    datacenter.get(&at(&format!("agent/connect/ca/leaf/{name}"))).managed().ok().await;

    let observation = TrafficObservation {
        source: format!("spiffe://test.carrack/ns/{namespace}/dc/dc1/svc/api").parse().unwrap(),
        destination: Name::parse_service("service", &format!("{namespace}/{name}")).unwrap(),
        allowed: 1,
        denied: 0,
        is_allowed: true,
        decider: String::new(),
    };
    let replica = &datacenter.server.context().replica;
    let deadline = Instant::now() + Duration::from_secs(60);
    replica.propose(Command::NoteFlows(vec![observation]), deadline).await.unwrap().outcome.into_result().unwrap();

    let path = |kind: &str, id: &Value| format!("/v1/{kind}/{}", id.as_str().unwrap());
    vec![
        path("acl/token", &token["AccessorID"]),
        path("acl/policy", &policy["ID"]),
        path("acl/role", &role["ID"]),
        path("connect/intentions", &intention["ID"]),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn scoped_routes_show_and_change_only_the_named_namespace() {
    let datacenter = Datacenter::begin().await;
    team(&datacenter, "team-a").await;
    populate(&datacenter, "team-a").await;
    let objects_of_default = populate(&datacenter, "default").await;

    let mut lists = Vec::new();
    for route in ROUTES.iter().filter(|route| route.method == "GET" && !route.path.contains('{')) {
        let response = datacenter.get(&format!("{}?ns=team-a", route.path)).managed().send().await;
        // Metrics describe the process, and label some series by service.
        if !route.path.ends_with("/metrics") {
            assert!(!response.text.contains("of-default"), "{} ignores the namespace", route.path);
        }
        if route.namespace_use == NamespaceUse::Scoped && response.text.contains("of-team-a") {
            lists.push(route.path);
        }
    }
    assert_eq!(lists.len(), 9, "{lists:?}");

    for path in objects_of_default {
        let elsewhere = format!("{path}?ns=team-a");
        datacenter.get(&elsewhere).managed().expect(404).await;
        datacenter.delete(&elsewhere).managed().expect(404).await;
        datacenter.get(&path).managed().ok().await;
    }

    for (service, count) in [("of-team-a", 1), ("of-default", 0), ("default/of-default", 1)] {
        let found = datacenter.get(&format!("/v1/carrack/leaves?ns=team-a&service={service}")).managed().ok().await;
        assert_eq!(found["Leaves"].as_array().map(Vec::len), Some(count), "{service}");
    }

    let search = "/v1/carrack/leaves?service=team-a/of-team-a";
    let sequence = datacenter.get(search).managed().ok().await["Leaves"][0]["Sequence"].as_u64().unwrap();
    for (before, count) in [(sequence, 0), (sequence + 1, 1)] {
        let page = datacenter.get(&format!("{search}&before={before}")).managed().ok().await;
        assert_eq!(page["Leaves"].as_array().map(Vec::len), Some(count), "before {before}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn permission_error_qualifies_a_service_in_the_default_namespace() {
    let datacenter = Datacenter::begin().await;
    let administrator = team(&datacenter, "team-a").await;
    let svid = json!({ "Service": "default/web", "Audience": ["x"] });
    let leaf = datacenter.get("/v1/agent/connect/ca/leaf/web?ns=default");

    for request in [leaf, datacenter.put("/v1/carrack/jwt-svid").json(&svid)] {
        let refusal = request.token(&administrator).expect(403).await.text;
        assert!(refusal.ends_with("on \"default/web\""), "{refusal}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_namespace_leaves_no_cached_leaf_traffic_or_binding_rule() {
    let datacenter = Datacenter::begin().await;
    let mapping = json!([{ "BindNamespace": "team-a" }]);
    put_as_operator(
        &datacenter,
        "/v1/acl/auth-method",
        json!({ "Name": "hosts", "Type": "unix", "NamespaceRules": mapping }),
    )
    .await;
    let rule = |name: &str| json!({ "AuthMethod": "hosts", "BindType": "service", "BindName": name });
    let named = put_as_operator(&datacenter, "/v1/acl/binding-rule", rule("team-a/web")).await;
    let unrelated_rule = put_as_operator(&datacenter, "/v1/acl/binding-rule", rule("team-ab/web")).await;

    let created = put_as_operator(&datacenter, "/v1/namespace", json!({ "Name": "team-a" })).await;
    let warning = created["Warning"].as_str().unwrap();
    assert!(warning.contains(named["ID"].as_str().unwrap()) && warning.contains("`hosts`"), "{warning}");

    populate(&datacenter, "team-a").await;
    let content = datacenter.get("/v1/carrack/namespace/team-a").managed().ok().await;
    assert_eq!(content["LoginReferences"].as_array().map(Vec::len), Some(2), "{content}");

    datacenter.delete("/v1/namespace/team-a").managed().ok().await;
    // The management token outlives the namespace, and its leaf was cached.
    datacenter.get("/v1/agent/connect/ca/leaf/of-team-a?ns=team-a").managed().expect(403).await;
    assert_eq!(datacenter.get("/v1/carrack/edges").managed().ok().await, json!([]));
    let rules = datacenter.get("/v1/acl/binding-rules").managed().ok().await;
    assert_eq!((rules.as_array().map(Vec::len), &rules[0]["ID"]), (Some(1), &unrelated_rule["ID"]));

    put_as_operator(&datacenter, "/v1/acl/role", json!({ "Name": "hosts" })).await;
    let role = json!({ "AuthMethod": "hosts", "BindType": "role", "BindName": "default/hosts" });
    for body in [role, rule("default/web")] {
        put_as_operator(&datacenter, "/v1/acl/binding-rule", body).await;
    }
    let trial = datacenter.ask("POST", "/v1/carrack/acl/binding-test").managed();
    let trial = trial.json(&json!({ "AuthMethod": "hosts", "Attributes": {} })).expect(200).await.text;
    assert!(trial.contains("the role hosts") && trial.contains("the service default/web"), "{trial}");

    let problems = async || datacenter.get("/v1/carrack/status").managed().ok().await["Problems"].to_string();
    assert!(problems().await.contains("auth method `hosts` (NamespaceRules)"));
    put_as_operator(&datacenter, "/v1/acl/auth-method", json!({ "Name": "hosts", "Type": "unix" })).await;
    assert!(!problems().await.contains("team-a"));

    let late = put_as_operator(&datacenter, "/v1/acl/binding-rule", rule("team-a/api")).await;
    assert!(late["Warning"].as_str().unwrap().contains("`team-a` is deleted"), "{late}");
}
