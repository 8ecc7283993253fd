//! Tests the details on which Consul's Go client depends.
//! Also generates the tables of supported and unsupported routes in `docs/reference/consul-api.md`.

use std::fmt::Write as _;

use carrack_agent_api::http as agent_api;
use carrack_api::http::routes::ROUTES;
use carrack_http::{
    paths::{BOOTSTRAP, is_forwarded_to_server},
    unsupported::UNSUPPORTED_PREFIXES,
};
use serde_json::json;

use super::datacenter::Datacenter;
use crate::{
    manual_tables::{expect_tables, prose},
    tests::manual::code,
};

#[test]
fn consul_api_page_lists_supported_and_unsupported_routes() {
    let mut supported =
        String::from("| route | on an agent | supports `?dc=` | `?filter=` fields |\n|---|---|---|---|\n");
    let is_consuls = |path: &str| path.starts_with("/v1/") && !path.starts_with("/v1/carrack/");
    for route in ROUTES.iter().filter(|route| is_consuls(route.path) && !route.is_vault_api) {
        let is_known_to_agents = agent_api::ROUTES.iter().any(|(_, path, _)| *path == route.path);
        let by_agent = match (is_known_to_agents, is_forwarded_to_server(route.path)) {
            (true, _) => "served from memory",
            (false, true) => "forwarded to a server",
            (false, false) => "not available",
        };
        // Another datacenter would reject a bootstrap, which is meant for the server's own host.
        let supports_dc = if route.is_forwardable && route.path != BOOTSTRAP { "yes" } else { "no" };
        let rows: Vec<String> = route.rows.iter().map(|field| code(field)).collect();
        writeln!(supported, "| `{} {}` | {by_agent} | {supports_dc} | {} |", route.method, route.path, rows.join(", "))
            .unwrap();
    }

    let mut missing = String::from("| path prefix | unsupported feature |\n|---|---|\n");
    for (prefix, feature) in UNSUPPORTED_PREFIXES {
        writeln!(missing, "| {} | {} |", code(prefix), prose(feature)).unwrap();
    }

    expect_tables("reference/consul-api.md", &[("routes", supported), ("missing", missing)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn metric_counts_are_json_integers() {
    let datacenter = Datacenter::begin().await;
    let metrics = datacenter.get("/v1/agent/metrics").managed().ok().await;

    for kind in ["Counters", "Samples"] {
        assert_ne!(metrics[kind], json!([]));
        assert!(metrics[kind].as_array().unwrap().iter().all(|entry| entry["Count"].is_u64()), "{metrics}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn jwt_auth_methods_drop_empty_browser_settings() {
    let datacenter = Datacenter::begin().await;
    let key = rcgen::KeyPair::generate().unwrap().public_key_pem();
    let mut method = json!({ "Name": "platform", "Type": "jwt", "Config": {
        "JWTValidationPubKeys": [key], "OIDCClientID": "", "OIDCClientSecret": "", "OIDCClientAssertion": null,
        "OIDCClientUsePKCE": false, "AllowedRedirectURIs": [],
    }});

    let stored = datacenter.put("/v1/acl/auth-method").managed().json(&method).ok().await;
    assert_eq!(stored["Config"], json!({ "JWTValidationPubKeys": [key] }));

    method["Config"]["OIDCClientSecret"] = json!("secret");
    datacenter.put("/v1/acl/auth-method").managed().json(&method).expect(400).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_object_has_an_index_to_block_on() {
    let datacenter = Datacenter::begin().await;

    for path in [
        "/v1/connect/intentions/exact?source=web&destination=db",
        "/v1/config/service-intentions/db",
        "/v1/acl/policy/name/missing",
        "/v1/acl/role/name/missing",
        "/v1/acl/auth-method/missing",
        "/v1/namespace/missing",
        "/v1/query/11111111-2222-3333-4444-555555555555",
    ] {
        let response = datacenter.get(path).managed().expect(404).await;
        assert_eq!(response.code(), "not_found", "{path}");
        assert!(response.index() > 0, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn config_entries_can_be_filtered() {
    let datacenter = Datacenter::begin().await;
    for (name, source, meta) in [("db", "web", json!({ "owner": "sales" })), ("cache", "api", json!({}))] {
        let sources = json!([{ "Name": source, "Action": "allow" }]);
        let entry = json!({ "Kind": "service-intentions", "Name": name, "Sources": sources, "Meta": meta });
        datacenter.put("/v1/config").managed().json(&entry).ok().await;
    }
    let expected = datacenter.get("/v1/config/service-intentions/db").managed().ok().await;

    for filter in ["Name==db", "Meta.owner==sales", "Sources.Name==web"] {
        let path = format!("/v1/config/service-intentions?filter={filter}");
        assert_eq!(datacenter.get(&path).managed().ok().await, json!([expected]), "{filter}");
    }
}
