//! The device flow, and providers' deviations from RFC 8628.

use super::*;

impl Fixture {
    async fn start_device(&self, changes: Value) -> Result<DeviceAuthorization, OidcError> {
        let defaults = json!({ "device_code": "d", "user_code": "AB-CD", "verification_url": format!("{ISSUER}/go") });
        self.respond("/device", 200, merge(defaults, changes));
        self.oidc.start_device_flow(&self.method, &self.settings).await
    }

    async fn poll(&self) -> Result<DevicePoll, OidcError> {
        self.oidc.poll_device_flow(&self.method, &self.settings, "d", "verifier", || NOW).await
    }
}

#[tokio::test]
async fn the_method_and_the_provider_must_allow_the_flow() {
    let fixture = Fixture::new(json!({ "AllowDeviceFlow": false }));
    assert_refused(fixture.start_device(json!({})).await.map(drop), "AllowDeviceFlow");
    assert_refused(fixture.poll().await, "AllowDeviceFlow");

    let fixture = Fixture::new(json!({}));
    fixture.publish(json!({ "device_authorization_endpoint": null }));
    assert_refused(fixture.start_device(json!({})).await.map(drop), "does not support");
}

#[tokio::test]
async fn a_device_authorization_is_bounded_and_printable() {
    let fixture = Fixture::new(json!({}));
    for (interval, seconds) in [(json!(null), 5), (json!(0), 5), (json!("7"), 7), (json!(u64::MAX), 60)] {
        assert_eq!(fixture.start_device(json!({ "interval": interval })).await.unwrap().interval.as_secs(), seconds);
    }

    for (field, value) in
        [("user_code", "\u{1b}[2J"), ("verification_uri", "http://idp.example"), ("device_code", &"d".repeat(4096))]
    {
        assert_refused(fixture.start_device(json!({ field: value })).await.map(drop), field);
    }
}

#[tokio::test]
async fn refused_form_credentials_are_retried_in_the_header() {
    let fixture = Fixture::new(json!({}));
    fixture.publish(json!({ "token_endpoint_auth_methods_supported": ["client_secret_basic", "client_secret_post"] }));
    assert_refused(fixture.start_device(json!({ "error": "invalid_client" })).await.map(drop), "invalid_client");

    let has_header = fixture.requests("/device").into_iter().map(|request| request.credentials.is_some());
    assert_eq!(Vec::from_iter(has_header), [false, true]);
}

#[tokio::test]
async fn the_error_code_decides_a_poll_whatever_the_status() {
    let fixture = Fixture::new(json!({}));
    for (status, code, expected) in [
        (400, "authorization_pending", DevicePoll::Pending),
        (428, "authorization_pending", DevicePoll::Pending),
        (403, "slow_down", DevicePoll::SlowDown),
        (429, "", DevicePoll::SlowDown),
    ] {
        fixture.respond("/token", status, json!({ "error": code }));
        assert_eq!(fixture.poll().await.unwrap(), expected);
    }

    for code in ["access_denied", "authorization_declined", "expired_token"] {
        fixture.respond("/token", 400, json!({ "error": code }));
        assert!(matches!(fixture.poll().await, Err(OidcError::Refused(_))), "{code}");
    }

    fixture.issue(json!({ "aud": "other" }));
    assert_refused(fixture.poll().await, "`aud`");
    fixture.issue(json!({}));
    assert!(matches!(fixture.poll().await, Ok(DevicePoll::Approved(person)) if person.subject == "u1"));
}
