//! Objects that Consul accepts, and that carrack must translate, skip or merge with its own settings.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use super::{IMPORT, export, id, import, jwt_method, merged, plan, policy, token};
use crate::tests::datacenter::Datacenter;

fn assert_has(report: &Value, section: &str, text: &str) {
    assert!(report[section].to_string().contains(text), "{section} lacks `{text}`: {report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_field_stops_the_import_until_it_is_ignored() {
    let datacenter = Datacenter::begin().await;
    let identity = json!([{ "ServiceName": "web", "Datacenters": ["dc9"], "EmptyLater": "" }]);
    let mut objects = json!({
        "AuthMethods": [merged(jwt_method(), json!({ "TokenNameFormat": "${auth_method_name}" }))],
        "Tokens": [token(1, json!({ "Name": "deploy", "ServiceIdentities": identity, "Datacenters": ["dc1"], "BoundCIDRs": ["::1/128"] }))],
        "ServiceIntentions": [{ "Name": "db", "Sources": [{ "Name": "web", "Action": "allow", "OnlyOnWeekdays": true }] }],
    });

    let report = plan(&datacenter, objects.clone()).await;
    assert_eq!(report["Conflicts"].as_array().unwrap().len(), 3, "{report}");
    let fields = ["BoundCIDRs", "Datacenters", "OnlyOnWeekdays"];
    fields.iter().for_each(|field| assert_has(&report, "Conflicts", &format!("`{field}`")));

    objects["Options"] = json!({ "IgnoredFields": fields });
    assert_has(&import(&datacenter, objects).await, "Losses", "`BoundCIDRs` is ignored");
    let stored = datacenter.get("/v1/acl/token/self").token(&id(1001)).ok().await;
    assert_eq!(stored["ServiceIdentities"][0]["Datacenters"], json!(["dc9"]));
    datacenter.get("/v1/acl/auth-method/ci").managed().ok().await;
    datacenter.put("/v1/acl/token").managed().json(&json!({ "Name": "deploy" })).ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_plan_has_pattern_warnings_and_skips_nothing_because_of_them() {
    let datacenter = Datacenter::begin().await;

    // The word `partition` in the warning must not be mistaken for a `partition` block.
    let denial = policy(1, "denial", r#"service "partition-*" { policy = "deny" }"#);
    let mut method = jwt_method();
    method["Config"]["BoundAudiences"] = json!(["*"]);
    let jwt = json!({ "Providers": [{ "Name": "sso", "VerifyClaims": [{ "Path": ["sub"], "Value": "ci-*" }] }] });
    let objects = json!({
        "Policies": [merged(denial, json!({ "Namespace": "default" }))],
        "AuthMethods": [method],
        "BindingRules": [{ "ID": id(2), "AuthMethod": "ci", "BindType": "service", "BindName": "web-*" }],
        "ServiceIntentions": [{ "Name": "db", "JWT": jwt, "Sources": [{ "Name": "web", "Action": "allow" }] }],
    });

    let report = plan(&datacenter, objects).await;
    for expected in ["matches no service", "BoundAudiences", "BindName", "JWT claim value"] {
        assert_has(&report, "Warnings", expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn intentions_are_translated_skipped_or_imported_as_a_deny() {
    let datacenter = Datacenter::begin().await;
    let allow = |name: &str, http: Value| json!({ "Name": name, "Permissions": [{ "Action": "allow", "HTTP": http }] });
    let mut objects = json!({ "ServiceIntentions": [{ "Name": "db", "Sources": [
        allow("web", json!({ "PathRegex": r"/[\w-.]+", "Header": [{ "Name": ":authority", "Exact": "db" }] })),
        { "Name": "web", "Peer": "other", "Action": "deny" },
        { "Name": "web", "SamenessGroup": "all", "Action": "deny" },
        allow("api", json!({ "Header": [{ "Name": ":scheme", "Exact": "https" }] })),
    ] }] });

    let refused = datacenter.put(IMPORT).managed().json(&export(objects.clone())).expect(409).await;
    refused.assert_error("conflict", "--deny-unsupported-intentions");

    objects["Options"] = json!({ "DenyUnsupportedIntentions": true });
    assert_has(&import(&datacenter, objects).await, "Losses", "for a peer");
    let sources = &datacenter.get("/v1/config/service-intentions/db").managed().ok().await["Sources"];
    let http = json!({ "PathRegex": r"/[\w\-.]+", "Header": [{ "Name": "Host", "Exact": "db" }] });
    assert_eq!(
        (&sources[0]["Permissions"][0]["HTTP"], &sources[1]["Action"], &sources[2]),
        (&http, &json!("deny"), &Value::Null)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_lose_their_partition_block_and_rules_that_cover_more_are_reported() {
    let datacenter = Datacenter::begin().await;
    let rules = r#"partition "default" { service "web" { policy = "write" } service "Db" { policy = "read" } }"#;
    let method = merged(jwt_method(), json!({ "Config": { "JWKSURL": "http://keys.example/" } }));
    let report = import(
        &datacenter,
        json!({
            "Policies": [merged(policy(1, "inject", rules), json!({ "Namespace": "default" }))],
            "Tokens": [token(2, json!({ "Policies": [{ "ID": id(1) }] }))],
            "AuthMethods": [method],
            "ServiceIntentions": [{ "Name": "WEB", "Sources": [{ "Name": "api", "Action": "allow" }] }],
        }),
    )
    .await;

    datacenter.get("/v1/agent/connect/ca/leaf/web").token(&id(1002)).expect(200).await;
    assert_has(&report, "Warnings", "of `web` also covers `WEB`");
    assert_has(&report, "Warnings", "of `Db` also covers `db`");
    assert_has(&report, "Losses", "change JWKSURL to an https:// URL");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_import_keeps_carracks_own_settings_and_lists_the_changed_fields() {
    let datacenter = Datacenter::begin().await;
    let reviewer =
        [r#"{"alg":"RS256"}"#, r#"{"sub":"consul"}"#, "signature"].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part));
    let config = json!({ "Host": "https://localhost:1", "ServiceAccountJWT": reviewer.join(".") });
    let mut objects = json!({ "AuthMethods": [{ "Name": "k8s", "Type": "kubernetes", "Config": config }] });
    assert_has(&import(&datacenter, objects.clone()).await, "Warnings", "Consul's reviewer token");

    let path = "/v1/acl/auth-method/k8s";
    let mut method = datacenter.get(path).managed().ok().await;
    let own = json!({ "PublishServerCATo": ["shop"], "BoundAudiences": ["carrack"], "Timeout": "2s", "AllowServiceNameAnnotation": false });
    method["Config"] = merged(method["Config"].clone(), own);
    let method = merged(method, json!({ "MaxTokenTTL": "10m", "NamespaceRules": [{ "BindNamespace": "shop" }] }));
    datacenter.put(path).managed().json(&method).ok().await;

    let before = datacenter.get(path).managed().ok().await;
    assert_eq!(import(&datacenter, objects.clone()).await["Changes"], json!([]));
    assert_eq!(datacenter.get(path).managed().ok().await, before);

    objects["AuthMethods"][0]["Description"] = "pods".into();
    objects["AuthMethods"][0]["Config"]["Host"] = "https://localhost:2".into();
    assert_eq!(import(&datacenter, objects).await["Changes"][0]["Fields"], json!(["Config.Host", "Description"]));
    assert_eq!(datacenter.get(path).managed().ok().await["Config"]["PublishServerCATo"], json!(["shop"]));
}
