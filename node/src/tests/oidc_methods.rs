//! Auth methods of type `oidc`, and the checks that a sign-in passes before the provider receives a code.

use axum::{Router, routing::get};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use rcgen::{KeyPair, PublicKeyData};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::datacenter::Datacenter;

const METHODS: &str = "/v1/acl/auth-method";
const SSO: &str = "/v1/acl/auth-method/sso";
const AUTH_URL: &str = "/v1/acl/oidc/auth-url";
const CALLBACK: &str = "/v1/acl/oidc/callback";
const REDIRECT_URI: &str = "http://localhost:8550/oidc/callback";
const CLIENT_SECRET: &str = "the-client-secret";
const CLIENT_NONCE: &str = "0123456789abcdef";

/// Starts a provider that serves only its discovery document and keys. Returns an auth method for it.
async fn method_with_provider() -> Value {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let issuer = format!("http://{}", listener.local_addr().unwrap());

    let key = KeyPair::generate().unwrap();
    let coordinate = |start: usize| URL_SAFE_NO_PAD.encode(&key.der_bytes()[start..start + 32]);
    let keys = json!({ "keys": [{ "kty": "EC", "crv": "P-256", "x": coordinate(1), "y": coordinate(33) }] });
    let document = json!({
        "issuer": issuer, "jwks_uri": format!("{issuer}/keys"),
        "authorization_endpoint": format!("{issuer}/auth"), "token_endpoint": format!("{issuer}/token"),
    });

    let router = Router::new()
        .route("/keys", get(keys.to_string()))
        .route("/.well-known/openid-configuration", get(document.to_string()));
    tokio::spawn(async move { axum::serve(listener, router).await });

    json!({ "Name": "sso", "Type": "oidc", "Config": {
        "OIDCDiscoveryURL": issuer, "OIDCClientID": "carrack", "OIDCClientSecret": CLIENT_SECRET,
        "AllowedRedirectURIs": [REDIRECT_URI], "OIDCScopes": ["email"],
    }})
}

async fn write(datacenter: &Datacenter, path: &str, body: &Value) -> Value {
    datacenter.put(path).managed().json(body).ok().await
}

fn with_field(body: &Value, name: &str, value: Value) -> Value {
    let mut body = body.clone();
    body[name] = value;
    body
}

#[tokio::test(flavor = "multi_thread")]
async fn a_method_has_defaults_and_its_secret_is_hidden_and_resealed() {
    let datacenter = Datacenter::begin().await;
    let written = write(&datacenter, METHODS, &method_with_provider().await).await;
    assert_eq!(written["MaxTokenTTL"], "8h0m0s");
    assert_eq!(written["TokenLocality"], "global");
    assert_eq!(written["Warning"], Value::Null);

    let reader = datacenter.token_with_rules("reader", r#"acl = "read""#).await;
    let hidden = datacenter.get(SSO).token(&reader).ok().await;
    assert_eq!(hidden["Config"]["OIDCClientSecret"], "<hidden>");
    assert_eq!(write(&datacenter, SSO, &with_field(&hidden, "MaxTokenTTL", json!("0s"))).await, written);

    let recipients = json!({ "Recipients": ["age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"] });
    write(&datacenter, "/v1/carrack/ca/recovery-key", &recipients).await;
    let resealed = datacenter.get(SSO).managed().ok().await;
    assert_ne!(resealed["ModifyIndex"], written["ModifyIndex"]);
    assert_eq!(resealed["Config"]["OIDCClientSecret"], CLIENT_SECRET);
}

#[tokio::test(flavor = "multi_thread")]
async fn bearer_logins_are_refused_and_broad_access_gets_warnings() {
    let datacenter = Datacenter::begin().await;
    let method = method_with_provider().await;
    write(&datacenter, METHODS, &method).await;

    let login = json!({ "AuthMethod": "sso", "BearerToken": "a.b.c" });
    for (path, body) in [
        ("/v1/acl/login", &login),
        ("/v1/carrack/agent-login", &login),
        ("/v1/carrack/acl/binding-test", &login),
        ("/v1/auth/sso/login", &json!({ "role": "web", "jwt": "a.b.c" })),
    ] {
        let refused = datacenter.ask("POST", path).managed().json(body).expect(400).await;
        assert!(refused.text.contains("does not accept bearer tokens"), "{path}: {}", refused.text);
    }

    let rule = json!({ "AuthMethod": "sso", "BindType": "service", "BindName": "web" });
    assert!(write(&datacenter, "/v1/acl/binding-rule", &rule).await["Warning"].to_string().contains("every account"));

    for (audiences, is_shared) in [(json!([]), true), (json!(["carrack"]), true), (json!(["ci"]), false)] {
        let config = json!({ "OIDCDiscoveryURL": method["Config"]["OIDCDiscoveryURL"], "BoundAudiences": audiences });
        for body in [&json!({ "Name": "ci", "Type": "jwt", "Config": config }), &method] {
            let warning = write(&datacenter, METHODS, body).await["Warning"].to_string();
            assert_eq!(warning.contains("leaked ID token"), is_shared, "{audiences}: {warning}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_is_bound_to_its_client_flow_and_auth_method() {
    let datacenter = Datacenter::begin().await;
    let method = method_with_provider().await;
    write(&datacenter, METHODS, &method).await;
    let post = |path: &str, body: &Value| datacenter.ask("POST", path).json(body);

    let start = json!({ "AuthMethod": "sso", "RedirectURI": REDIRECT_URI, "ClientNonce": CLIENT_NONCE });
    for (field, value) in [("ClientNonce", json!("short")), ("Meta", json!({ "oidc.name": "root" }))] {
        post(AUTH_URL, &with_field(&start, field, value)).expect(400).await.assert_error("bad_request", field);
    }

    let started = post(AUTH_URL, &start).ok().await;
    let state = started["AuthURL"].as_str().unwrap().split('&').find_map(|pair| pair.strip_prefix("state=")).unwrap();
    let callback = json!({ "AuthMethod": "sso", "State": state, "Code": "code", "ClientNonce": CLIENT_NONCE });
    for (field, reason) in [("ClientNonce", "ClientNonce"), ("State", "modified"), ("AuthMethod", "another auth")] {
        let changed = with_field(&callback, field, json!("a-different-value"));
        post(CALLBACK, &changed).expect(403).await.assert_error("permission_denied", reason);
    }
    post("/v1/carrack/oidc/device/token", &json!({ "State": state })).expect(403).await;

    // The unchanged callback reaches the provider, which has no token endpoint.
    assert_eq!(post(CALLBACK, &callback).expect(503).await.reason(), "platform_unavailable");

    datacenter.delete(SSO).managed().ok().await;
    write(&datacenter, METHODS, &method).await;
    post(CALLBACK, &callback).expect(403).await.assert_error("permission_denied", "created again");
}
