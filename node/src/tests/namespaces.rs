//! Namespaces, tested with two teams that each have a `web` service and their own administrator.

use serde_json::{Value, json};

use super::datacenter::Datacenter;

pub(super) async fn put_as_operator(datacenter: &Datacenter, path: &str, body: Value) -> Value {
    datacenter.put(path).managed().json(&body).ok().await
}

pub(super) fn secret(token: &Value) -> String {
    token["SecretID"].as_str().expect("the token has no SecretID").to_owned()
}

/// Creates a namespace. Returns the secret of a token that has full access to that namespace only.
pub(super) async fn team(datacenter: &Datacenter, name: &str) -> String {
    put_as_operator(datacenter, "/v1/namespace", json!({ "Name": name, "Description": "a team" })).await;

    let rules = "acl = \"write\" service_prefix \"\" { policy = \"write\" intentions = \"write\" }";
    let policy = json!({ "Name": "administrators", "Namespace": name, "Rules": rules });
    put_as_operator(datacenter, "/v1/acl/policy", policy).await;

    let token = json!({ "Namespace": name, "Policies": [{ "Name": "administrators" }] });
    secret(&put_as_operator(datacenter, "/v1/acl/token", token).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn namespaces_isolate_services_with_the_same_name_and_their_acl_objects() {
    let datacenter = Datacenter::begin().await;
    let admin_a = team(&datacenter, "team-a").await;
    let admin_b = team(&datacenter, "team-b").await;

    // A new token defaults to the namespace of the administrator that creates it.
    let web = json!({ "ServiceIdentities": [{ "ServiceName": "web" }] });
    let web_token = datacenter.put("/v1/acl/token").token(&admin_a).json(&web).ok().await;
    assert_eq!(
        (&web_token["Namespace"], &web_token["ServiceIdentities"][0]["ServiceName"]),
        (&json!("team-a"), &json!("web"))
    );

    let leaf = datacenter.get("/v1/agent/connect/ca/leaf/web").token(&secret(&web_token)).ok().await;
    let uri = leaf["ServiceURI"].as_str().unwrap();
    assert!(uri.ends_with("/ns/team-a/dc/dc1/svc/web"), "{uri}");
    assert_eq!((&leaf["Service"], &leaf["Namespace"]), (&json!("web"), &json!("team-a")));
    for other in ["web?ns=default", "web?ns=team-b", "api"] {
        let path = format!("/v1/agent/connect/ca/leaf/{other}");
        datacenter.get(&path).token(&secret(&web_token)).expect(403).await;
    }

    // An administrator cannot grant permissions outside its namespace.
    for (body, status) in [
        (json!({ "Namespace": "default", "ServiceIdentities": [{ "ServiceName": "web" }] }), 403),
        (json!({ "Namespace": "team-b", "ServiceIdentities": [{ "ServiceName": "web" }] }), 403),
        (json!({ "ServiceIdentities": [{ "ServiceName": "team-b/web" }] }), 400),
        (json!({ "Policies": [{ "Name": "global-management" }] }), 400),
        (json!({ "Policies": [{ "ID": "00000000-0000-0000-0000-000000000001" }] }), 400),
    ] {
        datacenter.put("/v1/acl/token").token(&admin_a).json(&body).expect(status).await;
    }

    let beyond = json!({ "Name": "beyond", "Rules": "namespace \"team-b\" { acl = \"write\" }" });
    datacenter.put("/v1/acl/policy").token(&admin_a).json(&beyond).expect(400).await;
    let operator = json!({ "Name": "beyond", "Rules": "operator = \"write\"" });
    datacenter.put("/v1/acl/policy").token(&admin_a).json(&operator).expect(400).await;
    datacenter.put("/v1/acl/auth-method").token(&admin_a).json(&json!({ "Name": "m" })).expect(403).await;
    datacenter.get("/v1/carrack/status").token(&admin_a).expect(403).await;

    // Objects in other namespaces are hidden.
    let path = format!("/v1/acl/token/{}", web_token["AccessorID"].as_str().unwrap());
    datacenter.get(&path).token(&admin_a).ok().await;
    datacenter.get(&path).token(&admin_b).expect(404).await;
    datacenter.delete(&path).token(&admin_b).expect(404).await;
    datacenter.get("/v1/acl/policy/name/administrators?ns=team-b").token(&admin_a).expect(403).await;
    datacenter.get("/v1/acl/policy/name/team-b%2Fadministrators").token(&admin_a).expect(404).await;
    let visible = datacenter.get("/v1/acl/tokens").token(&admin_a).ok().await;
    assert_eq!(visible.as_array().map(Vec::len), Some(2));

    let names =
        |list: Value| list.as_array().unwrap().iter().map(|namespace| namespace["Name"].clone()).collect::<Vec<_>>();
    assert_eq!(names(datacenter.get("/v1/namespaces").token(&admin_a).ok().await), ["team-a"]);
    assert_eq!(names(datacenter.get("/v1/namespaces").managed().ok().await), ["default", "team-a", "team-b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn wildcard_namespace_lists_readable_objects_and_is_rejected_for_single_objects() {
    let datacenter = Datacenter::begin().await;
    let admin_a = team(&datacenter, "team-a").await;
    team(&datacenter, "team-b").await;
    let rules = r#"namespace "team-a" { policy = "write" acl = "write" }"#;
    let of_default = datacenter.token_with_rules("dock", rules).await;
    let unprivileged = datacenter.token_with_rules("web", r#"service "web" { policy = "write" }"#).await;

    for (list, count) in [("tokens", 1), ("policies", 1), ("roles", 0)] {
        let path = format!("/v1/acl/{list}?ns=*");
        for secret in [&of_default, &admin_a] {
            let listed = datacenter.get(&path).token(secret).ok().await;
            assert_eq!(listed.as_array().map(Vec::len), Some(count), "{list}: {listed}");
        }
        let refused = datacenter.get(&path).token(&unprivileged).expect(403).await;
        assert!(refused.text.ends_with("lacks permission 'acl:read'"), "{}", refused.text);
    }

    let listed = datacenter.get("/v1/acl/policies?ns=*").token(&admin_a).expect(200).await;
    assert_eq!(listed.header("x-consul-results-filtered-by-acls"), "true");

    // These routes reject `*`, which would otherwise fall back to the token's namespace.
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
async fn expanded_token_includes_the_default_policies_and_roles_of_its_namespace() {
    let datacenter = Datacenter::begin().await;
    for name in ["readers", "of-role"] {
        let rules = r#"namespace "team-a" { service_prefix "" { policy = "read" } }"#;
        put_as_operator(&datacenter, "/v1/acl/policy", json!({ "Name": name, "Rules": rules })).await;
    }
    let role = json!({ "Name": "watch", "Policies": [{ "Name": "of-role" }] });
    let role = put_as_operator(&datacenter, "/v1/acl/role", role).await;
    let defaults = json!({ "PolicyDefaults": [{ "Name": "readers" }], "RoleDefaults": [{ "Name": "watch" }] });
    put_as_operator(&datacenter, "/v1/namespace", json!({ "Name": "team-a", "ACLs": defaults })).await;
    let token = put_as_operator(&datacenter, "/v1/acl/token?ns=team-a", json!({})).await;

    let path = format!("/v1/acl/token/{}?expanded=true", token["AccessorID"].as_str().unwrap());
    let expanded = datacenter.get(&path).managed().ok().await;

    let mut names: Vec<_> =
        expanded["ExpandedPolicies"].as_array().unwrap().iter().map(|policy| &policy["Name"]).collect();
    names.sort_by_key(|name| name.to_string());
    assert_eq!(names, ["of-role", "readers"]);
    assert_eq!(expanded["ExpandedRoles"].as_array().map(Vec::len), Some(1), "{expanded}");
    assert_eq!((&expanded["ExpandedRoles"][0]["Name"], &expanded["Roles"]), (&json!("watch"), &Value::Null));
    assert_eq!(expanded["NamespaceDefaultRoleIDs"], json!([role["ID"]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn intentions_are_managed_by_the_destination_namespace() {
    let datacenter = Datacenter::begin().await;
    let admin_a = team(&datacenter, "team-a").await;
    let admin_b = team(&datacenter, "team-b").await;
    let exact = |source: &str, destination: &str| {
        format!("/v1/connect/intentions/exact?source={source}&destination={destination}")
    };
    let allow = json!({ "Action": "allow" });

    // An unqualified name refers to the caller's namespace.
    datacenter.put(&exact("team-b/web", "db")).token(&admin_a).json(&allow).ok().await;
    datacenter.put(&exact("web", "team-a/db")).token(&admin_b).json(&allow).expect(403).await;
    let read = datacenter.get(&exact("team-b/web", "team-a/db")).managed().ok().await;
    assert_eq!(
        (&read["SourceNS"], &read["SourceName"], &read["DestinationNS"], &read["DestinationName"]),
        (&json!("team-b"), &json!("web"), &json!("team-a"), &json!("db"))
    );

    let check = |source: &str| format!("/v1/connect/intentions/check?source={source}&destination=db");
    for (source, allowed) in [("team-b/web", true), ("web", false), ("default/web", false)] {
        let response = datacenter.get(&check(source)).token(&admin_a).ok().await;
        assert_eq!(response["Allowed"], json!(allowed), "{source}");
    }

    let entry = json!({ "Kind": "service-intentions", "Name": "*", "Sources": [{ "Name": "*", "Action": "deny" }] });
    datacenter.put("/v1/config").token(&admin_a).json(&entry).ok().await;
    let listed = datacenter.get("/v1/config/service-intentions").token(&admin_a).ok().await;
    let qualified_name =
        |entry: &Value| format!("{}/{}", entry["Namespace"].as_str().unwrap(), entry["Name"].as_str().unwrap());
    assert_eq!(listed.as_array().unwrap().iter().map(qualified_name).collect::<Vec<_>>(), ["team-a/db", "team-a/*"]);
    assert_eq!(datacenter.get("/v1/connect/intentions").managed().ok().await, json!([]));
    let all = datacenter.get("/v1/connect/intentions?ns=*").managed().ok().await;
    assert_eq!(all.as_array().map(Vec::len), Some(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_namespace_deletes_its_tokens_and_denies_its_identities() {
    let datacenter = Datacenter::begin().await;
    let admin_a = team(&datacenter, "team-a").await;
    put_as_operator(
        &datacenter,
        "/v1/connect/intentions/exact?source=*%2F*&destination=db",
        json!({ "Action": "allow" }),
    )
    .await;

    let trust_domain = datacenter.get("/v1/connect/ca/roots").ok().await["TrustDomain"].as_str().unwrap().to_owned();
    let uri = format!("spiffe://{trust_domain}/ns/team-a/dc/dc1/svc/web");
    let request = json!({ "Target": "db", "ClientCertURI": uri, "ClientCertSerial": "01" });
    let response = datacenter.put("/v1/agent/connect/authorize").managed().json(&request).ok().await;
    assert_eq!(response["Authorized"], json!(true), "{response}");
    let content = datacenter.get("/v1/carrack/namespace/team-a").managed().ok().await;
    assert_eq!((&content["Tokens"], &content["Policies"]), (&json!(1), &json!(1)));

    datacenter.delete("/v1/namespace/team-a").token(&admin_a).expect(403).await;
    datacenter.delete("/v1/namespace/team-a").managed().ok().await;

    datacenter.get("/v1/acl/token/self").token(&admin_a).expect(403).await;
    let response = datacenter.put("/v1/agent/connect/authorize").managed().json(&request).ok().await;
    assert_eq!(response["Authorized"], json!(false));
    assert!(response["Reason"].as_str().unwrap().contains("`team-a` has been deleted"), "{response}");
    datacenter.get("/v1/agent/connect/ca/leaf/web?ns=team-a").managed().expect(403).await;

    let deleted = datacenter.get("/v1/namespace/team-a").managed().ok().await;
    assert!(deleted["DeletedAt"].is_string());
    let again = datacenter.put("/v1/namespace").managed().json(&json!({ "Name": "team-a" })).expect(400).await.text;
    assert!(again.contains("the name can be reused after that"), "{again}");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_or_unknown_namespaces_are_rejected_and_default_is_immutable() {
    let datacenter = Datacenter::begin().await;
    for (body, reason) in [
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
        assert!(refused.contains(reason), "{refused}");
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

    let token = put_as_operator(&datacenter, "/v1/acl/token?ns=default", json!({ "Description": "old" })).await;
    assert_eq!(token["Namespace"], "default", "Terraform expects the namespace that it wrote");
    let token = put_as_operator(&datacenter, "/v1/acl/token", json!({ "Description": "old" })).await;
    assert_eq!(token.get("Namespace"), None, "Consul's community edition has no such field");

    let unknown = json!({ "Namespace": "nowhere" });
    let refused = datacenter.put("/v1/acl/token").managed().json(&unknown).expect(400).await.text;
    assert!(refused.contains("carrack namespace create"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn delegation_for_an_invalid_namespace_name_is_a_bad_request() {
    let datacenter = Datacenter::begin().await;
    let path = "/v1/carrack/dns-delegation/team_a";

    datacenter.get(path).managed().expect(400).await;
    datacenter.put(path).managed().json(&json!({})).expect(400).await;
}
