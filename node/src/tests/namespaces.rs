//! Two teams that both have a `web`, each with an administrator of its own: what each can do, and what it cannot.

use serde_json::{Value, json};

use super::datacenter::Datacenter;

pub(super) async fn made(datacenter: &Datacenter, path: &str, body: Value) -> Value {
    datacenter.put(path).managed().json(&body).ok().await
}

pub(super) fn secret(token: &Value) -> String {
    token["SecretID"].as_str().expect("it was made").to_owned()
}

/// A namespace, and the secret of its administrator: he has all of it, and nothing else.
pub(super) async fn team(datacenter: &Datacenter, name: &str) -> String {
    made(datacenter, "/v1/namespace", json!({ "Name": name, "Description": "a team" })).await;
    let rules = "acl = \"write\" service_prefix \"\" { policy = \"write\" intentions = \"write\" }";
    let policy = json!({ "Name": "administrators", "Namespace": name, "Rules": rules });
    made(datacenter, "/v1/acl/policy", policy).await;
    let token = json!({ "Namespace": name, "Policies": [{ "Name": "administrators" }] });
    secret(&made(datacenter, "/v1/acl/token", token).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn two_teams_have_a_web_each_and_neither_gets_the_others() {
    let datacenter = Datacenter::begin().await;
    let (a, b) = (team(&datacenter, "team-a").await, team(&datacenter, "team-b").await);
    // Each administrator makes tokens in his own namespace, without naming it.
    let web = json!({ "ServiceIdentities": [{ "ServiceName": "web" }] });
    let of_a = datacenter.put("/v1/acl/token").token(&a).json(&web).ok().await;
    assert_eq!((&of_a["Namespace"], &of_a["ServiceIdentities"][0]["ServiceName"]), (&json!("team-a"), &json!("web")));
    let leaf = datacenter.get("/v1/agent/connect/ca/leaf/web").token(&secret(&of_a)).ok().await;
    let uri = leaf["ServiceURI"].as_str().unwrap();
    assert!(uri.ends_with("/ns/team-a/dc/dc1/svc/web"), "{uri}");
    assert_eq!((&leaf["Service"], &leaf["Namespace"]), (&json!("web"), &json!("team-a")));
    for other in ["web?ns=default", "web?ns=team-b", "api"] {
        let path = format!("/v1/agent/connect/ca/leaf/{other}");
        datacenter.get(&path).token(&secret(&of_a)).expect(403).await;
    }
    // What he cannot give away: his rights end with his namespace.
    for (body, status) in [
        (json!({ "Namespace": "default", "ServiceIdentities": [{ "ServiceName": "web" }] }), 403),
        (json!({ "Namespace": "team-b", "ServiceIdentities": [{ "ServiceName": "web" }] }), 403),
        (json!({ "ServiceIdentities": [{ "ServiceName": "team-b/web" }] }), 400),
        (json!({ "Policies": [{ "Name": "global-management" }] }), 400),
        (json!({ "Policies": [{ "ID": "00000000-0000-0000-0000-000000000001" }] }), 400),
    ] {
        datacenter.put("/v1/acl/token").token(&a).json(&body).expect(status).await;
    }
    let beyond = json!({ "Name": "beyond", "Rules": "namespace \"team-b\" { acl = \"write\" }" });
    datacenter.put("/v1/acl/policy").token(&a).json(&beyond).expect(400).await;
    let operator = json!({ "Name": "beyond", "Rules": "operator = \"write\"" });
    datacenter.put("/v1/acl/policy").token(&a).json(&operator).expect(400).await;
    datacenter.put("/v1/acl/auth-method").token(&a).json(&json!({ "Name": "m" })).expect(403).await;
    datacenter.get("/v1/carrack/status").token(&a).expect(403).await;
    // What he does not see.
    let path = format!("/v1/acl/token/{}", of_a["AccessorID"].as_str().unwrap());
    datacenter.get(&path).token(&a).ok().await;
    datacenter.get(&path).token(&b).expect(404).await;
    datacenter.delete(&path).token(&b).expect(404).await;
    datacenter.get("/v1/acl/policy/name/administrators?ns=team-b").token(&a).expect(403).await;
    datacenter.get("/v1/acl/policy/name/team-b%2Fadministrators").token(&a).expect(404).await;
    let seen = datacenter.get("/v1/acl/tokens").token(&a).ok().await;
    assert_eq!(seen.as_array().map(Vec::len), Some(2));
    let names = |list: Value| list.as_array().unwrap().iter().map(|it| it["Name"].clone()).collect::<Vec<_>>();
    assert_eq!(names(datacenter.get("/v1/namespaces").token(&a).ok().await), ["team-a"]);
    assert_eq!(names(datacenter.get("/v1/namespaces").managed().ok().await), ["default", "team-a", "team-b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_of_all_namespaces_has_what_the_token_may_see_and_nothing_else_is_of_all() {
    let datacenter = Datacenter::begin().await;
    let a = team(&datacenter, "team-a").await;
    team(&datacenter, "team-b").await;
    let rules = r#"namespace "team-a" { policy = "write" acl = "write" }"#;
    let of_default = datacenter.token_with_rules("dock", rules).await;
    let none = datacenter.token_with_rules("web", r#"service "web" { policy = "write" }"#).await;
    for (list, count) in [("tokens", 1), ("policies", 1), ("roles", 0)] {
        let path = format!("/v1/acl/{list}?ns=*");
        for secret in [&of_default, &a] {
            let listed = datacenter.get(&path).token(secret).ok().await;
            assert_eq!(listed.as_array().map(Vec::len), Some(count), "{list}: {listed}");
        }
        let refused = datacenter.get(&path).token(&none).expect(403).await;
        assert!(refused.text.ends_with("lacks permission 'acl:read'"), "{}", refused.text);
    }
    let listed = datacenter.get("/v1/acl/policies?ns=*").token(&a).expect(200).await;
    assert_eq!(listed.header("x-consul-results-filtered-by-acls"), "true");
    // Elsewhere it would mean the namespace of the token.
    let intention = "/v1/connect/intentions/exact?source=web&destination=db&ns=*";
    for (method, path, body) in [
        ("PUT", "/v1/acl/policy?ns=*", json!({ "Name": "x" })),
        ("PUT", "/v1/acl/role?ns=*", json!({ "Name": "x" })),
        ("PUT", "/v1/acl/token?ns=*", json!({})),
        ("PUT", intention, json!({ "Action": "allow" })),
        ("GET", "/v1/acl/policy/name/administrators?ns=*", json!({})),
        ("GET", "/v1/agent/connect/ca/leaf/web?ns=*", json!({})),
        ("GET", "/v1/config/service-intentions/web?ns=*", json!({})),
    ] {
        let refused = datacenter.ask(method, path).managed().json(&body).expect(400).await.text;
        assert!(refused.contains("`*` stands for all namespaces"), "{path}: {refused}");
    }
    datacenter.get("/v1/carrack/status?ns=*").managed().ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expanded_token_has_what_its_namespace_gives_to_all() {
    let datacenter = Datacenter::begin().await;
    for name in ["readers", "of-role"] {
        let rules = r#"namespace "team-a" { service_prefix "" { policy = "read" } }"#;
        made(&datacenter, "/v1/acl/policy", json!({ "Name": name, "Rules": rules })).await;
    }
    let role = json!({ "Name": "watch", "Policies": [{ "Name": "of-role" }] });
    let role = made(&datacenter, "/v1/acl/role", role).await;
    let defaults = json!({ "PolicyDefaults": [{ "Name": "readers" }], "RoleDefaults": [{ "Name": "watch" }] });
    made(&datacenter, "/v1/namespace", json!({ "Name": "team-a", "ACLs": defaults })).await;
    let token = made(&datacenter, "/v1/acl/token?ns=team-a", json!({})).await;
    let path = format!("/v1/acl/token/{}?expanded=true", token["AccessorID"].as_str().unwrap());
    let expanded = datacenter.get(&path).managed().ok().await;
    let mut names: Vec<_> = expanded["ExpandedPolicies"].as_array().unwrap().iter().map(|it| &it["Name"]).collect();
    names.sort_by_key(|name| name.to_string());
    assert_eq!(names, ["of-role", "readers"]);
    assert_eq!(expanded["ExpandedRoles"].as_array().map(Vec::len), Some(1), "{expanded}");
    assert_eq!((&expanded["ExpandedRoles"][0]["Name"], &expanded["Roles"]), (&json!("watch"), &Value::Null));
    assert_eq!(expanded["NamespaceDefaultRoleIDs"], json!([role["ID"]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn who_may_reach_a_service_its_own_team_decides() {
    let datacenter = Datacenter::begin().await;
    let (a, b) = (team(&datacenter, "team-a").await, team(&datacenter, "team-b").await);
    let exact = |source: &str, destination: &str| {
        format!("/v1/connect/intentions/exact?source={source}&destination={destination}")
    };
    let allow = json!({ "Action": "allow" });
    // A name without a namespace is of the caller's.
    datacenter.put(&exact("team-b/web", "db")).token(&a).json(&allow).ok().await;
    datacenter.put(&exact("web", "team-a/db")).token(&b).json(&allow).expect(403).await;
    let read = datacenter.get(&exact("team-b/web", "team-a/db")).managed().ok().await;
    assert_eq!(
        (&read["SourceNS"], &read["SourceName"], &read["DestinationNS"], &read["DestinationName"]),
        (&json!("team-b"), &json!("web"), &json!("team-a"), &json!("db"))
    );
    let check = |source: &str| format!("/v1/connect/intentions/check?source={source}&destination=db");
    for (source, allowed) in [("team-b/web", true), ("web", false), ("default/web", false)] {
        let answer = datacenter.get(&check(source)).token(&a).ok().await;
        assert_eq!(answer["Allowed"], json!(allowed), "{source}");
    }
    let entry = json!({ "Kind": "service-intentions", "Name": "*", "Sources": [{ "Name": "*", "Action": "deny" }] });
    datacenter.put("/v1/config").token(&a).json(&entry).ok().await;
    let listed = datacenter.get("/v1/config/service-intentions").token(&a).ok().await;
    let shown = |entry: &Value| format!("{}/{}", entry["Namespace"].as_str().unwrap(), entry["Name"].as_str().unwrap());
    assert_eq!(listed.as_array().unwrap().iter().map(shown).collect::<Vec<_>>(), ["team-a/db", "team-a/*"]);
    assert_eq!(datacenter.get("/v1/connect/intentions").managed().ok().await, json!([]));
    let all = datacenter.get("/v1/connect/intentions?ns=*").managed().ok().await;
    assert_eq!(all.as_array().map(Vec::len), Some(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_namespace_takes_all_with_it_and_its_identities_reach_nobody() {
    let datacenter = Datacenter::begin().await;
    let a = team(&datacenter, "team-a").await;
    made(&datacenter, "/v1/connect/intentions/exact?source=*%2F*&destination=db", json!({ "Action": "allow" })).await;
    let trust_domain = datacenter.get("/v1/connect/ca/roots").ok().await["TrustDomain"].as_str().unwrap().to_owned();
    let uri = format!("spiffe://{trust_domain}/ns/team-a/dc/dc1/svc/web");
    let ask = json!({ "Target": "db", "ClientCertURI": uri, "ClientCertSerial": "01" });
    let answer = datacenter.put("/v1/agent/connect/authorize").managed().json(&ask).ok().await;
    assert_eq!(answer["Authorized"], json!(true), "{answer}");
    let content = datacenter.get("/v1/carrack/namespace/team-a").managed().ok().await;
    assert_eq!((&content["Tokens"], &content["Policies"]), (&json!(1), &json!(1)));
    datacenter.delete("/v1/namespace/team-a").token(&a).expect(403).await;
    datacenter.delete("/v1/namespace/team-a").managed().ok().await;
    datacenter.get("/v1/acl/token/self").token(&a).expect(403).await;
    let answer = datacenter.put("/v1/agent/connect/authorize").managed().json(&ask).ok().await;
    assert_eq!(answer["Authorized"], json!(false));
    assert!(answer["Reason"].as_str().unwrap().contains("`team-a` has been deleted"), "{answer}");
    datacenter.get("/v1/agent/connect/ca/leaf/web?ns=team-a").managed().expect(403).await;
    let deleted = datacenter.get("/v1/namespace/team-a").managed().ok().await;
    assert!(deleted["DeletedAt"].is_string());
    let again = datacenter.put("/v1/namespace").managed().json(&json!({ "Name": "team-a" })).expect(400).await.text;
    assert!(again.contains("the name can be reused after that"), "{again}");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_no_namespace_is_refused_and_default_stays_as_it_is() {
    let datacenter = Datacenter::begin().await;
    for (body, why) in [
        (json!({}), "Must specify a Name"),
        (json!({ "Name": "Team A" }), "namespace `team a` has the character ' '"),
        (json!({ "Name": "a/b" }), "'/'"),
        (json!({ "Name": "default" }), "already exists"),
        (
            json!({ "Name": "x", "ACLs": { "PolicyDefaults": [{ "Name": "global-management" }] } }),
            "every token in the namespace would get full access",
        ),
        (json!({ "Name": "x", "Meta": { "a": 1 } }), "an object in which each value is a string"),
    ] {
        let refused = datacenter.put("/v1/namespace").managed().json(&body).expect(400).await.text;
        assert!(refused.contains(why), "{refused}");
    }
    datacenter.delete("/v1/namespace/default").managed().expect(400).await;
    let change = datacenter.put("/v1/namespace/default").managed().json(&json!({ "Description": "x" }));
    for refused in [change, datacenter.get("/v1/carrack/namespace/default")] {
        let refused = refused.managed().expect(400).await.text;
        assert!(refused.contains("built in"), "{refused}");
    }
    let svid = json!({ "Service": "nowhere/web", "Audience": ["x"] });
    let svid = datacenter.put("/v1/carrack/jwt-svid").managed().json(&svid);
    for refused in [datacenter.get("/v1/agent/connect/ca/leaf/web?ns=nowhere").managed(), svid] {
        let refused = refused.expect(404).await;
        refused.assert_error("not_found", "`nowhere`");
        refused.assert_error("not_found", "`carrack namespace create`");
    }
    let token = made(&datacenter, "/v1/acl/token?ns=default", json!({ "Description": "old" })).await;
    assert_eq!(token["Namespace"], "default", "Terraform expects the namespace that it wrote");
    let token = made(&datacenter, "/v1/acl/token", json!({ "Description": "old" })).await;
    assert_eq!(token.get("Namespace"), None, "Consul's community edition has no such field");
    let unknown = json!({ "Namespace": "nowhere" });
    let refused = datacenter.put("/v1/acl/token").managed().json(&unknown).expect(400).await.text;
    assert!(refused.contains("carrack namespace create"), "{refused}");
}
