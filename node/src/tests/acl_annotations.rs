//! Reads that reproduce the written form of ACL objects, readable token secrets, and the read-only policy.

use serde_json::{Value, json};

use super::datacenter::Datacenter;

const SETTING: &str = "/v1/carrack/acl/token-secrets";

async fn create_token(datacenter: &Datacenter, body: Value) -> (String, Value) {
    let token = datacenter.put("/v1/acl/token").managed().json(&body).ok().await;
    (format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap()), token)
}

fn templated() -> Value {
    json!({
        "Namespace": "default",
        "Partition": "default",
        "ServiceIdentities": [{ "ServiceName": "web" }],
        "TemplatedPolicies": [
            { "TemplateName": "builtin/node", "TemplateVariables": { "Name": "n" }, "Datacenters": ["dc1", "dc2"] },
            { "TemplateName": "builtin/service", "TemplateVariables": { "Name": "web" } },
        ],
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_returns_the_form_of_the_last_write() {
    let datacenter = Datacenter::begin().await;
    let (path, _) = create_token(&datacenter, json!({})).await;

    for body in [templated(), json!({ "ServiceIdentities": [{ "ServiceName": "web" }] })] {
        let written = datacenter.put(&path).managed().json(&body).ok().await;
        let read = datacenter.get(&path).managed().ok().await;
        for field in ["Namespace", "Partition", "ServiceIdentities", "NodeIdentities", "TemplatedPolicies"] {
            assert_eq!([&written[field], &read[field]], [&body[field]; 2], "{field}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_is_readable_only_while_enabled_and_with_acl_write_in_its_namespace() {
    let datacenter = Datacenter::begin().await;
    let set = async |is_readable: bool| {
        datacenter.put(SETTING).managed().json(&json!({ "Readable": is_readable })).ok().await
    };
    let secret = async |path: &str, caller: &str| datacenter.get(path).token(caller).ok().await["SecretID"].clone();

    let (earlier, _) = create_token(&datacenter, json!({})).await;
    set(true).await;
    datacenter.put("/v1/namespace").managed().json(&json!({ "Name": "shop" })).ok().await;
    let (path, token) = create_token(&datacenter, json!({})).await;
    let (in_shop, shop_token) = create_token(&datacenter, json!({ "Namespace": "shop" })).await;
    let shop_admin =
        datacenter.token_with_rules("shop", "acl = \"read\"\nnamespace \"shop\" { acl = \"write\" }").await;
    set(true).await;
    datacenter.put(&path).managed().json(&json!({ "Description": "updated" })).ok().await;

    assert_eq!(secret(&path, &datacenter.management).await, token["SecretID"]);
    assert_eq!(secret(&earlier, &datacenter.management).await, Value::Null);
    assert_eq!(secret(&path, &shop_admin).await, Value::Null);
    assert_eq!(secret(&in_shop, &shop_admin).await, shop_token["SecretID"]);
    assert!(!datacenter.get("/v1/acl/tokens").managed().send().await.text.contains("SecretID"));

    for is_readable in [false, true] {
        set(is_readable).await;
        assert_eq!(secret(&path, &datacenter.management).await, Value::Null);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_built_in_read_only_policy_allows_only_reads() {
    let datacenter = Datacenter::begin().await;
    let policy = datacenter.get("/v1/acl/policy/name/builtin/global-read-only").managed().ok().await;
    let (_, token) = create_token(&datacenter, json!({ "Policies": [{ "Name": policy["Name"] }] })).await;
    assert_eq!(token["Policies"][0]["ID"], "00000000-0000-0000-0000-000000000002");

    for (path, status) in [
        ("/v1/acl/tokens", 200),
        ("/v1/carrack/status", 200),
        ("/v1/agent/connect/ca/leaf/web", 403),
        ("/v1/snapshot", 403),
    ] {
        datacenter.get(path).token(token["SecretID"].as_str().unwrap()).expect(status).await;
    }
    datacenter.delete("/v1/acl/policy/00000000-0000-0000-0000-000000000002").managed().expect(400).await;
}
