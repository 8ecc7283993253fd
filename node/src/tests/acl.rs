//! Tokens and policies as Consul's clients write and read them.

use std::{os::unix::fs::PermissionsExt, time::Duration};

use carrack_api::http::Listener;
use serde_json::{Value, json};

use super::datacenter::Datacenter;

const SECRET: &str = "6f1f9f34-8a52-4c0b-9c5e-2f6a3c1d7e90";
const ABSENT: &str = "11111111-2222-3333-4444-555555555555";

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_succeeds_once_with_the_requested_secret() {
    let datacenter = Datacenter::begin_without_tokens().await;
    let path = "/v1/acl/bootstrap";
    let short = datacenter.put(path).json(&json!({ "BootstrapSecret": "password" })).expect(400).await;
    assert!(!short.text.contains("password"), "{}", short.text);

    let created = datacenter.put(path).json(&json!({ "BootstrapSecret": SECRET })).expect(200).await;
    assert_eq!(created.header("cache-control"), "no-store");
    let created = created.json();
    assert_eq!(
        (&created["SecretID"], &created["Description"]),
        (&json!(SECRET), &json!("Bootstrap Token (Global Management)"))
    );
    assert_eq!(created["Policies"][0]["Name"], "global-management");

    let again = datacenter.put(path).expect(403).await;
    let text = format!("Permission denied: ACL bootstrap no longer allowed (reset index: {})", created["CreateIndex"]);
    assert!(again.text.starts_with(&text), "{}", again.text);
    assert_eq!(again.header("x-carrack-error-code"), "acl_bootstrapped");

    let own = datacenter.get("/v1/acl/token/self").token(SECRET).ok().await;
    assert_eq!((&own["AccessorID"], own.get("SecretID")), (&created["AccessorID"], None));
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_bootstrap_requires_the_secret_from_the_data_directory() {
    let datacenter = Datacenter::begin_without_tokens().await;
    let path = "/v1/acl/bootstrap";
    let remote = || datacenter.put(path).from(Some("10.0.0.9:4000"), Listener::Https);

    let refused = remote().expect(403).await;
    assert!(refused.text.contains("acl-bootstrap-secret"), "{}", refused.text);
    remote().header("x-carrack-bootstrap-secret", SECRET).expect(403).await;

    // A request that a local proxy forwards may come from anywhere.
    datacenter.put(path).header("x-forwarded-for", "10.0.0.9").expect(403).await;

    let secret_file = datacenter.data().join("acl-bootstrap-secret");
    let secret = std::fs::read_to_string(&secret_file).unwrap();
    assert_eq!(std::fs::metadata(&secret_file).unwrap().permissions().mode() & 0o777, 0o600);
    remote().header("x-carrack-bootstrap-secret", secret.trim()).ok().await;
    assert!(!secret_file.exists(), "the secret is single-use");
}

#[tokio::test(flavor = "multi_thread")]
async fn reset_file_allows_one_more_bootstrap() {
    let datacenter = Datacenter::begin().await;
    let path = "/v1/acl/bootstrap";
    let refused = datacenter.put(path).expect(403).await.text;
    let index = refused.split_once("reset index: ").unwrap().1.split(')').next().unwrap();

    let file = datacenter.data().join("acl-bootstrap-reset");
    std::fs::write(&file, "1").unwrap();
    let wrong = datacenter.put(path).expect(403).await;
    assert!(wrong.text.contains("contains `1`") && wrong.text.contains(index), "{}", wrong.text);

    std::fs::write(&file, format!("{index}\r\n")).unwrap();
    datacenter.put(path).from(Some("10.0.0.9:4000"), Listener::Https).expect(403).await;
    let created = datacenter.put(path).ok().await;
    assert_eq!(
        datacenter.get("/v1/acl/token/self").token(created["SecretID"].as_str().unwrap()).expect(200).await.status,
        200
    );

    assert!(!file.exists());
    datacenter.put(path).expect(403).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn token_can_be_created_read_updated_cloned_and_deleted() {
    let datacenter = Datacenter::begin().await;
    let body = json!({
        "AccessorID": ABSENT, "SecretID": SECRET, "Description": "for web", "Local": true, "ExpirationTTL": "2h",
        "ServiceIdentities": [{ "ServiceName": "web", "Datacenters": ["dc1"] }],
        "Policies": [{ "Name": "global-management" }], "Roles": [], "CreateTime": "0001-01-01T00:00:00Z", "Hash": null,
    });
    let created = datacenter.put("/v1/acl/token").managed().json(&body).ok().await;
    assert_eq!(
        (&created["AccessorID"], &created["SecretID"], &created["Local"]),
        (&json!(ABSENT), &json!(SECRET), &json!(true))
    );

    let path = format!("/v1/acl/token/{ABSENT}");
    let read = datacenter.get(&path).managed().expect(200).await;
    assert!(!read.text.contains(SECRET), "{}", read.text);
    let read = read.json();
    assert_eq!((&read["Hash"], &read["ExpirationTime"]), (&created["Hash"], &created["ExpirationTime"]));
    assert_eq!(read["ServiceIdentities"], json!([{ "ServiceName": "web", "Datacenters": ["dc1"] }]));

    let mut change = read.clone();
    change["Description"] = json!("changed");
    change["Policies"] = json!([]);
    let changed = datacenter.put(&path).managed().json(&change).ok().await;
    assert_eq!(
        (&changed["Description"], changed.get("Policies"), changed.get("SecretID")),
        (&json!("changed"), None, None)
    );

    for (field, value) in [
        ("Local", json!(false)),
        ("SecretID", json!(ABSENT)),
        ("ExpirationTTL", json!("9h")),
        ("AccessorID", json!(SECRET)),
    ] {
        let mut other = change.clone();
        other[field] = value;
        other.as_object_mut().unwrap().retain(|name, _| field != "ExpirationTTL" || name != "ExpirationTime");
        datacenter.put(&path).managed().json(&other).expect(400).await;
    }

    let clone = datacenter.put(&format!("{path}/clone")).managed().json(&json!({ "Description": "two" })).ok().await;
    assert_eq!((&clone["Description"], &clone["ExpirationTime"]), (&json!("two"), &read["ExpirationTime"]));
    assert_ne!((&clone["AccessorID"], &clone["SecretID"]), (&created["AccessorID"], &created["SecretID"]));
    datacenter.get("/v1/acl/token/self").token(clone["SecretID"].as_str().unwrap()).ok().await;

    assert_eq!(datacenter.delete(&path).managed().ok().await, json!(true));
    assert_eq!(datacenter.delete(&path).managed().ok().await, json!(true));
    let gone = datacenter.get(&path).managed().expect(404).await;
    assert!(gone.text.starts_with("ACL not found"), "{}", gone.text);
    assert_eq!(datacenter.get("/v1/acl/token/self").token(SECRET).expect(403).await.text, "ACL not found");
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_are_listed_and_found_by_policy_and_service() {
    let datacenter = Datacenter::begin().await;
    let (_, accessor) = datacenter.service_token("web").await;
    let all = datacenter.get("/v1/acl/tokens").managed().expect(200).await;
    assert_eq!(all.header("x-consul-results-filtered-by-acls"), "false");
    assert_eq!(all.json().as_array().unwrap().len(), 3, "anonymous, bootstrap, web");

    let accessors = |list: Value| -> Vec<String> {
        list.as_array().unwrap().iter().map(|token| token["AccessorID"].as_str().unwrap().to_owned()).collect()
    };
    let by_service = datacenter.get("/v1/acl/tokens?servicename=web").managed().ok().await;
    assert_eq!(accessors(by_service.clone()), [accessor]);
    let by_policy = datacenter.get("/v1/acl/tokens?policy=00000000-0000-0000-0000-000000000001").managed().ok().await;
    assert_eq!(accessors(by_policy).len(), 1);

    let filtered =
        async |filter: &str| datacenter.get(&format!("/v1/acl/tokens?filter={filter}")).managed().send().await;
    assert_eq!(accessors(filtered("ServiceIdentities.ServiceName==web").await.json()), accessors(by_service));
    assert_eq!(accessors(filtered("Policies.Name==%22global-management%22").await.json()).len(), 1);
    let unknown = filtered("Policies.Bogus==x").await;
    assert!(unknown.text.contains("Selector \"Policies.Bogus\" is not valid"), "{}", unknown.text);

    datacenter.get("/v1/acl/tokens?role=a").managed().expect(400).await;
    assert_eq!(datacenter.get("/v1/acl/tokens?authmethod=a").managed().ok().await, json!([]));
    let anonymous = datacenter.get("/v1/acl/token/00000000-0000-0000-0000-000000000002").managed().ok().await;
    assert_eq!(anonymous["Description"], "Anonymous Token");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_token_is_rejected_with_a_reason() {
    let datacenter = Datacenter::begin().await;
    for (body, status, text) in [
        (json!({ "SecretID": "secret" }), 400, "Invalid Token: SecretID is not a UUID"),
        (json!({ "SecretID": "<hidden>" }), 400, "Invalid Token: SecretID is not a UUID"),
        (json!({ "AccessorID": "00000000-0000-0000-0000-000000000009" }), 400, "Invalid Token: UUIDs with the prefix"),
        (json!({ "Policies": [{ "Name": "absent" }] }), 400, "No such ACL policy with name"),
        (json!({ "Policies": [{ "ID": ABSENT }] }), 400, "No such ACL policy with ID"),
        (json!({ "ServiceIdentities": [{ "ServiceName": "we b" }] }), 400, "service"),
        (json!({ "ServiceIdentities": [{ "ServiceName": "../web" }] }), 400, "namespace `..`"),
        (json!({ "ServiceIdentities": [{}] }), 400, "Service identity is missing the service name"),
        (json!({ "ExpirationTTL": "10s" }), 400, "expiration time cannot be less than 1m0s in the future"),
        (json!({ "ExpirationTTL": "1h", "ExpirationTime": "2100-01-01T00:00:00Z" }), 400, "Expiration TTL and"),
        (json!({ "ExpirationTime": "2001-01-01T00:00:00Z" }), 400, "expiration time cannot be less"),
        (json!({ "ExpirationTime": "tomorrow" }), 400, "ExpirationTime is not a time"),
        (json!({ "Roles": [{ "Name": "a" }] }), 400, "No such ACL role with name"),
        (json!({ "NodeIdentities": [{ "NodeName": "a" }] }), 400, "Node identity is missing the datacenter"),
        (
            json!({ "TemplatedPolicies": [{ "TemplateName": "builtin/dns" }] }),
            501,
            "the templated policy `builtin/dns`",
        ),
        (
            json!({ "TemplatedPolicies": [{ "TemplateName": "builtin/service" }] }),
            400,
            "a templated policy lacks the variable",
        ),
        (json!({ "Namespace": "team" }), 400, "Namespace `team`"),
        (json!({ "Polices": [] }), 400, "Request decode failed: the body has the unknown field `Polices`"),
        (json!({ "Description": "a".repeat(513) }), 400, "token description"),
        (json!([]), 400, "Request decode failed: the body must be an object"),
    ] {
        let refused = datacenter.put("/v1/acl/token").managed().json(&body).expect(status).await;
        assert!(refused.text.starts_with(text), "{body}: {}", refused.text);
        assert_eq!(refused.header("content-type"), "text/plain; charset=utf-8");
    }

    datacenter.put("/v1/acl/token").managed().body("{\"Description\":").expect(400).await;
    let count = datacenter.get("/v1/acl/tokens").managed().ok().await.as_array().unwrap().len();
    assert_eq!(count, 2, "only the anonymous and bootstrap tokens may exist");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_tokens_never_share_an_accessor_or_a_secret() {
    let datacenter = Datacenter::begin().await;
    let body = json!({ "AccessorID": ABSENT, "SecretID": SECRET });
    datacenter.put("/v1/acl/token").managed().json(&body).ok().await;

    let other_secret = json!({ "AccessorID": ABSENT, "SecretID": "6f1f9f34-8a52-4c0b-9c5e-2f6a3c1d7e91" });
    let duplicate = datacenter.put("/v1/acl/token").managed().json(&other_secret).expect(400).await;
    duplicate.assert_error("bad_request", "AccessorID");
    let duplicate = datacenter.put("/v1/acl/token").managed().json(&json!({ "SecretID": SECRET })).expect(400).await;
    duplicate.assert_error("bad_request", "SecretID");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_may_not_delete_its_own_token_nor_the_built_in_ones() {
    let datacenter = Datacenter::begin().await;
    let own = datacenter.get("/v1/acl/token/self").managed().ok().await;
    let path = format!("/v1/acl/token/{}", own["AccessorID"].as_str().unwrap());
    datacenter.delete(&path).managed().expect(400).await;

    for reserved in [1, 2, 9] {
        let path = format!("/v1/acl/token/00000000-0000-0000-0000-00000000000{reserved}");
        datacenter.delete(&path).managed().expect(400).await;
    }

    let management = "/v1/acl/policy/00000000-0000-0000-0000-000000000001";
    datacenter.delete(management).managed().expect(400).await;
    let change = json!({ "Name": "global-management", "Rules": "" });
    datacenter.put(management).managed().json(&change).expect(400).await;
    assert_eq!(datacenter.get(management).managed().ok().await["Name"], "global-management");
}

#[tokio::test(flavor = "multi_thread")]
async fn policy_can_be_created_read_updated_and_deleted() {
    let datacenter = Datacenter::begin().await;
    let rules = "service \"web\" { policy = \"write\" }";
    // Consul's clients do not agree on the case of fields.
    let body = json!({ "name": "web", "Description": "one", "rules": rules, "Datacenters": ["dc1"] });
    let created = datacenter.put("/v1/acl/policy").managed().json(&body).ok().await;

    let path = format!("/v1/acl/policy/{}", created["ID"].as_str().unwrap());
    let read = datacenter.get(&path).managed().ok().await;
    assert_eq!(read, created);
    assert_eq!((&read["Rules"], &read["Datacenters"]), (&json!(rules), &json!(["dc1"])));
    assert_eq!(datacenter.get("/v1/acl/policy/name/web").managed().ok().await, created);
    let list = datacenter.get("/v1/acl/policies").managed().ok().await;
    assert_eq!((list[0]["Name"].as_str(), list[1].get("Rules")), (Some("global-management"), None));

    let duplicate = datacenter.put("/v1/acl/policy").managed().json(&body).expect(400).await;
    duplicate.assert_error("bad_request", "\"web\" already exists");

    let changed = json!({ "ID": created["ID"], "Name": "web2", "Rules": "", "Hash": created["Hash"] });
    let changed = datacenter.put(&path).managed().json(&changed).ok().await;
    assert_eq!((&changed["Name"], &changed["CreateIndex"]), (&json!("web2"), &created["CreateIndex"]));
    assert_ne!((&changed["Hash"], &changed["ModifyIndex"]), (&created["Hash"], &created["ModifyIndex"]));

    assert_eq!(datacenter.delete(&path).managed().ok().await, json!(true));
    datacenter.get(&path).managed().expect(404).await;
    datacenter.get("/v1/acl/policy/name/web2").managed().expect(404).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_policy_is_rejected_with_a_reason() {
    let datacenter = Datacenter::begin().await;
    for (body, text) in [
        (json!({ "Rules": "" }), "Invalid Policy: no Name is set"),
        (json!({ "Name": "a b" }), "Invalid Policy: invalid Policy name."),
        (json!({ "Name": "a", "Rules": "service \"web\" {" }), "Invalid Policy: "),
        (json!({ "Name": "a", "Rules": "service \"web\" { policy = \"all\" }" }), "Invalid Policy: "),
        (json!({ "ID": ABSENT, "Name": "a" }), "Cannot specify the ID when creating a new policy"),
        (json!({ "Name": "a", "Datacenters": ["d c"] }), "datacenter"),
    ] {
        let refused = datacenter.put("/v1/acl/policy").managed().json(&body).expect(400).await;
        assert!(refused.text.starts_with(text), "{body}: {}", refused.text);
    }
    datacenter.get("/v1/acl/policy/not-a-uuid").managed().expect(400).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_policy_revokes_its_permissions() {
    let datacenter = Datacenter::begin().await;
    let secret = datacenter.token_with_rules("reader", "acl = \"read\"").await;
    datacenter.get("/v1/acl/policies").token(&secret).ok().await;

    let refused = datacenter.put("/v1/acl/token").token(&secret).json(&json!({})).expect(403).await;
    let accessor = datacenter.get("/v1/acl/token/self").token(&secret).ok().await["AccessorID"].clone();
    let message = format!(
        "Permission denied: token with AccessorID '{}' lacks permission 'acl:write'",
        accessor.as_str().unwrap()
    );
    assert_eq!(refused.text, message);

    let policy = datacenter.get("/v1/acl/policy/name/reader").managed().ok().await;
    datacenter.delete(&format!("/v1/acl/policy/{}", policy["ID"].as_str().unwrap())).managed().ok().await;
    datacenter.get("/v1/acl/policies").token(&secret).expect(403).await;
}

/// CVE-2022-3867 (Nomad): a stream outlived its token.
#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_query_ends_when_its_token_is_deleted() {
    let datacenter = Datacenter::begin().await;
    let secret = datacenter.token_with_rules("reader", "acl = \"read\"").await;
    let accessor = datacenter.get("/v1/acl/token/self").token(&secret).ok().await["AccessorID"].clone();
    let index = datacenter.get("/v1/acl/policies").token(&secret).expect(200).await.index();

    let path = format!("/v1/acl/policies?index={index}&wait=50s");
    let blocked = datacenter.get(&path).token(&secret).expect(403);
    let delete = async {
        datacenter.until(|datacenter| datacenter.server.context().replica.status().watchers > 0).await;
        datacenter.delete(&format!("/v1/acl/token/{}", accessor.as_str().unwrap())).managed().ok().await;
    };

    let (response, ()) =
        tokio::time::timeout(Duration::from_secs(20), async { tokio::join!(blocked, delete) }).await.unwrap();
    assert_eq!(response.text, "ACL not found");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_outlives_its_policy_and_is_written_back_and_cloned_without_it() {
    let datacenter = Datacenter::begin().await;
    let secret = datacenter.token_with_rules("gone", "acl = \"read\"").await;
    let before = datacenter.get("/v1/acl/token/self").token(&secret).ok().await;
    let path = format!("/v1/acl/token/{}", before["AccessorID"].as_str().unwrap());
    let policy = format!("/v1/acl/policy/{}", before["Policies"][0]["ID"].as_str().unwrap());

    datacenter.delete(&policy).managed().ok().await;
    let read = datacenter.get(&path).managed().ok().await;
    assert_eq!(read.get("Policies"), None, "{read}");
    let clone = datacenter.put(&format!("{path}/clone")).managed().json(&json!({})).ok().await;
    assert_eq!(clone.get("Policies"), None, "{clone}");

    // Both the old and the current representation can be written back.
    datacenter.put(&path).managed().json(&before).ok().await;
    datacenter.put(&path).managed().json(&read).ok().await;
    datacenter.put("/v1/acl/token").managed().json(&json!({ "Policies": before["Policies"] })).expect(400).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn anonymous_token_has_the_permissions_of_its_policies() {
    const ANONYMOUS: &str = "/v1/acl/token/00000000-0000-0000-0000-000000000002";
    let datacenter = Datacenter::begin().await;
    let policy = json!({ "Name": "readers", "Rules": "acl = \"read\"" });
    datacenter.put("/v1/acl/policy").managed().json(&policy).ok().await;
    let mut anonymous = datacenter.get(ANONYMOUS).managed().ok().await;
    datacenter.get("/v1/acl/policies").expect(403).await;

    anonymous["Policies"] = json!([{ "Name": "readers" }]);
    datacenter.put(ANONYMOUS).managed().json(&anonymous).ok().await;
    datacenter.get("/v1/acl/policies").ok().await;
    let refused = datacenter.put("/v1/acl/token").json(&json!({})).expect(403).await;
    refused.assert_error("permission_denied", "'acl:write'");
    let listed = datacenter.get("/v1/acl/tokens").managed().ok().await;
    assert_eq!(listed.as_array().unwrap().len(), 2, "anonymous and bootstrap: {listed}");

    // The anonymous token has no secret, and cannot be deleted or recreated.
    datacenter.get("/v1/acl/policies").token("00000000-0000-0000-0000-000000000000").expect(403).await;
    datacenter.delete(ANONYMOUS).managed().expect(400).await;
    datacenter.put("/v1/acl/token").managed().json(&json!({ "AccessorID": anonymous["AccessorID"] })).expect(400).await;
    datacenter.get("/v1/namespaces").ok().await;

    anonymous["Policies"] = json!([]);
    datacenter.put(ANONYMOUS).managed().json(&anonymous).ok().await;
    datacenter.get("/v1/acl/policies").expect(403).await;
    // Without permissions, it is rejected even by routes that accept any token.
    let refused = datacenter.get("/v1/namespaces").expect(403).await;
    refused.assert_error("permission_denied", "anonymous token");
}

/// As in Consul, the rules of `global-management` are merged with those of other policies.
#[tokio::test(flavor = "multi_thread")]
async fn deny_overrides_global_management() {
    let datacenter = Datacenter::begin().await;
    let policy = json!({ "Name": "not-db", "Rules": r#"service "db" { policy = "deny" }"# });
    datacenter.put("/v1/acl/policy").managed().json(&policy).ok().await;
    let token = json!({ "Policies": [{ "Name": "global-management" }, { "Name": "not-db" }] });
    let token = datacenter.put("/v1/acl/token").managed().json(&token).ok().await;

    let leaf = |service: &str| datacenter.get(&format!("/v1/agent/connect/ca/leaf/{service}"));
    leaf("web").token(token["SecretID"].as_str().unwrap()).ok().await;
    leaf("db").token(token["SecretID"].as_str().unwrap()).expect(403).await;
}

/// Covers the kinds of checks that Consul's UI and an EdgeX script send.
#[tokio::test(flavor = "multi_thread")]
async fn authorize_reports_a_tokens_permissions() {
    let datacenter = Datacenter::begin().await;
    let secret = datacenter.token_with_rules("web", "service \"web\" { policy = \"write\" } operator = \"read\"").await;
    let checks = json!([
        { "Resource": "service", "Segment": "web", "Access": "write" },
        { "Resource": "service", "Segment": "db", "Access": "read" },
        { "Resource": "intention", "Segment": "web", "Access": "read" },
        { "Resource": "operator", "Access": "read" },
        { "Resource": "operator", "Access": "write" },
        { "Resource": "service", "Segment": "web", "Access": "write", "Namespace": "team-a" },
    ]);

    for path in ["/v1/internal/acl/authorize", "/v1/acl/authorize"] {
        let results = datacenter.ask("POST", path).token(&secret).json(&checks).ok().await;
        let allowed: Vec<_> =
            results.as_array().unwrap().iter().map(|result| result["Allow"].as_bool().unwrap()).collect();
        assert_eq!(allowed, [true, false, true, true, false, false]);
        assert_eq!(results[1], json!({ "Resource": "service", "Segment": "db", "Access": "read", "Allow": false }));
    }

    for (body, reason) in [
        (json!([{ "Resource": "servcie", "Access": "read" }]), "Invalid ACL resource requested"),
        (json!([{ "Resource": "acl", "Access": "sudo" }]), "Invalid access level"),
        (json!(vec![json!({}); 65]), "more than 64"),
        (json!({}), "must be a list"),
    ] {
        let refused = datacenter.ask("POST", "/v1/acl/authorize").token(&secret).json(&body).expect(400).await;
        assert!(refused.text.contains(reason), "{}", refused.text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn templated_policies_can_be_listed_read_and_previewed() {
    let datacenter = Datacenter::begin().await;
    let all = datacenter.get("/v1/acl/templated-policies").managed().ok().await;
    assert!(all["builtin/service"]["Template"].as_str().unwrap().contains("{{.Name}}-sidecar-proxy"));
    for path in ["builtin/node", "builtin%2Fnode"] {
        let read = datacenter.get(&format!("/v1/acl/templated-policy/name/{path}")).managed().ok().await;
        assert_eq!(read["TemplateName"], json!("builtin/node"));
    }

    let preview = datacenter.ask("POST", "/v1/acl/templated-policy/preview/builtin/service").managed();
    let rendered = preview.json(&json!({ "name": "api" })).ok().await;
    assert!(rendered["Rules"].as_str().unwrap().contains("service \"api\""), "{rendered}");
    datacenter.get("/v1/acl/templated-policy/name/builtin/dns").managed().expect(400).await;
}
