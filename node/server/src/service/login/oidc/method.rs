//! Stores and looks up auth methods of type `oidc`.

use std::time::Duration;

use carrack_authority::{
    State,
    access::login::{AuthMethod, OIDC},
    spiffe::Name,
};
use carrack_client::oidc::{CALLBACK_HOSTS, CLI_CALLBACK_PATH, OidcMethodEntry, UI_CALLBACK_PATH};
use carrack_integrations::auth::oidc::{SecretError, Settings, SettingsDraft};

use crate::service::{
    ServiceError,
    login::{
        LoginContext,
        auth_methods::{invalid_method, is_stranded},
        find_method,
    },
};

/// Without a `MaxTokenTTL`, requesting certificates would extend a person's token forever.
const DEFAULT_TOKEN_TTL: Duration = Duration::from_secs(8 * 3600);

pub(super) const NEW_LOCALITY_ADVICE: &str =
    "create an auth method with another Name, and copy the binding rules to it (docs/reference/oidc.md)";

/// The parts of a request for an `oidc` auth method whose stored form depends on the replicated state.
pub struct OidcDraft {
    pub settings: SettingsDraft,
    /// Whether the request sets `TokenLocality`.
    pub has_locality: bool,
}

impl OidcDraft {
    /// Stores the defaults and the settings in `method`, with the client secret encrypted to the servers' keys.
    pub fn apply(self, login: &LoginContext, state: &State, method: &mut AuthMethod) -> Result<(), ServiceError> {
        let former = state.access().logins().method(&method.name).filter(|former| former.kind == OIDC);

        method.max_token_ttl.get_or_insert(DEFAULT_TOKEN_TTL);
        if !self.has_locality {
            // The locality cannot change, although the datacenter's role can.
            method.is_global = former.map_or(state.cluster().primary().is_none(), |former| former.is_global);
        }
        if former.is_some_and(|former| former.is_global != method.is_global) {
            return Err(invalid_method(format!("TokenLocality cannot be changed; {NEW_LOCALITY_ADVICE}")));
        }

        // A write must be able to replace settings that are unreadable.
        let former_settings = former.and_then(|former| stored_settings(former).ok());
        let recipients = state.cluster().reviewer_token_recipients();
        let sealed = login.sign_in.providers.seal(self.settings, former_settings.as_ref(), recipients);
        let settings = sealed.map_err(|error| match error {
            SecretError::NotStored | SecretError::ClientChanged => invalid_method(error.to_string()),
            SecretError::Seal(_) | SecretError::Unseal(_) => ServiceError::Internal(error.to_string()),
        })?;

        method.config = settings.to_stored();
        Ok(())
    }
}

/// Parses the stored settings of an `oidc` auth method.
pub fn stored_settings(method: &AuthMethod) -> Result<Settings, ServiceError> {
    Settings::from_stored(&method.config)
        .map_err(|reason| ServiceError::Internal(format!("auth method `{}`: {reason}", method.name)))
}

/// Describes an auth method to a client that has no token yet.
pub(super) fn public_entry(method: &AuthMethod) -> OidcMethodEntry {
    let name = method.name.to_string();
    let display_name = method.display_name.clone();
    let Ok(settings) = stored_settings(method) else {
        // The method stays on offer, so that a sign-in reports why its settings are unreadable.
        return OidcMethodEntry { name, display_name, ..OidcMethodEntry::default() };
    };

    let is_allowed = |host: &&str| settings.allows_redirect_uri(&format!("http://{host}{CLI_CALLBACK_PATH}"));
    OidcMethodEntry {
        name,
        display_name,
        callback_hosts: CALLBACK_HOSTS.into_iter().filter(is_allowed).map(String::from).collect(),
        allows_web_ui: settings.redirect_uris().iter().any(|uri| uri.ends_with(UI_CALLBACK_PATH)),
        allows_device_flow: settings.allows_device_flow(),
    }
}

/// Returns the auth method if it can sign a person in.
pub(super) fn find_usable<'a>(state: &'a State, name: &Name) -> Result<&'a AuthMethod, ServiceError> {
    let method = find_method(state, name)?;
    if method.kind != OIDC {
        return Err(ServiceError::Invalid(format!(
            "the auth method `{name}` has the type `{}`, which is for workloads; use a method of type `{OIDC}`",
            method.kind
        )));
    }

    if let Some(primary) = state.cluster().primary().filter(|_| is_stranded(method, state)) {
        return Err(ServiceError::Invalid(format!(
            "the auth method `{name}` creates global tokens, but this datacenter is no longer the primary; sign in at \
             the primary `{primary}`"
        )));
    }
    Ok(method)
}
