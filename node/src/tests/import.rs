//! Imports with the objects of newer Consul versions and of Consul Enterprise, which cannot run in the tests.

mod deletions;
mod translations;

use std::time::Duration;

use carrack_authority::{
    Command,
    access::import::{ImportStep, Migration},
    id::KeyId,
};
use carrack_server::consul::ConsulExport;
use serde_json::{Value, json};

use super::{ca_rotation::propose, datacenter::Datacenter};

const IMPORT: &str = "/v1/carrack/import/consul";
const FINISH: &str = "/v1/carrack/import/finish";

fn id(number: u32) -> String {
    format!("{number:08}-0000-4000-8000-000000000000")
}

fn merged(mut base: Value, fields: Value) -> Value {
    base.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    base
}

fn export(fields: Value) -> Value {
    merged(json!(ConsulExport::default()), fields)
}

/// Returns a token whose secret is the ID `number + 1000`.
fn token(number: u32, fields: Value) -> Value {
    merged(json!({ "AccessorID": id(number), "SecretID": id(number + 1000) }), fields)
}

fn policy(number: u32, name: &str, rules: &str) -> Value {
    json!({ "ID": id(number), "Name": name, "Rules": rules })
}

fn jwt_method() -> Value {
    json!({ "Name": "ci", "Type": "jwt", "MaxTokenTTL": 0, "Config": { "JWKSURL": "https://localhost:1/keys" } })
}

async fn plan(datacenter: &Datacenter, fields: Value) -> Value {
    datacenter.ask("POST", "/v1/carrack/import/consul/plan").managed().json(&export(fields)).ok().await
}

async fn import(datacenter: &Datacenter, fields: Value) -> Value {
    datacenter.put(IMPORT).managed().json(&export(fields)).ok().await
}

#[tokio::test(flavor = "multi_thread")]
async fn namespaces_logins_and_config_entries_are_imported_and_later_deleted() {
    let datacenter = Datacenter::begin().await;
    let template = json!([{ "TemplateName": "builtin/service", "TemplateVariables": { "Name": "web" } }]);
    let get_only = json!([{ "Action": "allow", "HTTP": { "Methods": ["GET"], "PathExact": "" } }]);
    let objects = json!({
        "Namespaces": [{ "Name": "default" }, { "Name": "shop", "ACLs": { "PolicyDefaults": [{ "ID": id(1) }] } }],
        "Policies": [policy(1, "nodes", r#"node_prefix "" { policy = "read" }"#)],
        "Roles": [{ "ID": id(2), "Name": "web", "Namespace": "shop", "TemplatedPolicies": template }],
        "AuthMethods": [jwt_method()],
        "BindingRules": [{ "ID": id(3), "AuthMethod": "ci", "BindType": "policy", "BindName": "nodes" }],
        "Tokens": [token(4, json!({ "Namespace": "shop", "Roles": [{ "ID": id(2) }], "AuthMethod": "ci", "Local": true }))],
        "ServiceIntentions": [{ "Name": "db", "Sources": [{ "Name": "web", "Permissions": get_only }, { "Name": "api", "Action": "deny" }] }],
    });

    import(&datacenter, objects.clone()).await;
    datacenter.get("/v1/agent/connect/ca/leaf/web?ns=shop").token(&id(1004)).expect(200).await;
    assert!(datacenter.get("/v1/acl/token/self").token(&id(1004)).ok().await["ExpirationTime"].is_string());
    assert_eq!(datacenter.get(&format!("/v1/acl/role/{}", id(2))).managed().ok().await["TemplatedPolicies"], template);
    assert_eq!(datacenter.get("/v1/config/service-intentions/db").managed().ok().await["Sources"][1]["Name"], "api");

    let total = |report: Value, column: &str| {
        report["Counts"].as_object().unwrap().values().filter_map(|row| row[column].as_u64()).sum::<u64>()
    };
    assert_eq!(total(import(&datacenter, objects).await, "Unchanged"), 8);

    let (own, _) = datacenter.service_token("own").await;
    datacenter.put(FINISH).managed().ok().await;
    let emptied = import(&datacenter, json!({ "Options": { "AllowMassDeletion": true } })).await;
    assert_eq!(total(emptied, "Delete"), 8);
    datacenter.get("/v1/acl/token/self").token(&id(1004)).expect(403).await;
    datacenter.get("/v1/acl/token/self").token(&own).expect(200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_that_could_widen_access_or_overwrite_another_stops_the_import() {
    let datacenter = Datacenter::begin().await;
    datacenter.token_with_rules("taken", "").await;
    datacenter
        .put("/v1/connect/intentions/exact?source=own&destination=db")
        .managed()
        .json(&json!({ "Action": "deny" }))
        .ok()
        .await;
    import(&datacenter, json!({ "Index": 9 })).await;

    let source = |source: Value| json!({ "ServiceIntentions": [{ "Name": "db", "Sources": [source] }] });
    let partitioned =
        merged(policy(1, "p", r#"partition_prefix "" { acl = "deny" }"#), json!({ "Namespace": "default" }));
    let rule = json!({ "ID": id(2), "AuthMethod": "ci", "BindType": "role", "BindName": "r", "Selector": "((" });
    for (objects, reason) in [
        (source(json!({ "Name": "web", "SamenessGroup": "all", "Action": "deny" })), "widen access"),
        (
            source(json!({ "Name": "web", "Permissions": [{ "Action": "allow", "HTTP": { "PathRegex": "(" } }] })),
            "widen access",
        ),
        (source(json!({ "Name": "own", "Action": "allow" })), "different version"),
        (json!({ "Policies": [partitioned] }), "widen access"),
        (json!({ "Policies": [policy(1, "p", r#"namespace_prefix "" { acl = "write" }"#)] }), "carrack would apply"),
        (json!({ "Policies": [policy(1, "taken", "")] }), "already exists"),
        (json!({ "AuthMethods": [jwt_method()], "BindingRules": [rule] }), "widen access"),
        (json!({ "Namespaces": [{ "Name": "shop", "Incomplete": true }] }), "--from"),
        (json!({ "FromSnapshot": true, "Index": 8 }), "new snapshot"),
    ] {
        let body = export(merged(objects, json!({ "Tokens": [token(5, json!({}))] })));
        datacenter.put(IMPORT).managed().json(&body).expect(409).await.assert_error("conflict", reason);
        datacenter.get("/v1/acl/token/self").token(&id(1005)).expect(403).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_skipped_token_is_listed_and_unusable() {
    let datacenter = Datacenter::begin().await;
    import(&datacenter, json!({ "Tokens": [token(2, json!({}))] })).await;
    datacenter.delete(&format!("/v1/acl/token/{}", id(2))).managed().ok().await;
    datacenter.put(FINISH).managed().ok().await;

    let cases = [
        (2, json!({}), "deleted in carrack"),
        (3, json!({ "Policies": [{ "ID": id(1) }] }), "not imported"),
        (4, json!({ "SecretID": "hunter2" }), "not a UUID"),
        (5, json!({ "Rules": "key \"\" { policy = \"read\" }" }), "legacy"),
        (6, json!({ "ExpirationTime": "2020-01-01T00:00:00Z" }), "expired"),
        (7, json!({ "AuthMethod": "sso" }), "not imported"),
        (8, json!({ "Partition": "other" }), "partitions"),
    ];
    let tokens = cases.clone().map(|(number, fields, _)| token(number, fields));
    let report = import(
        &datacenter,
        json!({ "Policies": [policy(1, "p", r#"service "a b" { policy = "read" }"#)], "Tokens": tokens }),
    )
    .await;

    assert!(!report.to_string().contains("hunter2"));
    for (number, _, reason) in cases {
        let loss = report["Losses"].as_array().unwrap().iter().find(|loss| loss["Name"] == id(number));
        assert!(loss.is_some_and(|loss| loss.to_string().contains(reason)), "{number}: {report}");
        datacenter.get("/v1/acl/token/self").token(&id(number + 1000)).expect(403).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_can_exchange_names_across_batches() {
    let datacenter = Datacenter::begin().await;
    for is_reversed in [false, true] {
        let name = |number| format!("p{}", if is_reversed { 201 - number } else { number });
        import(
            &datacenter,
            json!({ "Policies": Vec::from_iter((1..=200).map(|number| policy(number, &name(number), ""))) }),
        )
        .await;
    }

    assert_eq!(datacenter.get("/v1/acl/policy/name/p200").managed().ok().await["ID"], id(1));
    assert!(!datacenter.get("/v1/acl/policies").managed().send().await.text.contains("replaced"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_without_a_trust_domain_cannot_replace_an_imported_mesh() {
    let datacenter = Datacenter::begin().await;
    let run = uuid::Uuid::nil();
    let roots = [KeyId([1; 20])].into();
    let migration = Migration { run, consul_index: 0, roots, leaf_ttl: Duration::ZERO, finished_at: None };
    propose(&datacenter, Command::Import(ImportStep::Begin(migration.into()))).await;

    let refused = datacenter.put(IMPORT).managed().json(&export(json!({}))).expect(409).await;
    refused.assert_error("conflict", "different Consul cluster");
}
