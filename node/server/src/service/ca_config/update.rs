//! Validates a request that replaces the CA configuration.

use std::{fmt, time::Duration};

use carrack_authority::{State, key::KeyKind, roots::ca_config::CaConfig, time::format_go_duration};
use carrack_base::{config::rate, json_body::Object};
use carrack_client::{
    ca::CaConfigRequest,
    value::GoDuration,
    warning::{Warning, WarningCode},
};
use carrack_integrations::provider::external::Settings;
use serde::{Deserialize, Deserializer, de::Error};
use serde_json::Value;
use zeroize::Zeroizing;

use super::{
    PROVIDER,
    external_provider::{read_settings, without_secrets},
};
use crate::service::{ServiceError, address_warnings};

/// A requested change of the CA configuration.
pub struct CaConfigUpdate {
    /// All settings except the key type. Absent fields have their defaults.
    pub(super) config: CaConfig,
    pub key_type: Option<String>,
    pub key_bits: Option<u32>,
    /// The settings of the external provider that should hold the root. `None` selects the built-in provider.
    pub external: Option<Settings>,
    /// An operator-supplied root: the request's `PrivateKey` and `RootCert` fields, if either is present.
    pub supplied: Option<(Zeroizing<String>, String)>,
    /// `RotationPeriod`. `None` (absent) keeps the current period, and `Some(None)` (zero) disables automatic rotation.
    pub(super) rotation_period: Option<Option<Duration>>,
    /// `DefaultLeafTTL`. `None` (absent) keeps the current value, and `Some(None)` (zero) removes it.
    pub(super) default_leaf_ttl: Option<Option<Duration>>,
    /// `ForceWithoutCrossSigning`: allows a rotation in which the old root does not cross-sign the new one.
    pub(super) without_cross_signing: bool,
    /// The expected `ModifyIndex` for a compare-and-set. `None` writes unconditionally.
    pub(super) modify_index: Option<u64>,
    /// The request's `Config` object as the client wrote it, without secrets.
    pub(super) keys: String,
    /// Warnings about the settings themselves.
    pub(super) warnings: Vec<Warning>,
}

impl fmt::Debug for CaConfigUpdate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { config, modify_index, .. } = self;
        f.debug_struct("CaConfigUpdate")
            .field("config", config)
            .field("modify_index", modify_index)
            .finish_non_exhaustive()
    }
}

/// The requested type of the root key, compared with the current type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyKindChange {
    /// The type is unchanged.
    Same(KeyKind),
    /// The type differs from the current one.
    Other(KeyKind),
}

impl KeyKindChange {
    fn new(current: KeyKind, kind: KeyKind) -> Self {
        if kind == current { Self::Same(kind) } else { Self::Other(kind) }
    }

    pub(super) const fn kind(self) -> KeyKind {
        match self {
            Self::Same(kind) | Self::Other(kind) => kind,
        }
    }
}

/// The settings that apply to every CA provider.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct GeneralSettings {
    #[serde(rename = "LeafCertTTL")]
    leaf_ttl: GoDuration,
    #[serde(rename = "DefaultLeafTTL")]
    default_leaf_ttl: GoDuration,
    #[serde(rename = "IntermediateCertTTL")]
    intermediate_ttl: GoDuration,
    #[serde(rename = "RootCertTTL")]
    root_ttl: GoDuration,
    #[serde(rename = "CSRMaxPerSecond", deserialize_with = "deserialize_rate")]
    csr_max_per_second: Option<u32>,
    #[serde(rename = "CSRMaxConcurrent")]
    csr_max_concurrent: Option<u32>,
    private_key_type: Option<String>,
    private_key_bits: u32,
    private_key: Option<Zeroizing<String>>,
    root_cert: Option<String>,
    rotation_period: GoDuration,
    force_without_cross_signing: bool,
    /// In Consul, this field disables the TTL checks. carrack accepts the field, but always checks.
    #[serde(rename = "SkipValidate")]
    _skip_validate: bool,
}

fn deserialize_rate<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u32>, D::Error> {
    let value = Value::deserialize(deserializer)?;
    let rate = value.as_str().map_or_else(|| rate::parse(&value.to_string()), rate::parse);
    rate.map(Some).ok_or_else(|| D::Error::custom("a number from 0 to 4294967295"))
}

impl CaConfigUpdate {
    pub fn new(request: CaConfigRequest) -> Result<Self, ServiceError> {
        let missing = || ServiceError::Invalid(format!("Provider is missing; the built-in provider is `{PROVIDER}`"));
        let provider = request.provider.ok_or_else(missing)?.to_lowercase();
        if !request.state.is_null() && request.state.as_object().is_none_or(|state| !state.is_empty()) {
            let text = "Provider State is read-only. It must be omitted or identical to the current value";
            return Err(ServiceError::Invalid(text.into()));
        }

        let keys = without_secrets(&request.config);
        let mut fields = Object::new("Config", request.config)?;
        let external = read_settings(&provider, &mut fields)?;
        let settings: GeneralSettings = fields.take()?;
        fields.finish()?;

        let is_supplied = settings.private_key.is_some() || settings.root_cert.is_some();
        if external.is_some() && is_supplied {
            let text = "PrivateKey and RootCert apply only to a root that the servers hold (Provider `consul`); omit them, \
                 or set Provider to `consul`";
            return Err(ServiceError::Invalid(text.into()));
        }

        let default = CaConfig::default();
        let zero_ttl = settings.leaf_ttl.get().filter(Duration::is_zero).map(|_| {
            let message =
                format!("LeafCertTTL is 0, which selects the default of {}.", format_go_duration(default.leaf_ttl));
            Warning::new(WarningCode::ZeroLeafTtl, message)
        });
        let suspicious_address = external.as_ref().and_then(address_warnings::for_provider);

        Ok(Self {
            config: CaConfig {
                leaf_ttl: settings.leaf_ttl.non_zero().unwrap_or(default.leaf_ttl),
                intermediate_ttl: settings.intermediate_ttl.non_zero().unwrap_or(default.intermediate_ttl),
                root_ttl: settings.root_ttl.non_zero().unwrap_or(default.root_ttl),
                key_kind: default.key_kind,
                csr_max_per_second: settings.csr_max_per_second.unwrap_or(default.csr_max_per_second),
                csr_max_concurrent: settings.csr_max_concurrent.unwrap_or(default.csr_max_concurrent),
            },
            key_type: settings.private_key_type,
            key_bits: Some(settings.private_key_bits).filter(|bits| *bits != 0),
            external,
            supplied: is_supplied
                .then(|| (settings.private_key.unwrap_or_default(), settings.root_cert.unwrap_or_default())),
            rotation_period: settings.rotation_period.get().map(|_| settings.rotation_period.non_zero()),
            default_leaf_ttl: settings.default_leaf_ttl.get().map(|_| settings.default_leaf_ttl.non_zero()),
            // Consul clients send this flag either at the top level or in `Config`.
            without_cross_signing: request.force_without_cross_signing || settings.force_without_cross_signing,
            modify_index: Some(request.modify_index).filter(|index| *index > 0),
            keys,
            warnings: zero_ttl.into_iter().chain(suspicious_address).collect(),
        })
    }

    /// Fails if the update has a root key or provider credentials, which another datacenter's servers must not see.
    pub fn check_forwardable(&self) -> Result<(), ServiceError> {
        let text = match (&self.external, &self.supplied) {
            (None, None) => return Ok(()),
            (Some(_), _) => {
                "the settings of a CA provider are not forwarded to another datacenter, whose servers would see the \
                 secrets in them; send the request to a server of the primary"
            }
            (None, Some(_)) => {
                "a request with PrivateKey is not forwarded to another datacenter, whose servers would see the key; \
                 send it to a server of the primary"
            }
        };
        Err(ServiceError::Invalid(text.into()))
    }

    /// Returns the requested configuration with the given key type.
    pub fn config_with(&self, key_kind: KeyKind) -> CaConfig {
        CaConfig { key_kind, ..self.config }
    }

    /// Returns the new `DefaultLeafTTL`, or `None` if it does not change.
    pub(super) fn default_ttl_change(
        &self,
        state: &State,
        rotates: bool,
    ) -> Result<Option<Option<Duration>>, ServiceError> {
        let current = state.roots().leaf_lifetimes().default;
        let Some(ttl) = self.default_leaf_ttl.filter(|ttl| *ttl != current) else { return Ok(None) };

        if rotates {
            let text = "DefaultLeafTTL cannot change together with the root; send two separate requests";
            return Err(ServiceError::Invalid(text.into()));
        }
        ttl.map_or(Ok(()), |ttl| self.config.check_shorter_ttl("DefaultLeafTTL", ttl))?;
        Ok(Some(ttl))
    }

    /// Returns the requested key type, compared with the `current` one.
    pub(super) fn key(&self, current: KeyKind) -> Result<KeyKindChange, ServiceError> {
        let key_type = self.key_type.as_deref().unwrap_or(current.consul_type());
        let bits = self.key_bits.unwrap_or_else(|| match &self.key_type {
            // As in Consul, a new key type without a size gets that type's default size.
            Some(key_type) if key_type != current.consul_type() => default_bits(key_type),
            _ => current.consul_bits(),
        });

        let kind = KeyKind::from_consul(key_type, bits).map_err(|error| ServiceError::Invalid(error.to_string()))?;
        Ok(KeyKindChange::new(current, kind))
    }

    /// Returns the type of an operator-supplied root key, compared with the current type. `PrivateKeyType` and
    /// `PrivateKeyBits` may name either of the two types, because clients write back what they have read.
    pub(super) fn key_for_supplied(&self, current: KeyKind, supplied: KeyKind) -> Result<KeyKindChange, ServiceError> {
        let specified = self.key(current)?.kind();
        if specified != current && specified != supplied {
            return Err(ServiceError::Invalid(format!(
                "PrivateKeyType and PrivateKeyBits specify {specified}, but PrivateKey is of type {supplied}: omit them, \
                 or set them to match the key"
            )));
        }
        Ok(KeyKindChange::new(current, supplied))
    }
}

fn default_bits(key_type: &str) -> u32 {
    match key_type {
        "rsa" => 2048,
        "ml-dsa" => 65,
        _ => 256,
    }
}
