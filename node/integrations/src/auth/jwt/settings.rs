//! Parses the `Config` of a `jwt` auth method. Keys are validated only on write, so that a stored method always remains
//! readable.

use std::time::Duration;

use carrack_authority::text::redacted::Redacted;
use carrack_base::{
    config::duration,
    json_body::{self, BodyError},
    jwt::{
        algorithm::Algorithm,
        key_set::{KeySet, KeySetError},
        verifying_key::KeyError,
    },
    keys::public::{NotPublicKeyError, blocks, expect_public},
};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::Value;

use super::{ConfigError, JwtMethod, KeyEndpoint, KeySource, mappings::ClaimMappings};
use crate::auth::endpoint::RemoteEndpoint;

/// Consul's default for `ExpirationLeeway` and `NotBeforeLeeway`.
const DEFAULT_LEEWAY: Duration = Duration::from_secs(150);
/// Consul's default for `ClockSkewLeeway`.
const DEFAULT_CLOCK_SKEW: Duration = Duration::from_secs(60);
/// The maximum number of audiences, and of claim mappings of each kind.
pub(crate) const LIST_MAX: usize = 64;
/// The settings of Consul's browser-based `oidc` auth methods that a `jwt` auth method must not set.
const BROWSER_SETTINGS: [&str; 5] =
    ["OIDCClientID", "OIDCClientSecret", "OIDCClientAssertion", "OIDCClientUsePKCE", "AllowedRedirectURIs"];

pub(crate) fn invalid(reason: impl std::fmt::Display) -> ConfigError {
    ConfigError::Invalid(reason.to_string())
}

/// The fields of `Config`. A `Value` accepts several forms, as in Consul.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Config {
    #[serde(rename = "JWTValidationPubKeys")]
    public_keys: Value,
    #[serde(rename = "JWKSURL")]
    jwks_url: Option<String>,
    #[serde(rename = "JWKSCACert")]
    jwks_ca: Option<String>,
    #[serde(rename = "OIDCDiscoveryURL")]
    discovery_url: Option<String>,
    #[serde(rename = "OIDCDiscoveryCACert")]
    discovery_ca: Option<String>,
    #[serde(rename = "JWTSupportedAlgs")]
    algorithms: Value,
    bound_issuer: Option<String>,
    bound_audiences: Value,
    claim_mappings: Value,
    list_claim_mappings: Value,
    expiration_leeway: Value,
    not_before_leeway: Value,
    clock_skew_leeway: Value,
    #[serde(rename = "VerboseOIDCLogging")]
    _verbose_logging: IgnoredAny,
    #[serde(rename = "OIDCScopes")]
    _scopes: IgnoredAny,
    #[serde(rename = "OIDCACRValues")]
    _acr_values: IgnoredAny,
}

impl JwtMethod {
    /// Removes the empty settings for browser-based logins that Consul's Go client sends. They must not be stored,
    /// because [`Self::read`] rejects them.
    pub fn remove_empty_browser_settings(config: &mut Value) {
        let Value::Object(fields) = config else { return };

        fields.retain(|name, value| {
            let is_empty = match value {
                Value::Null | Value::Bool(false) => true,
                Value::String(text) => text.is_empty(),
                Value::Array(items) => items.is_empty(),
                _ => false,
            };
            !(is_empty && BROWSER_SETTINGS.iter().any(|setting| json_body::is_name(name, setting)))
        });
    }

    /// Validates settings that a client is writing.
    pub fn check(config: Value) -> Result<(), ConfigError> {
        match Self::read(config)?.keys {
            KeySource::Static(texts) => check_static_keys(&texts).map(drop).map_err(invalid),
            KeySource::Remote(_) => Ok(()),
        }
    }

    /// Parses new or stored settings.
    pub fn read(config: Value) -> Result<Self, ConfigError> {
        let config: Config = json_body::from_value("Config", config)?;

        let remote = |url: Option<String>, ca| url.map(|url| RemoteEndpoint { url, ca });
        let jwks = remote(config.jwks_url, config.jwks_ca);
        let discovery = remote(config.discovery_url, config.discovery_ca);
        let keys = key_source(strings(config.public_keys, "JWTValidationPubKeys")?, jwks, discovery)?;

        let names = strings(config.algorithms, "JWTSupportedAlgs")?;
        let algorithms = names.iter().map(|name| algorithm(name)).collect::<Result<Vec<_>, _>>()?;
        let method = Self {
            keys,
            algorithms: if algorithms.is_empty() { Algorithm::ALL.into() } else { algorithms },
            issuer: config.bound_issuer,
            audiences: strings(config.bound_audiences, "BoundAudiences")?,
            mappings: ClaimMappings::new(config.claim_mappings, config.list_claim_mappings)?,
            expiration_leeway: leeway(config.expiration_leeway, "ExpirationLeeway", DEFAULT_LEEWAY)?,
            not_before_leeway: leeway(config.not_before_leeway, "NotBeforeLeeway", DEFAULT_LEEWAY)?,
            clock_skew: leeway(config.clock_skew_leeway, "ClockSkewLeeway", DEFAULT_CLOCK_SKEW)?,
        };

        if let KeySource::Remote(endpoint) = &method.keys {
            endpoint.remote().check().map_err(invalid)?;
        }
        if method.audiences.len() > LIST_MAX {
            return Err(invalid(format!("BoundAudiences has more than {LIST_MAX} entries")));
        }

        Ok(method)
    }
}

fn key_source(
    texts: Vec<String>,
    jwks: Option<RemoteEndpoint>,
    discovery: Option<RemoteEndpoint>,
) -> Result<KeySource, ConfigError> {
    match (texts.is_empty(), jwks, discovery) {
        (false, None, None) => Ok(KeySource::Static(texts)),
        (true, Some(remote), None) => Ok(KeySource::Remote(KeyEndpoint::Jwks(remote))),
        (true, None, Some(remote)) => Ok(KeySource::Remote(KeyEndpoint::Discovery(remote))),
        _ => Err(invalid("exactly one of 'JWTValidationPubKeys', 'JWKSURL', or 'OIDCDiscoveryURL' must be set")),
    }
}

/// Reads a list of strings. As in Consul, a single string is a list with one element, and is not split at commas.
pub(crate) fn strings(value: Value, name: &'static str) -> Result<Vec<String>, ConfigError> {
    match value {
        Value::Null => Ok(Vec::new()),
        Value::String(text) if text.is_empty() => Ok(Vec::new()),
        Value::String(text) => Ok(vec![text]),
        other => serde_json::from_value(other).map_err(|_| wrong_type(name, "a string or a list of strings")),
    }
}

/// Reads a leeway setting. As in Consul, zero selects the default, a negative value disables the leeway, and a bare
/// number is in nanoseconds.
fn leeway(value: Value, name: &'static str, default: Duration) -> Result<Duration, ConfigError> {
    let parsed = match value {
        Value::Null => return Ok(default),
        Value::String(text) if text.is_empty() => return Ok(default),
        Value::String(text) if text == "-1" => return Ok(Duration::ZERO),
        Value::String(text) => {
            let magnitude = text.strip_prefix('-');
            duration::parse_request(magnitude.unwrap_or(&text)).map(|duration| (magnitude.is_some(), duration))
        }
        Value::Number(number) => number.as_f64().and_then(|nanoseconds| {
            Some((nanoseconds < 0.0, Duration::try_from_secs_f64(nanoseconds.abs() / 1e9).ok()?))
        }),
        _ => None,
    };

    match parsed {
        Some((_, Duration::ZERO)) => Ok(default),
        Some((true, _)) => Ok(Duration::ZERO),
        Some((false, duration)) => Ok(duration),
        None => Err(wrong_type(name, "a duration such as 90s, 0 for the default, or -1 for no leeway")),
    }
}

fn wrong_type(name: &str, expected: &str) -> ConfigError {
    BodyError::Malformed(format!("the field `{name}` of Config must be {expected}")).into()
}

fn algorithm(name: &str) -> Result<Algorithm, ConfigError> {
    Algorithm::from_name(name).ok_or_else(|| {
        let name = Redacted::new(name);
        let known = Algorithm::join(&Algorithm::ALL);
        invalid(format!("the algorithm `{name}` in JWTSupportedAlgs is not supported; use one of {known}"))
    })
}

/// The setting `JWTValidationPubKeys` is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum StaticKeyError {
    #[error("JWTValidationPubKeys[{index}]: {error}")]
    NotPublic { index: usize, error: NotPublicKeyError },
    #[error("JWTValidationPubKeys[{index}]: {error}")]
    InvalidEntry { index: usize, error: KeySetError },
    #[error("JWTValidationPubKeys[{index}] is not a valid public key in PEM: {error}")]
    MalformedPem { index: usize, error: KeyError },
    #[error("JWTValidationPubKeys: {error}")]
    NoUsableKey { error: KeySetError },
}

/// Parses `JWTValidationPubKeys`. The result is not cached, because parsing only decodes base64.
pub(crate) fn static_keys(texts: &[String]) -> Result<KeySet, StaticKeyError> {
    let mut keys = KeySet::default();
    for (index, text) in texts.iter().enumerate() {
        keys.add_text(text).map_err(|error| StaticKeyError::InvalidEntry { index, error })?;
    }
    Ok(keys)
}

/// Rejects private keys and malformed PEM blocks, and returns the number of usable keys.
pub(crate) fn check_static_keys(texts: &[String]) -> Result<usize, StaticKeyError> {
    for (index, text) in texts.iter().enumerate() {
        expect_public(text).map_err(|error| StaticKeyError::NotPublic { index, error })?;
        let mut keys = KeySet::default();
        keys.add_text(text).map_err(|error| StaticKeyError::InvalidEntry { index, error })?;

        // A JWKS may contain keys that a verifier cannot read (RFC 7517 section 5).
        let is_pem = blocks(text).next().is_some();
        if let Some(error) = keys.errors().find(|error| is_pem && matches!(error, KeyError::Pem | KeyError::Der(_))) {
            return Err(StaticKeyError::MalformedPem { index, error: error.clone() });
        }
    }

    static_keys(texts)?.require_usable().map_err(|error| StaticKeyError::NoUsableKey { error })
}
