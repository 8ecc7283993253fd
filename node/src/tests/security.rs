//! Checks the HTTP API for vulnerabilities that were found in other products (`docs/reference/advisories.md`).

use carrack_api::http::{
    request::authorization::RoutePermission,
    routes::{ROUTES, Route},
};
use carrack_authority::access::acl::token::secret_digest;
use carrack_http::request::body::{BODY_BYTES_MAX, POLICY_BODY_BYTES_MAX};
use serde_json::json;
use uuid::Uuid;

use super::{
    datacenter::{Datacenter, TestResponse},
    permissions::LOGOUT_ROUTES,
};

pub(super) fn concrete(route: &Route) -> String {
    let path =
        route.path.replace("{service}", "web").replace("{name}", "global-management").replace("{member}", "absent");
    let path = path.replace("{mount}", "pki").replace("{state}", "any");
    path.replace("{accessor}", "11111111-2222-3333-4444-555555555555")
        .replace("{id}", "11111111-2222-3333-4444-555555555555")
}

pub(super) fn method(route: &Route) -> &'static str {
    match route.method.as_str() {
        "GET" => "GET",
        "POST" => "POST",
        "PUT" => "PUT",
        "DELETE" => "DELETE",
        other => panic!("{other} is not a method of the table"),
    }
}

/// CVE-2020-7955: endpoints without authorisation.
#[tokio::test(flavor = "multi_thread")]
async fn every_route_rejects_a_caller_without_its_permission() {
    let datacenter = Datacenter::begin().await;
    let weak = datacenter.put("/v1/acl/token").managed().json(&json!({})).ok().await["SecretID"].clone();
    let weak = weak.as_str().unwrap();
    let unknown = "99999999-8888-7777-6666-555555555555";

    for route in ROUTES.iter() {
        let request = || datacenter.ask(method(route), &concrete(route));
        let anonymous = request().send().await;
        let weak = request().token(weak).send().await;
        let unknown = request().token(unknown).send().await;

        let context = format!("{} {}", route.method, route.path);
        match route.permission {
            RoutePermission::Public => assert!(!unknown.sentence().starts_with("ACL not found"), "{context}"),
            permission => {
                assert_eq!((anonymous.status.as_u16(), unknown.status.as_u16()), (403, 403), "{context}");
                let refusal = anonymous.sentence();
                assert!(refusal.starts_with("Permission denied: anonymous token"), "{context}: {refusal}");
                assert!(unknown.sentence().starts_with("ACL not found"), "{context}");
                let is_refused = permission != RoutePermission::AnyToken
                    || LOGOUT_ROUTES.contains(&route.path)
                    || route.path == "/v1/carrack/edges/live";
                assert_eq!(weak.status.as_u16() == 403, is_refused, "{context}: {}", weak.text);
            }
        }
    }

    let public: Vec<&str> =
        ROUTES.iter().filter(|route| route.permission == RoutePermission::Public).map(|route| route.path).collect();
    let expected = [
        "/v1/connect/ca/roots",
        "/v1/agent/connect/ca/roots",
        "/v1/acl/bootstrap",
        "/v1/acl/replication",
        "/v1/acl/login",
        "/v1/carrack/oidc/methods",
        "/v1/acl/oidc/auth-url",
        "/v1/acl/oidc/callback",
        "/v1/carrack/oidc/device",
        "/v1/carrack/oidc/device/token",
        "/v1/status/leader",
        "/v1/status/peers",
        "/v1/catalog/datacenters",
        "/v1/carrack/openapi.json",
        "/v1/carrack/agent-login",
        "/v1/carrack/pod-agent-login",
        "/v1/carrack/bundle",
        "/v1/sys/health",
        "/v1/auth/{name}/login",
        "/v1/auth/{name}/login",
        "/v1/{mount}/ca/pem",
        "/v1/{mount}/ca_chain",
        "/v1/{mount}/cert/ca",
        "/.well-known/openid-configuration",
        "/.well-known/jwks.json",
        "/metrics",
        "/livez",
        "/readyz",
    ];
    assert_eq!(public, expected, "a new public route needs a review before it is added to this list");
}

/// CVE-2019-8336: a redaction marker became a secret.
#[tokio::test(flavor = "multi_thread")]
async fn redaction_markers_empty_secrets_and_digests_are_not_valid_tokens() {
    let datacenter = Datacenter::begin().await;
    let digest = secret_digest(&Uuid::try_parse(&datacenter.management).unwrap());
    let digest_prefix = Uuid::from_slice(&digest.0[..16]).unwrap().to_string();
    let path = "/v1/acl/tokens";

    for secret in [
        "<hidden>",
        "anonymous",
        "00000000-0000-0000-0000-000000000000",
        &digest.to_string(),
        &digest_prefix,
        " ",
        "null",
    ] {
        assert_eq!(datacenter.get(path).token(secret).expect(403).await.text, "ACL not found", "{secret}");
        let of_bearer = datacenter.get(path).header("authorization", &format!("Bearer {secret}")).expect(403).await;
        assert!(!of_bearer.text.contains(secret) || secret == " " || secret == "anonymous", "{secret}");
    }

    assert!(datacenter.get(path).token("").expect(403).await.text.starts_with("Permission denied: anonymous token"));
    datacenter.get(path).header("authorization", &format!("bearer {}", datacenter.management)).ok().await;
    datacenter.get(&format!("{path}?token={}", datacenter.management)).ok().await;
}

/// CVE-2025-11374, CVE-2025-11375 (Consul), CVE-2025-12044 (Vault): bodies were read and parsed before any limit.
#[tokio::test(flavor = "multi_thread")]
async fn bodies_are_bounded_before_they_are_parsed() {
    let datacenter = Datacenter::begin().await;
    let large = vec![b'['; BODY_BYTES_MAX + 1];

    let refused = datacenter.put("/v1/acl/token").managed().body(large.clone()).expect(413).await;
    assert_eq!(refused.header("x-carrack-error-code"), "body_too_large");
    assert_eq!(refused.header("connection"), "close");

    // Without a token, the server does not read the body, and announces that it closes the connection.
    let unread = datacenter.put("/v1/acl/token").body(large).expect(403).await;
    assert_eq!(unread.header("connection"), "close");
    assert_eq!(datacenter.put("/v1/acl/token").expect(403).await.header("connection"), "");
    assert_eq!(datacenter.put("/v1/acl/token").managed().body("{").expect(400).await.header("connection"), "");

    let rules = "# \n".repeat(20_000);
    let policy = json!({ "Name": "long", "Rules": rules }).to_string();
    assert!(policy.len() > BODY_BYTES_MAX);
    datacenter.put("/v1/acl/policy").managed().body(policy).ok().await;
    datacenter.put("/v1/acl/policy").managed().body(vec![b' '; POLICY_BODY_BYTES_MAX + 1]).expect(413).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_paths_wrong_methods_and_unsupported_consul_routes_get_distinct_errors() {
    let datacenter = Datacenter::begin().await;
    let unknown = datacenter.get("/v1/nothing").expect(404).await;
    assert_eq!((unknown.code(), unknown.reason()), ("not_found", "unknown_route"));

    let catalog = datacenter.put("/v1/catalog/register").managed().expect(501).await;
    assert!(catalog.text.contains("the service catalog"), "{}", catalog.text);
    assert_eq!(catalog.header("x-carrack-error-code"), "not_offered");

    for (verb, path, allowed) in [
        ("POST", "/v1/connect/ca/roots", "GET"),
        ("HEAD", "/v1/connect/ca/roots", "GET"),
        ("DELETE", "/v1/connect/ca/configuration", "GET, PUT"),
        ("GET", "/v1/acl/bootstrap", "PUT"),
        ("POST", "/v1/acl/token/11111111-2222-3333-4444-555555555555", "GET, PUT, DELETE"),
    ] {
        let refused = datacenter.ask(verb, path).managed().expect(405).await;
        assert_eq!(refused.header("allow"), allowed, "{verb} {path}");
    }

    datacenter.get("/v1/acl/policy/name/%ff").managed().expect(400).await;
}

/// DNS rebinding: a page in a browser reaches loopback under its own name.
#[tokio::test(flavor = "multi_thread")]
async fn web_pages_may_not_write() {
    let datacenter = Datacenter::begin_without_tokens().await;
    let refused = datacenter.put("/v1/acl/bootstrap").header("origin", "http://page.example:8500").expect(403).await;
    assert!(!refused.text.contains("SecretID"));
    datacenter.put("/v1/acl/bootstrap").ok().await;
}

/// CVE-2020-28053, CVE-2022-38149: keys and secrets leaked in responses and errors.
#[tokio::test(flavor = "multi_thread")]
async fn secrets_and_keys_appear_only_in_the_response_that_creates_them() {
    let datacenter = Datacenter::begin().await;
    let (secret, accessor) = datacenter.service_token("web").await;
    let leaf = datacenter.get("/v1/agent/connect/ca/leaf/web").token(&secret).ok().await;
    let key = leaf["PrivateKeyPEM"].as_str().unwrap().lines().nth(1).unwrap().to_owned();
    let digest = secret_digest(&Uuid::try_parse(&secret).unwrap()).to_string();

    let assert_clean = |context: &str, response: &TestResponse| {
        for canary in [&secret, &datacenter.management, &key, &digest] {
            assert!(!response.text.contains(canary.as_str()), "{context}: {}", response.text);
            let headers = format!("{:?}", response.headers);
            assert!(!headers.contains(canary.as_str()), "{context}: {headers}");
        }
        assert!(!response.text.contains("PRIVATE KEY"), "{context}: {}", response.text);
    };

    // This route echoes the caller's own token, which Vault's CLI stores.
    let repeats_own = |route: &Route| route.path == "/v1/auth/token/lookup-self";
    for route in ROUTES.iter().filter(|route| route.permission != RoutePermission::ServiceWrite) {
        let path = concrete(route).replace("11111111-2222-3333-4444-555555555555", &accessor);
        if method(route) == "GET" && !repeats_own(route) {
            assert_clean(&path, &datacenter.get(&path).managed().send().await);
        }

        // Misplaced secrets are not echoed from the path, from fields or from malformed bodies.
        let in_path = format!("{path}/{secret}");
        assert_clean(&in_path, &datacenter.ask(method(route), &in_path).managed().send().await);
        for body in
            [json!({ "Config": secret, "Name": 1, "Csr": secret }).to_string(), format!("{{\"SecretID\":\"{secret}\"")]
        {
            let response = datacenter.ask(method(route), &concrete(route)).managed().body(body).send().await;
            if !(repeats_own(route) && response.status == 200) {
                assert_clean(&path, &response);
            }
        }
    }

    let pasted = datacenter.get(&format!("/v1/acl/token/{secret}x")).managed().expect(400).await;
    assert_clean("a secret as accessor", &pasted);
}
