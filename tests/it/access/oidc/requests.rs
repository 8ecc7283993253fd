//! Requests that a server refuses without exchanging a code: invalid settings, redirects, states and bearer logins.

use carrack_tests::{
    cluster::Cluster,
    http::put,
    json::text,
    oidc::{CLI_REDIRECT_URI, Endpoint, patched},
    platform::Platform,
    tokens,
};
use serde_json::{Value, json};

use super::{AUTH_URL, CALLBACK, Fixture, auth_url_request, expect_ok, expect_refusal, post};

#[test]
fn invalid_sign_in_requests_and_bare_id_tokens_are_refused() {
    let fixture = Fixture::with_cluster(
        Cluster::builder(1).flags(&["--inject-namespace=shop", "--inject-auth-method=sso"]).form(),
    );

    check_settings(&fixture);
    check_auth_url_fields(&fixture);
    check_redirect_uris(&fixture);
    check_bare_id_token(&fixture);
    check_callback_fields(&fixture);
    check_stale_token_is_ignored(&fixture);
    check_recreated_method(&fixture);
}

fn check_settings(fixture: &Fixture) {
    let uris = |count: usize| Value::from_iter((0..count).map(|number| format!("https://ui.test/{number}")));
    fixture.create_method("many-redirects", &json!({ "AllowedRedirectURIs": uris(64) }));

    for (setting, value) in [
        ("AllowedRedirectURIs", uris(65)),
        ("AllowedRedirectURIs", json!(["not a URL"])),
        ("OIDCClientID", Value::Null),
        ("OIDCDiscoveryURL", Value::Null),
        ("OIDCDiscoveryURL", json!(fixture.provider.issuer.replace("https", "ftp"))),
        ("JWTSupportedAlgs", json!(["none"])),
    ] {
        let method = fixture.method("invalid", &json!({ setting: value }));
        let response = fixture.admin().send("PUT", "/v1/acl/auth-method", Some(&method));
        expect_refusal(&response.expect("the HTTP request failed"), 400, setting);
    }
}

fn check_auth_url_fields(fixture: &Fixture) {
    let start = |fields: &Value| fixture.post(AUTH_URL, &patched(auth_url_request("sso"), fields));
    put(&fixture.admin(), "/v1/acl/auth-method", &Platform::new().method("workloads", &[]));

    for length in [16, 256] {
        expect_ok(&start(&json!({ "ClientNonce": "n".repeat(length) })));
    }

    for (fields, status, reason) in [
        (json!({ "ClientNonce": null }), 400, "ClientNonce"),
        (json!({ "ClientNonce": "n".repeat(15) }), 400, "ClientNonce"),
        (json!({ "ClientNonce": "n".repeat(257) }), 400, "ClientNonce"),
        (json!({ "RedirectURI": null }), 400, "RedirectURI"),
        (json!({ "Meta": { "oidc.name": "bob@example.com" } }), 400, "reserved"),
        (json!({ "Meta": { "note": "n".repeat(2048) } }), 400, "Meta"),
        (json!({ "AuthMethod": "workloads" }), 400, "oidc"),
        (json!({ "AuthMethod": "unknown" }), 403, "unknown"),
    ] {
        expect_refusal(&start(&fields), status, reason);
    }
}

fn check_redirect_uris(fixture: &Fixture) {
    fixture.create_method("redirects", &json!({ "AllowedRedirectURIs": [CLI_REDIRECT_URI, "https://ui.test/back"] }));

    for (uri, status) in [
        ("https://ui.test/back", 200),
        ("http://localhost:49152/oidc/callback", 200),
        ("https://ui.test:8443/back", 400),
        ("http://ui.test/back", 400),
        ("https://ui.test/back/", 400),
        ("https://ui.test/back?next=1", 400),
        ("http://localhost:8550/other", 400),
        ("http://localhost:8550/oidc/callback#fragment", 400),
        ("http://localhost.other.test:8550/oidc/callback", 400),
        ("http://localhost:8550@other.test/oidc/callback", 400),
    ] {
        let response = fixture.post(AUTH_URL, &patched(auth_url_request("redirects"), &json!({ "RedirectURI": uri })));
        assert_eq!(response.status, status, "{uri}: {}", response.body);
    }
}

fn check_bare_id_token(fixture: &Fixture) {
    let node_rule = json!({ "AuthMethod": "sso", "BindType": "node", "BindName": "host-1" });
    put(&fixture.admin(), "/v1/acl/binding-rule", &node_rule);
    let tokens_before = fixture.token_count();

    let id_token = fixture.provider.id_token();
    let login = json!({ "AuthMethod": "sso", "BearerToken": id_token });
    let vault_login = json!({ "jwt": id_token, "role": "web" });
    for (path, body) in [
        ("/v1/acl/login", &login),
        ("/v1/carrack/agent-login", &login),
        ("/v1/carrack/pod-agent-login", &login),
        ("/v1/auth/sso/login", &vault_login),
    ] {
        expect_refusal(&fixture.post(path, body), 400, "oidc");
    }

    assert_eq!(fixture.token_count(), tokens_before);
}

fn check_callback_fields(fixture: &Fixture) {
    fixture.create_method("other", &Value::Null);
    let callback = fixture.authorize("sso");
    let state = text(&callback["State"]);

    let mut altered_state = state.to_owned();
    altered_state.replace_range(50..51, if &state[50..51] == "A" { "B" } else { "A" });

    for (fields, status, reason) in [
        (json!({ "ClientNonce": null }), 400, "ClientNonce"),
        (json!({ "Code": null }), 400, "Code"),
        (json!({ "State": null }), 400, "State"),
        (json!({ "ClientNonce": "the-nonce-of-another-client" }), 403, "ClientNonce"),
        (json!({ "State": altered_state }), 403, "State was modified"),
        (json!({ "State": state[..20] }), 403, "State was modified"),
        (json!({ "State": "A".repeat(2049) }), 403, "State was modified"),
        (json!({ "AuthMethod": "other" }), 403, "auth method"),
        (json!({ "Issuer": format!("{}/other", fixture.provider.issuer) }), 403, "issuer"),
    ] {
        expect_refusal(&fixture.post(CALLBACK, &patched(callback.clone(), &fields)), status, reason);
        assert_eq!(fixture.provider.request_count(Endpoint::Token), 0, "{fields}");
    }

    // The code is still valid, and `Issuer` is optional.
    expect_ok(&fixture.post(CALLBACK, &patched(callback.clone(), &json!({ "Issuer": null }))));
    expect_refusal(&fixture.post(CALLBACK, &callback), 403, "invalid_grant");

    // PKCE ties a code to the state of its own sign-in.
    let mixed = patched(fixture.authorize("sso"), &json!({ "State": state }));
    expect_refusal(&fixture.post(CALLBACK, &mixed), 403, "invalid_grant");
}

fn check_stale_token_is_ignored(fixture: &Fixture) {
    let token = expect_ok(&fixture.sign_in("sso"));
    let client = fixture.admin().with_token(tokens::secret(&token));
    expect_ok(&post(&client, "/v1/acl/logout", &json!({})));

    client.read("/v1/carrack/oidc/methods").expect("failed to list the auth methods");
    let callback = fixture.follow_auth_url("sso", &post(&client, AUTH_URL, &auth_url_request("sso")));
    expect_ok(&post(&client, CALLBACK, &callback));
}

fn check_recreated_method(fixture: &Fixture) {
    let callback = fixture.authorize("sso");
    expect_ok(&fixture.admin().send("DELETE", "/v1/acl/auth-method/sso", None).expect("the HTTP request failed"));
    fixture.create_method("sso", &Value::Null);

    expect_refusal(&fixture.post(CALLBACK, &callback), 403, "auth method");
}
