//! Deeply nested input is rejected on every route. A stack overflow would abort the test process, whose threads have
//! the same 2 MiB stack as a server's workers.

use base64::{Engine, engine::general_purpose::STANDARD};
use carrack_api::http::routes::ROUTES;
use carrack_authority::{
    key::{Der, KeyKind},
    x509::{der, pem},
};
use carrack_base::keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory};
use serde_json::{Value, json};

use super::{
    datacenter::Datacenter,
    security::{concrete, method},
};

/// Nested SEQUENCEs: small enough for a CSR, for a certificate, and for a request body, and in BER's indefinite form.
fn nested_encodings() -> [Der; 4] {
    let nest = |depth| (0..depth).fold(vec![5, 0], |inner, _| der::write(0x30, &[&inner]));
    [nest(2000), nest(4000), nest(11_000), [[0x30, 0x80].repeat(2000), vec![0; 4000]].concat()].map(Der::from)
}

/// Expects a 400 whose message shows that the nested field was the reason.
async fn expect_rejected(datacenter: &Datacenter, path: &str, body: Value, reason: &str) {
    let response = datacenter.put(path).managed().json(&body).expect(400).await;
    assert!(response.text.contains(reason), "{path}: {}", response.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_der_is_rejected_wherever_a_csr_certificate_or_key_is_expected() {
    const CA: &str = "/v1/connect/ca/configuration";
    const METHOD: &str = "/v1/acl/auth-method";
    const URL: &str = "https://127.0.0.1:1";

    let datacenter = &Datacenter::begin().await;
    let key = AwsLcKeyFactory.generate(KeyKind::EcP256).unwrap().to_pem();
    datacenter.put("/v1/carrack/ca/root-request").managed().json(&json!({})).ok().await;

    for nested in nested_encodings() {
        let csr = pem::encode(pem::CERTIFICATE_REQUEST, &nested);
        let certificate = pem::encode(pem::CERTIFICATE, &nested);
        let ca = |config| json!({ "Provider": "consul", "Config": config });
        let auth = |kind, config| json!({ "Name": "nested", "Type": kind, "Config": config });
        let bundle = json!({ "keys": [{ "use": "x509-svid", "x5c": [STANDARD.encode(nested.as_bytes())] }] });
        let client = "spiffe://example.org/ns/default/dc/dc1/svc/web";
        let question = json!({ "Target": "db", "ClientCertURI": client, "ClientCert": certificate });
        let kubernetes = json!({ "Host": URL, "CACert": certificate, "ServiceAccountJWT": "a.b.c" });
        let discovery = json!({ "OIDCDiscoveryURL": URL, "OIDCDiscoveryCACert": certificate });

        let mut cases = vec![
            ("/v1/carrack/sign", json!({ "Csr": csr }), "CSR"),
            ("/v1/pki/sign/web", json!({ "csr": csr }), "CSR"),
            ("/v1/agent/connect/authorize", question, "ClientCert"),
            ("/v1/carrack/ca/root-certificate", json!({ "Certificates": certificate }), "certificate"),
            ("/v1/carrack/bundles/other.example", json!({ "Bundle": bundle }), "bundle is invalid"),
            (CA, ca(json!({ "PrivateKey": *key, "RootCert": certificate })), "certificate"),
            (METHOD, auth("kubernetes", kubernetes), "CA certificate"),
            (METHOD, auth("jwt", json!({ "JWKSURL": URL, "JWKSCACert": certificate })), "CA certificate"),
            (METHOD, auth("jwt", discovery), "CA certificate"),
        ];
        for label in ["PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"] {
            cases.push((CA, ca(json!({ "PrivateKey": pem::encode(label, &nested) })), "key"));
        }

        for (path, body, reason) in cases {
            expect_rejected(datacenter, path, body, reason).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_json_and_hcl_do_not_overflow_the_stack_on_any_route() {
    let datacenter = &Datacenter::begin().await;

    // 120 levels pass serde_json's limit of 128 and reach the handlers.
    for depth in [120, 10_000] {
        let body = format!("{}1{}", r#"{"a":"#.repeat(depth), "}".repeat(depth));
        for route in ROUTES.iter().filter(|route| matches!(method(route), "PUT" | "POST")) {
            let response = datacenter.ask(method(route), &concrete(route)).managed().body(body.clone()).send().await;
            assert_ne!(response.status, 500, "{}: {}", route.path, response.text);
        }
    }

    for rules in ["a {".repeat(10_000), format!("a = {}", "[".repeat(30_000))] {
        expect_rejected(datacenter, "/v1/acl/policy", json!({ "Name": "nested", "Rules": rules }), "nested").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_regular_expressions_are_compiled_up_to_the_limit_and_rejected_beyond_it() {
    let datacenter = &Datacenter::begin().await;
    let entry = |pattern: String| {
        let permission = json!({ "Action": "allow", "HTTP": { "PathRegex": pattern } });
        json!({ "Kind": "service-intentions", "Name": "db", "Sources": [{ "Name": "web", "Permissions": [permission] }] })
    };
    let groups = |depth| format!("/{}a{}", "(".repeat(depth), ")".repeat(depth));

    datacenter.put("/v1/config").managed().json(&entry(groups(240))).ok().await;
    expect_rejected(datacenter, "/v1/config", entry(groups(400)), "PathRegex").await;
}
