//! Fuzzes the parsers of `oidc` auth methods. The input is tried as a redirect URI, as settings, as a discovery
//! document, as ID token claims, and as a response of the UserInfo and device authorization endpoints.

#![no_main]

use std::{sync::LazyLock, time::Duration};

use carrack_base::jwt::token::VerifiedClaims;
use carrack_fuzz::{NOW, OIDC_CLAIMS, OIDC_CONFIG, accepted};
use carrack_integrations::auth::{
    oidc::{Person, Settings, SettingsDraft, parsing},
    provider_client::ProviderResponse,
};
use libfuzzer_sys::fuzz_target;
use serde_json::{Map, Value};

const ISSUER: &str = "https://issuer.example.org";

static SETTINGS: LazyLock<Settings> = LazyLock::new(|| Settings::from_stored(OIDC_CONFIG).expect("invalid settings"));
static CLAIMS: LazyLock<Map<String, Value>> = LazyLock::new(|| {
    let claims: Map<_, _> = serde_json::from_str(OIDC_CLAIMS).expect("invalid claims");
    identify(claims.clone(), OIDC_CLAIMS.as_bytes()).expect("the seed claims were rejected");
    claims
});

fuzz_target!(|input: &[u8]| {
    let text = String::from_utf8_lossy(input);
    check_redirect_uri(&text);
    check_stored_settings(&text);
    check_device_authorization(input);

    if let Some(person) = identify(CLAIMS.clone(), input) {
        assert_eq!(person.fields["value"]["team"], "web", "UserInfo replaced a claim of the ID token");
    }

    let Ok(document) = serde_json::from_slice::<Value>(input) else { return };
    accepted(SettingsDraft::read(document.clone()));
    for url in parsing::endpoint_urls(ISSUER, &document).into_iter().filter_map(accepted) {
        assert!(url.starts_with("https://"));
    }

    if document.as_object().and_then(|claims| identify(claims.clone(), OIDC_CLAIMS.as_bytes())).is_some() {
        assert_eq!(document["iss"], ISSUER);
        assert_eq!(document["nonce"], "n");
    }
});

fn check_redirect_uri(uri: &str) {
    if SETTINGS.allows_redirect_uri(uri) {
        let port = uri.strip_prefix("http://localhost").and_then(|rest| rest.strip_suffix("/callback"));
        let port = port.expect("another host or path was accepted");
        assert!(port.is_empty() || port.strip_prefix(':').is_some_and(|digits| digits.parse::<u16>().is_ok()));
    }
}

fn check_stored_settings(text: &str) {
    let Some(settings) = accepted(Settings::from_stored(text)) else { return };
    let reread = Settings::from_stored(&settings.to_stored()).expect("stored settings cannot be read");
    assert!(reread.has_same_client(&settings));
    assert_eq!(reread.secret, settings.secret);
}

fn check_device_authorization(body: &[u8]) {
    let response = ProviderResponse { status: 200, body: body.into() };
    let Some(device) = accepted(parsing::device_authorization(ISSUER, &response)) else { return };

    assert!(device.verification_uri.starts_with("https://"));
    assert!(!device.user_code.contains(char::is_control));
    assert!((Duration::from_secs(1)..=Duration::from_secs(60)).contains(&device.interval));
}

/// The `jwt` target covers the signature, the times and the audience.
fn identify(all: Map<String, Value>, user_info: &[u8]) -> Option<Person> {
    let audiences = vec!["carrack".into()];
    let claims = VerifiedClaims { issued_at: Some(NOW), not_before: None, expires_at: Some(NOW), audiences, all };
    let user_info = ProviderResponse { status: 200, body: user_info.into() };

    let person = accepted(parsing::person(&SETTINGS, claims, &user_info, "n", NOW))?;
    assert!(!person.name.is_empty() && !person.name.contains(char::is_control));
    Some(person)
}
