//! Auth methods of type `oidc`, with which people sign in at an OpenID provider.
//!
//! [`Oidc`] implements the authorization code flow with PKCE, and the device flow (RFC 8628). It stores nothing about a
//! sign-in in progress: the caller keeps the [`CodeFlow`] or the device code, so any server can finish the sign-in. The
//! provider's tokens never leave this module.

mod blame;
mod claims;
mod code_flow;
mod connection;
mod device_flow;
pub(crate) mod discovery;
mod error;
pub mod parsing;
mod redirect_uri;
mod responses;
mod secret;
mod settings;

use std::sync::Arc;

use carrack_authority::spiffe::Name;
use carrack_keys::server_keys::MethodSecrets;
use carrack_ports::Entropy;

use self::connection::MethodClients;
pub use self::{
    blame::Blame,
    claims::{DROPPED_VARIABLES, Person},
    code_flow::{AuthorizationResponse, CodeFlow},
    device_flow::{DeviceAuthorization, DevicePoll, SLOW_DOWN_STEP},
    discovery::split_discovery_url,
    error::{Endpoint, OidcError, ProviderError, Refusal, RequestFault},
    responses::{ErrorCode, ErrorResponse},
    secret::SecretError,
    settings::{CLIENT_SECRET, Settings, SettingsDraft},
};
use super::{jwt::key_cache::JwksCache, provider_client::ProviderClientFactory};

/// A client for the providers of all `oidc` auth methods.
pub struct Oidc {
    keys: MethodSecrets,
    entropy: Arc<dyn Entropy>,
    /// The providers' discovery documents and keys.
    cache: JwksCache,
    clients: MethodClients,
}

impl Oidc {
    pub fn new(keys: MethodSecrets, entropy: Arc<dyn Entropy>, factory: Arc<dyn ProviderClientFactory>) -> Self {
        Self { keys, entropy, cache: JwksCache::new(factory.clone()), clients: MethodClients::new(factory) }
    }

    /// Checks that the provider publishes keys, and the endpoints that the settings need. Returns the requested scopes
    /// that the provider does not list.
    pub async fn check_provider(&self, method: &Name, settings: &Settings) -> Result<Vec<String>, OidcError> {
        let connection = self.connect(method, settings).await?;

        connection.metadata.url(Endpoint::Token)?;
        if !settings.redirect_uris().is_empty() {
            connection.metadata.url(Endpoint::Authorization)?;
        }
        if settings.allows_device_flow() {
            connection.check_device_endpoint()?;
        }

        let Some(listed) = &connection.metadata.scopes else { return Ok(Vec::new()) };
        Ok(settings.extra_scopes().filter(|scope| !listed.contains(scope)).cloned().collect())
    }

    /// Returns whether the provider's discovery document lists the claim `email_verified`.
    pub async fn lists_email_verified(&self, method: &Name, settings: &Settings) -> Result<bool, OidcError> {
        Ok(self.connect(method, settings).await?.metadata.lists_email_verified)
    }
}

#[cfg(test)]
mod tests;
