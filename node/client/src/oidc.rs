//! Sign-in for people through an OpenID provider, with a browser redirect or with the device flow.

use std::collections::BTreeMap;

use reqwest::header::HeaderMap;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{acl::TokenEntry, header, value::Secret};

/// Maximum number of namespaces that a response offers. A person can also sign in to one that is not listed.
pub const NAMESPACE_CHOICES_MAX: usize = 32;
/// The hosts of the CLI's redirect URI, in the order of preference.
pub const CALLBACK_HOSTS: [&str; 2] = ["localhost", "127.0.0.1"];
/// The path of the CLI's redirect URI.
pub const CLI_CALLBACK_PATH: &str = "/oidc/callback";
/// The path of the web UI's redirect URI.
pub const UI_CALLBACK_PATH: &str = "/ui/oidc/callback";

/// Starts a sign-in in a browser.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct AuthUrlRequest {
    /// Required. The name of an auth method of type `oidc`.
    pub auth_method: Option<String>,
    /// Required. One of the auth method's `AllowedRedirectURIs`. The port may differ on a loopback address.
    #[serde(rename = "RedirectURI")]
    pub redirect_uri: Option<String>,
    /// Required. A random value of 16 to 256 characters, which the client keeps secret and repeats in the callback.
    pub client_nonce: Option<Secret>,
    /// Added to the token's description. At most 128 bytes as JSON. Keys that start with `oidc.` are reserved.
    pub meta: BTreeMap<String, String>,
}

/// The provider's page on which the person signs in.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct AuthUrl {
    /// The URL to open in a browser. Its `state` parameter is valid for 10 minutes.
    #[serde(rename = "AuthURL")]
    pub auth_url: String,
}

/// Finishes a sign-in with the parameters of the provider's redirect.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CallbackRequest {
    /// Required. The auth method with which the sign-in started.
    pub auth_method: Option<String>,
    /// Required. The redirect's `state` parameter.
    pub state: Option<Secret>,
    /// Required. The redirect's `code` parameter.
    pub code: Option<Secret>,
    /// Required. The `ClientNonce` with which the sign-in started.
    pub client_nonce: Option<Secret>,
    /// The redirect's `iss` parameter, if it has one.
    pub issuer: Option<String>,
    /// Refuses a missing `Issuer` if the provider advertises that parameter (RFC 9207). Set it if the client forwards
    /// `iss`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub require_issuer: bool,
}

/// The token that a sign-in created.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct SignInToken {
    #[serde(flatten)]
    pub token: TokenEntry,
    /// Up to 32 namespaces in which the binding rules grant the person access, including the token's. To switch, sign
    /// in again with `?ns=`.
    pub namespaces: Vec<String>,
}

/// A person whom an OpenID provider has authenticated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct Person {
    /// The value of the auth method's `NameClaim`, or else the subject.
    pub name: String,
    /// The provider's `sub` claim.
    pub subject: String,
}

/// The auth methods with which a person can sign in to a datacenter.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct OidcMethods {
    /// The datacenter of the responding server.
    pub datacenter: String,
    /// The trust domain of the responding server.
    pub trust_domain: String,
    /// The usable auth methods of type `oidc`, ordered by name.
    pub methods: Vec<OidcMethodEntry>,
    /// The primary datacenter, if this one is a former primary whose global `oidc` method can no longer be used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new_primary: Option<String>,
}

/// The public description of an auth method of type `oidc`.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct OidcMethodEntry {
    /// The value for `AuthMethod` in a sign-in.
    pub name: String,
    /// A human-readable name. It may be empty.
    pub display_name: String,
    /// The loopback hosts on which the method allows the CLI's redirect URI: `localhost`, `127.0.0.1`, both or none.
    pub callback_hosts: Vec<String>,
    /// Whether the method allows a redirect URI of the web UI.
    #[serde(rename = "AllowsWebUI")]
    pub allows_web_ui: bool,
    /// Whether the method allows the device flow.
    pub allows_device_flow: bool,
}

/// If a method's flows are unknown, a client has to try them.
impl Default for OidcMethodEntry {
    fn default() -> Self {
        Self {
            name: String::new(),
            display_name: String::new(),
            callback_hosts: CALLBACK_HOSTS.map(String::from).into(),
            allows_web_ui: true,
            allows_device_flow: true,
        }
    }
}

/// Starts a sign-in with the device flow (RFC 8628).
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct DeviceRequest {
    /// Required. The name of an auth method of type `oidc` that sets `AllowDeviceFlow`.
    pub auth_method: Option<String>,
    /// Added to the token's description. At most 128 bytes as JSON. Keys that start with `oidc.` are reserved.
    pub meta: BTreeMap<String, String>,
}

/// A device flow that waits for the person's approval.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct DeviceAuthorization {
    /// The value to poll with. Keep it secret, because it yields the token.
    pub state: Secret,
    /// The code that the person enters at the provider.
    pub user_code: String,
    /// The provider's page on which the person enters the code.
    #[serde(rename = "VerificationURI")]
    pub verification_uri: String,
    /// The number of seconds to wait before the first poll.
    pub interval: u64,
    /// The number of seconds until the sign-in expires, at most 600.
    pub expires_in: u64,
}

/// Checks whether the person has approved a device flow.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct DevicePollRequest {
    /// Required. The `State` of the latest response.
    pub state: Option<Secret>,
}

/// The result of polling a device flow.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
pub enum DevicePoll {
    /// The response with status 202.
    Pending(DevicePending),
    /// The response with status 200.
    Complete(Box<SignInToken>),
}

/// A device flow that the person has not approved yet.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct DevicePending {
    /// The value for the next poll. It records the interval, which grows when the provider requests slower polling.
    pub state: Secret,
    /// The number of seconds to wait before the next poll.
    pub interval: u64,
}

/// Returns the namespaces that a refused sign-in could choose with `?ns=`. The list is empty for any other response.
pub fn namespace_choices(headers: &HeaderMap) -> Vec<String> {
    let list = headers.get(header::NAMESPACE_CHOICES).and_then(|value| value.to_str().ok()).unwrap_or_default();
    list.split_terminator(',').take(NAMESPACE_CHOICES_MAX).map(str::to_owned).collect()
}
