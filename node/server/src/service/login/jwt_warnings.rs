//! Warnings about `jwt` auth methods whose settings are valid but probably not intended.

use carrack_authority::{State, access::login::AuthMethod};
use carrack_integrations::auth::jwt::JwtMethod;

use super::verifier::Platform;

/// Returns the warning to include in the response when a `jwt` auth method is written. Returns `None` for other method
/// types.
pub fn on_write(method: &AuthMethod) -> Option<String> {
    let settings = jwt_settings(method)?;
    settings.static_key_warning().or_else(|| any_audience_warning(method, &settings))
}

/// Returns one `status` problem for each auth method that accepts tokens for any audience.
pub fn problems(state: &State) -> Vec<String> {
    state
        .access()
        .logins()
        .methods()
        .filter_map(|method| any_audience_warning(method, &*jwt_settings(method)?))
        .collect()
}

/// Returns the settings of a `jwt` auth method. Unreadable settings produce no warning here, because every login with
/// that method reports the error.
pub(super) fn jwt_settings(method: &AuthMethod) -> Option<Box<JwtMethod>> {
    match Platform::for_method(method) {
        Ok(Platform::Jwt(settings)) => Some(settings),
        _ => None,
    }
}

fn any_audience_warning(method: &AuthMethod, settings: &JwtMethod) -> Option<String> {
    settings.accepts_any_audience().then(|| {
        format!(
            "the auth method `{}` has OIDCDiscoveryURL but no BoundAudiences, so it accepts tokens that the provider \
             issued for any other application; set BoundAudiences in its Config",
            method.name
        )
    })
}
