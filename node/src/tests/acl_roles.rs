//! Tests of Consul's role API, and of the permissions that roles grant to tokens.

use serde_json::{Value, json};

use super::datacenter::Datacenter;

async fn put_json(datacenter: &Datacenter, path: &str, body: Value) -> Value {
    datacenter.put(path).managed().json(&body).ok().await
}

/// Matches Consul's behavior.
#[tokio::test(flavor = "multi_thread")]
async fn policy_and_role_names_are_case_insensitive_and_unique() {
    let datacenter = Datacenter::begin().await;
    let policy = put_json(&datacenter, "/v1/acl/policy", json!({ "Name": "customs-owner" })).await;
    let role = json!({ "Name": "Stevedores", "Policies": [{ "Name": "CUSTOMS-OWNER" }] });
    let role = put_json(&datacenter, "/v1/acl/role", role).await;
    assert_eq!(role["Policies"][0]["ID"], policy["ID"]);

    let links = json!({
        "Policies": [{ "Name": "Customs-Owner" }, { "Name": "Global-Management" }], "Roles": [{ "Name": "stevedores" }],
    });
    let token = put_json(&datacenter, "/v1/acl/token", links).await;
    let names = [&token["Policies"][0]["Name"], &token["Policies"][1]["Name"], &token["Roles"][0]["Name"]];
    assert_eq!(names, ["customs-owner", "global-management", "Stevedores"]);
    for (path, id) in [("policy/name/CUSTOMS-owner", &policy["ID"]), ("role/name/stevedores", &role["ID"])] {
        assert_eq!(datacenter.get(&format!("/v1/acl/{path}")).managed().ok().await["ID"], *id, "{path}");
    }

    let other = put_json(&datacenter, "/v1/acl/policy", json!({ "Name": "tide-tables" })).await;
    let other = format!("/v1/acl/policy/{}", other["ID"].as_str().unwrap());
    for (path, name, existing) in [
        ("/v1/acl/policy", "Customs-Owner", "A Policy with Name \"customs-owner\" already exists"),
        ("/v1/acl/policy", "Global-Management", "A Policy with Name \"global-management\" already exists"),
        (&other, "Customs-Owner", "A Policy with Name \"customs-owner\" already exists"),
        ("/v1/acl/role", "stevedores", "A Role with Name \"Stevedores\" already exists"),
    ] {
        let refused = datacenter.put(path).managed().json(&json!({ "Name": name })).expect(400).await.text;
        assert!(refused.contains(existing), "{refused}");
    }

    // A policy may change the case of its own name.
    assert_eq!(put_json(&datacenter, &other, json!({ "Name": "Tide-Tables" })).await["Name"], "Tide-Tables");
}

#[tokio::test(flavor = "multi_thread")]
async fn role_changes_and_deletion_apply_to_its_tokens() {
    let datacenter = Datacenter::begin().await;
    let rules = "operator = \"read\"";
    let policy = put_json(&datacenter, "/v1/acl/policy", json!({ "Name": "ops", "Rules": rules })).await;
    let body = json!({
        "ID": "", "Name": "shop", "Description": "the shop", "Policies": [{ "Name": "ops" }], "Hash": null, "CreateIndex": 0,
        "ServiceIdentities": [{ "ServiceName": "web" }], "NodeIdentities": [{ "NodeName": "n1", "Datacenter": "dc1" }],
        "TemplatedPolicies": [{ "TemplateName": "builtin/service", "TemplateVariables": { "Name": "api" } }],
    });
    let role = put_json(&datacenter, "/v1/acl/role", body).await;
    assert_eq!(role["Policies"], json!([{ "ID": policy["ID"], "Name": "ops" }]));
    assert_eq!(role["ServiceIdentities"], json!([{ "ServiceName": "web" }]));
    assert_eq!(role["TemplatedPolicies"][0]["TemplateVariables"]["Name"], "api");

    let path = format!("/v1/acl/role/{}", role["ID"].as_str().unwrap());
    assert_eq!(datacenter.get(&path).managed().ok().await, role);
    assert_eq!(datacenter.get("/v1/acl/role/name/shop").managed().ok().await, role);

    let token = put_json(&datacenter, "/v1/acl/token", json!({ "Roles": [{ "Name": "shop" }] })).await;
    assert_eq!(token["Roles"], json!([{ "ID": role["ID"], "Name": "shop" }]));
    let secret = token["SecretID"].as_str().unwrap();
    let accessor = token["AccessorID"].as_str().unwrap();
    datacenter.get("/v1/agent/connect/ca/leaf/web").token(secret).expect(200).await;
    datacenter.get("/v1/agent/connect/ca/leaf/api").token(secret).expect(200).await;
    datacenter.get("/v1/agent/connect/ca/leaf/db").token(secret).expect(403).await;
    datacenter.get("/v1/carrack/status").token(secret).expect(200).await;

    let by_role = datacenter.get(&format!("/v1/acl/tokens?role={}", role["ID"].as_str().unwrap())).managed().ok().await;
    assert_eq!(by_role.as_array().map(Vec::len), Some(1));
    let expanded = datacenter.get(&format!("/v1/acl/token/{accessor}?expanded=true")).managed().ok().await;
    assert_eq!(
        (&expanded["ExpandedPolicies"][0]["Rules"], &expanded["ExpandedRoles"][0]["Name"]),
        (&json!(rules), &json!("shop"))
    );

    let changed =
        put_json(&datacenter, &path, json!({ "Name": "shop", "ServiceIdentities": [{ "ServiceName": "db" }] })).await;
    assert_eq!((changed.get("Policies"), &changed["CreateIndex"]), (None, &role["CreateIndex"]));
    datacenter.get("/v1/agent/connect/ca/leaf/db").token(secret).expect(200).await;
    datacenter.get("/v1/agent/connect/ca/leaf/web").token(secret).expect(403).await;

    assert_eq!(datacenter.delete(&path).managed().ok().await, json!(true));
    datacenter.get(&path).managed().expect(404).await;
    datacenter.get("/v1/agent/connect/ca/leaf/db").token(secret).expect(403).await;
    let read = datacenter.get(&format!("/v1/acl/token/{accessor}")).managed().ok().await;
    assert_eq!(read.get("Roles"), None, "a dangling link could not be written back");
    assert_eq!(datacenter.delete(&path).managed().ok().await, json!(true), "deletion is idempotent");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_role_is_rejected_with_consuls_message() {
    let datacenter = Datacenter::begin().await;
    put_json(&datacenter, "/v1/acl/role", json!({ "Name": "taken" })).await;

    for (body, text) in [
        (json!({}), "Invalid Role: no Name is set"),
        (json!({ "Name": "a b" }), "Invalid Role: invalid Role name."),
        (json!({ "Name": "taken" }), "Invalid Role: A Role with Name \"taken\" already exists"),
        (json!({ "Name": "x", "Policies": [{ "Name": "absent" }] }), "No such ACL policy with name \"absent\""),
        (json!({ "ID": "11111111-2222-3333-4444-555555555555", "Name": "x" }), "Cannot specify the ID when creating"),
        (json!({ "Name": "x", "ServiceIdentities": [{}] }), "Service identity is missing the service name"),
    ] {
        let refused = datacenter.put("/v1/acl/role").managed().json(&body).expect(400).await;
        assert!(refused.text.contains(text), "{body}: {}", refused.text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn policy_write_warns_about_ineffective_rules() {
    let datacenter = Datacenter::begin().await;
    let body = json!({ "Name": "p", "Rules": "sevice \"web\" { policy = \"deny\" }\nacl = \"Read\"" });
    let written = put_json(&datacenter, "/v1/acl/policy", body).await;
    let warnings = written["Warnings"].to_string();
    assert!(warnings.contains("line 1: `sevice` has no effect"), "{warnings}");

    let read = datacenter.get("/v1/acl/policy/name/P").managed().ok().await;
    assert_eq!((&read["ID"], read.get("Warnings")), (&written["ID"], None));
}
