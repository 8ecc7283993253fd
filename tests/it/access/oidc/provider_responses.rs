//! A server verifies each response of the provider: discovery, the code exchange, the ID token and UserInfo.

use carrack_tests::oidc::{Behavior, CLIENT_ID, Endpoint, Fault, MockProvider, Signature};
use serde_json::{Value, json};

use super::{Fixture, expect_ok, expect_provider_unavailable, expect_refusal, id_token_with, person_with};

const RESPONSE_BYTES_MAX: usize = 1 << 20;

#[test]
fn only_valid_provider_responses_sign_a_person_in() {
    let mut fixture = Fixture::start();
    let tokens_before = fixture.token_count();

    check_invalid_id_tokens(&fixture);
    check_failed_exchanges(&fixture);
    check_missing_groups(&fixture);
    assert_eq!(fixture.token_count(), tokens_before);

    check_valid_variants(&fixture);
    check_method_restrictions(&fixture);
    check_client_authentication(&mut fixture);
    check_discovery(&mut fixture);
}

fn check_invalid_id_tokens(fixture: &Fixture) {
    for (claims, reason) in [
        (json!({ "iss": format!("{}/other", fixture.provider.issuer) }), "`iss`"),
        (json!({ "iss": null }), "`iss`"),
        (json!({ "exp": 1000 }), "expired"),
        (json!({ "exp": null }), "`exp`"),
        (json!({ "nonce": "another" }), "`nonce`"),
        (json!({ "nonce": null }), "`nonce`"),
        (json!({ "sub": "" }), "`sub`"),
        (json!({ "sub": null }), "`sub`"),
        (json!({ "aud": "another" }), "aud"),
        (json!({ "aud": null }), "aud"),
        (json!({ "aud": [CLIENT_ID, "another"], "azp": "another" }), "`azp`"),
    ] {
        expect_refusal(&fixture.sign_in_with("sso", id_token_with(claims)), 403, reason);
    }

    for (signature, reason) in [(Signature::WrongKey, "signature"), (Signature::Missing, "none")] {
        expect_refusal(&fixture.sign_in_with("sso", Behavior { signature, ..Behavior::default() }), 403, reason);
    }
}

fn check_failed_exchanges(fixture: &Fixture) {
    let failing = |fault| Behavior::with_fault(Endpoint::Token, fault);

    for (behavior, reason) in [
        (failing(Fault::Status(500)), "500"),
        (failing(Fault::Status(200)), "JSON"),
        (failing(Fault::Redirect), "307"),
        (failing(Fault::Disconnect), "token endpoint failed"),
        (failing(Fault::PadTo(RESPONSE_BYTES_MAX + 1)), "more than 1048576 bytes"),
        (Behavior { token_response: json!({ "id_token": null }), ..Behavior::default() }, "id_token"),
    ] {
        let exchanges_before = fixture.provider.request_count(Endpoint::Token);
        expect_provider_unavailable(&fixture.sign_in_with("sso", behavior), reason);
        assert_eq!(fixture.provider.request_count(Endpoint::Token), exchanges_before + 1, "{reason}");
    }

    assert_eq!(fixture.provider.request_count(Endpoint::Unknown), 0, "the server followed a redirect");
}

/// Groups that the server cannot read must not satisfy a `not in` selector.
fn check_missing_groups(fixture: &Fixture) {
    fixture.bind("sso", "contractors not in list.groups", "payroll");
    let without_groups = || id_token_with(json!({ "groups": null }));

    for fault in [Fault::Status(500), Fault::Status(200), Fault::Redirect, Fault::PadTo(RESPONSE_BYTES_MAX + 1)] {
        let behavior = Behavior { fault: Some((Endpoint::UserInfo, fault)), ..without_groups() };
        expect_provider_unavailable(&fixture.sign_in_with("sso", behavior), "UserInfo");
    }

    let deferred = json!({ "groups": null, "_claim_names": { "groups": "source" } });
    for (behavior, reason) in [
        (Behavior { user_info: json!({ "sub": "id-bob" }), ..without_groups() }, "`sub`"),
        (Behavior { user_info: json!({ "sub": null }), ..without_groups() }, "`sub`"),
        (person_with(&deferred), "groups"),
        (Behavior { user_info: deferred, ..without_groups() }, "groups"),
    ] {
        expect_refusal(&fixture.sign_in_with("sso", behavior), 403, reason);
    }
}

fn check_valid_variants(fixture: &Fixture) {
    fixture.create_method("variants", &Value::Null);
    let only_in_user_info = || id_token_with(json!({ "email": null, "email_verified": null, "groups": null }));
    let unverified = json!({ "email_verified": false });

    for (behavior, name) in [
        (only_in_user_info(), "alice@example.com"),
        (id_token_with(json!({ "aud": ["another", CLIENT_ID], "azp": CLIENT_ID })), "alice@example.com"),
        (Behavior::with_fault(Endpoint::Token, Fault::PadTo(RESPONSE_BYTES_MAX)), "alice@example.com"),
        (Behavior::with_fault(Endpoint::UserInfo, Fault::Status(500)), "alice@example.com"),
        (person_with(&json!({ "email": null })), "id-alice"),
        (person_with(&unverified), "id-alice"),
        (Behavior { user_info: unverified, ..only_in_user_info() }, "id-alice"),
    ] {
        let token = expect_ok(&fixture.sign_in_with("variants", behavior.clone()));
        assert_eq!(token["Person"]["Name"], name, "{behavior:?}");
    }
}

fn check_method_restrictions(fixture: &Fixture) {
    fixture.create_method("strong", &json!({ "OIDCACRValues": ["mfa"] }));
    expect_refusal(&fixture.sign_in("strong"), 403, "`acr`");
    expect_refusal(&fixture.sign_in_with("strong", id_token_with(json!({ "acr": "password" }))), 403, "`acr`");
    expect_ok(&fixture.sign_in_with("strong", id_token_with(json!({ "acr": "mfa" }))));

    fixture.create_method("bound", &json!({ "BoundAudiences": ["mesh"] }));
    expect_refusal(&fixture.sign_in("bound"), 403, "aud");
    expect_refusal(&fixture.sign_in_with("bound", id_token_with(json!({ "aud": "mesh" }))), 403, "aud");
    expect_ok(&fixture.sign_in_with("bound", id_token_with(json!({ "aud": ["mesh", CLIENT_ID] }))));

    fixture.create_method("rsa", &json!({ "JWTSupportedAlgs": ["RS256"] }));
    expect_refusal(&fixture.sign_in("rsa"), 403, "ES256");
}

fn check_client_authentication(fixture: &mut Fixture) {
    fixture.create_method("public", &json!({ "OIDCClientSecret": null }));
    expect_provider_unavailable(&fixture.sign_in("public"), "invalid_client");
    expect_ok(&fixture.sign_in_with("public", Behavior { client_secret: None, ..Behavior::default() }));

    let discovery = json!({ "token_endpoint_auth_methods_supported": ["client_secret_post"] });
    fixture.replace_provider("form", Behavior { discovery, ..Behavior::default() });
    expect_ok(&fixture.sign_in("form"));
}

fn check_discovery(fixture: &mut Fixture) {
    let other = MockProvider::start();
    fixture.create_method("untrusted", &json!({ "OIDCDiscoveryCACert": other.ca }));
    expect_provider_unavailable(&fixture.sign_in("untrusted"), "certificate");

    let discovering = |discovery| Behavior { discovery, ..Behavior::default() };
    let not_https = other.issuer.replace("https", "http");
    for (method, behavior, reason) in [
        ("down", Behavior::with_fault(Endpoint::Discovery, Fault::Status(502)), "502"),
        ("keyless", Behavior::with_fault(Endpoint::Keys, Fault::Status(404)), "404"),
        ("misnamed", discovering(json!({ "issuer": other.issuer })), "issuer"),
        ("incomplete", discovering(json!({ "token_endpoint": null })), "token_endpoint"),
        ("plain-page", discovering(json!({ "authorization_endpoint": not_https })), "authorization_endpoint"),
        ("plain-exchange", discovering(json!({ "token_endpoint": not_https })), "token_endpoint"),
    ] {
        fixture.replace_provider(method, behavior);
        expect_provider_unavailable(&fixture.sign_in(method), reason);
    }
}
