//! Parses the body of a PUT of the CA configuration.

use std::{fmt, time::Duration};

use axum::body::Bytes;
use carrack_authority::{ca_config::CaConfig, key::KeyKind};
use carrack_base::json_fields::{Fields, json};
use carrack_integrations::provider::external::Settings;
use serde_json::Value;
use zeroize::Zeroizing;

use super::{
    PROVIDER,
    external_provider::{read_settings, without_secrets},
};
use crate::http::error::HttpError;

/// A requested change of the CA configuration.
pub(crate) struct CaConfigUpdate {
    /// All settings except the key type. Absent fields have their defaults.
    pub(super) config: CaConfig,
    pub(crate) key_type: Option<String>,
    pub(crate) key_bits: Option<u32>,
    /// The settings of the external provider that should hold the root. `None` selects the built-in provider.
    pub(crate) outside: Option<Settings>,
    /// An operator-supplied root: the request's `PrivateKey` and `RootCert` fields, if either is present.
    pub(crate) supplied: Option<(Zeroizing<String>, String)>,
    /// `RotationPeriod`. `None` (absent) keeps the current period, and `Some(None)` (zero) disables automatic rotation.
    pub(super) rotation_period: Option<Option<Duration>>,
    /// `ForceWithoutCrossSigning`: allows a rotation in which the old root does not cross-sign the new one.
    pub(super) without_cross_signing: bool,
    /// The expected `ModifyIndex` for a compare-and-set. `None` writes unconditionally.
    pub(super) modify_index: Option<u64>,
    /// The request's `Config` object as the client wrote it, without secrets.
    pub(super) keys: String,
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
    fn new(present: KeyKind, kind: KeyKind) -> Self {
        if kind == present { Self::Same(kind) } else { Self::Other(kind) }
    }

    pub(super) const fn kind(self) -> KeyKind {
        match self {
            Self::Same(kind) | Self::Other(kind) => kind,
        }
    }
}

/// Returns the body to forward to another datacenter. Rejects a request with a root key or provider credentials,
/// because the servers there would see them. The body is serialized again, so that only the checked content is
/// forwarded.
pub(crate) fn forwardable_body(body: &[u8]) -> Result<Bytes, HttpError> {
    let wanted = CaConfigUpdate::read(body)?;
    if wanted.outside.is_some() {
        return Err(HttpError::BadRequest(
            "the settings of a CA provider are not forwarded to another datacenter, whose servers would see the \
             secrets in them; send the request to a server of the primary"
                .into(),
        ));
    }
    if wanted.supplied.is_none() {
        let read = serde_json::to_vec(&json(body)?);
        return read.map(Bytes::from).map_err(|error| HttpError::Internal(error.to_string()));
    }
    Err(HttpError::BadRequest(
        "a request with PrivateKey is not forwarded to another datacenter, whose servers would see the key; send it \
         to a server of the primary"
            .into(),
    ))
}

impl CaConfigUpdate {
    pub(crate) fn read(body: &[u8]) -> Result<Self, HttpError> {
        let mut fields = Fields::from_body("the CA configuration", body)?;
        let provider = fields.non_empty_text("Provider")?;
        let config = fields.take("Config").unwrap_or(Value::Null);
        let state = fields.take("State");
        let without_cross_signing = fields.flag("ForceWithoutCrossSigning")?.unwrap_or_default();
        fields.ignore(&["CreateIndex", "Effective"]);
        let modify_index = fields.index("ModifyIndex")?;
        fields.finish()?;
        let provider = provider.map(|provider| provider.to_lowercase());
        let missing = || HttpError::BadRequest(format!("Provider is missing; the built-in provider is `{PROVIDER}`"));
        let provider = provider.ok_or_else(missing)?;
        if state.is_some_and(|state| state.as_object().is_none_or(|state| !state.is_empty())) {
            let text = "Provider State is read-only. It must be omitted or identical to the current value";
            return Err(HttpError::BadRequest(text.into()));
        }
        let text = without_secrets(&config);
        let mut keys = Fields::from_value("Config", config)?;
        let outside = read_settings(&provider, &mut keys)?;
        let keys = Self::read_keys(keys)?;
        if outside.is_some() && keys.supplied.is_some() {
            let text = "PrivateKey and RootCert apply only to a root that the servers hold (Provider `consul`); omit them, \
                 or set Provider to `consul`";
            return Err(HttpError::BadRequest(text.into()));
        }
        // Consul clients send this flag either at the top level or in `Config`.
        let without_cross_signing = without_cross_signing || keys.without_cross_signing;
        Ok(Self { modify_index, without_cross_signing, keys: text, outside, ..keys })
    }

    fn read_keys(mut keys: Fields) -> Result<Self, HttpError> {
        let default = CaConfig::default();
        let config = CaConfig {
            leaf_ttl: keys.duration("LeafCertTTL")?.unwrap_or(default.leaf_ttl),
            intermediate_ttl: keys.duration("IntermediateCertTTL")?.unwrap_or(default.intermediate_ttl),
            root_ttl: keys.duration("RootCertTTL")?.unwrap_or(default.root_ttl),
            key_kind: default.key_kind,
            csr_max_per_second: keys.rate("CSRMaxPerSecond")?.unwrap_or(default.csr_max_per_second),
            csr_max_concurrent: keys.number("CSRMaxConcurrent")?.unwrap_or(default.csr_max_concurrent),
        };
        let (key_type, key_bits) = (keys.non_empty_text("PrivateKeyType")?, keys.number("PrivateKeyBits")?);
        let private_key = keys.non_empty_text("PrivateKey")?.map(Zeroizing::new);
        let root_cert = keys.non_empty_text("RootCert")?;
        let rotation_period = keys.duration_or_zero("RotationPeriod")?;
        let without_cross_signing = keys.flag("ForceWithoutCrossSigning")?.unwrap_or_default();
        // In Consul, this field disables the TTL checks. carrack accepts the field, but always checks.
        keys.flag("SkipValidate")?;
        keys.finish()?;
        let is_supplied = private_key.is_some() || root_cert.is_some();
        Ok(Self {
            config,
            key_type,
            key_bits: key_bits.filter(|bits| *bits != 0),
            outside: None,
            supplied: is_supplied.then(|| (private_key.unwrap_or_default(), root_cert.unwrap_or_default())),
            rotation_period: rotation_period.map(|period| (!period.is_zero()).then_some(period)),
            without_cross_signing,
            modify_index: None,
            keys: String::new(),
        })
    }

    /// Returns the requested configuration with the given key type.
    pub(crate) fn config_with(&self, key_kind: KeyKind) -> CaConfig {
        CaConfig { key_kind, ..self.config }
    }

    /// Returns the requested key type, compared with the `present` one.
    pub(super) fn key(&self, present: KeyKind) -> Result<KeyKindChange, HttpError> {
        let key_type = self.key_type.as_deref().unwrap_or(present.consul_type());
        let bits = self.key_bits.unwrap_or_else(|| match &self.key_type {
            // As in Consul, a new key type without a size gets that type's default size.
            Some(key_type) if key_type != present.consul_type() => default_bits(key_type),
            _ => present.consul_bits(),
        });
        let kind = KeyKind::from_consul(key_type, bits).map_err(|error| HttpError::BadRequest(error.to_string()))?;
        Ok(KeyKindChange::new(present, kind))
    }

    /// Returns the type of an operator-supplied root key, compared with the current type. `PrivateKeyType` and
    /// `PrivateKeyBits` may name either of the two types, because clients write back what they have read.
    pub(super) fn key_for_supplied(&self, present: KeyKind, supplied: KeyKind) -> Result<KeyKindChange, HttpError> {
        let said = self.key(present)?.kind();
        if said != present && said != supplied {
            return Err(HttpError::BadRequest(format!(
                "PrivateKeyType and PrivateKeyBits specify {said}, but PrivateKey is of type {supplied}: omit them, \
                 or set them to match the key"
            )));
        }
        Ok(KeyKindChange::new(present, supplied))
    }
}

fn default_bits(key_type: &str) -> u32 {
    match key_type {
        "rsa" => 2048,
        "ml-dsa" => 65,
        _ => 256,
    }
}
