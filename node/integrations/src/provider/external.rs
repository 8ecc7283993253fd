//! External CA providers, as configured by operators. Their settings are sealed in the replicated state, and a server
//! decrypts them when it signs with the provider.

use std::{collections::BTreeMap, sync::Arc};

use carrack_authority::{id::Revision, roots::external_ca::ExternalProvider, time::Timestamp};
use carrack_base::keys::secret::KeyFactory;
use carrack_ports::{Entropy, Workers};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use zeroize::Zeroizing;

use super::{
    BuiltinProvider, CaProvider, ProviderError, SealRecipients,
    aws::{AwsSettings, AwsSettingsError},
    pkcs11::{HsmProvider, HsmSettings, HsmSettingsError, Pin},
    vault::{
        VaultProvider,
        settings::{Login, VaultSettings, VaultSettingsError},
    },
};

/// The settings of an external CA provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Settings {
    /// Vault or OpenBao.
    Vault(VaultSettings),
    /// An HSM.
    Hsm(HsmSettings),
    /// AWS Private CA.
    Aws(AwsSettings),
}

/// The reason why the settings of an external CA provider are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    #[error(transparent)]
    Vault(VaultSettingsError),
    #[error(transparent)]
    Hsm(HsmSettingsError),
    #[error(transparent)]
    Aws(AwsSettingsError),
}

impl Settings {
    /// Returns the kind of provider, using Consul's name for it.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Vault(_) => "vault",
            Self::Hsm(_) => "pkcs11",
            Self::Aws(_) => "aws-pca",
        }
    }

    /// Returns the human-readable location of the roots. Providers of the same kind at different locations are
    /// distinct.
    pub fn location(&self) -> String {
        match self {
            Self::Vault(settings) => settings.location(),
            Self::Hsm(settings) => settings.location(),
            Self::Aws(settings) => settings.location(),
        }
    }

    /// Returns whether the settings select a key for the next root. That key may not exist.
    pub const fn selects_next_key(&self) -> bool {
        matches!(self, Self::Hsm(HsmSettings { key: Some(_), .. }))
    }

    /// Restores the stored secrets if the new settings omit them and are otherwise identical. This lets a client write
    /// back the settings that it has read.
    #[must_use]
    pub fn with_secrets_of(self, stored: &Self) -> Self {
        match (self, stored) {
            (Self::Vault(written), Self::Vault(stored)) => Self::Vault(written.with_secrets_of(stored)),
            (Self::Hsm(written), Self::Hsm(stored)) => Self::Hsm(written.with_secrets_of(stored)),
            (written, _) => written,
        }
    }

    /// Returns whether both settings may use the same credentials. Those in a file or in the environment cannot be
    /// compared, so they count as the same.
    pub fn may_share_credentials_with(&self, other: &Self) -> bool {
        let secrets = self.stored_secret().zip(other.stored_secret());
        self.kind() == other.kind() && secrets.is_none_or(|(own, other)| own == other)
    }

    fn stored_secret(&self) -> Option<&str> {
        match self {
            Self::Vault(VaultSettings { login: Login::Token(secret), .. })
            | Self::Hsm(HsmSettings { pin: Pin::Text(secret), .. }) => Some(secret.expose()),
            Self::Vault(VaultSettings { login: Login::Method { parameters, .. }, .. }) => {
                ["secret_id", "password", "jwt"].into_iter().find_map(|name| Some(parameters.get(name)?.expose()))
            }
            Self::Vault(_) | Self::Hsm(_) | Self::Aws(_) => None,
        }
    }

    /// Validates the settings without contacting the provider.
    pub fn check(&self) -> Result<(), SettingsError> {
        match self {
            Self::Vault(settings) => settings.check().map_err(SettingsError::Vault),
            Self::Hsm(settings) => settings.check().map_err(SettingsError::Hsm),
            Self::Aws(settings) => settings.check().map_err(SettingsError::Aws),
        }
    }
}

/// The host facilities that external providers need.
#[derive(Clone)]
pub struct ExternalProviderPorts {
    /// The generator for private keys.
    pub key_factory: Arc<dyn KeyFactory>,
    pub entropy: Arc<dyn Entropy>,
    /// Threads for blocking calls.
    pub workers: Arc<dyn Workers>,
}

/// This server's cache of external provider instances.
pub struct ExternalProviders {
    builtin: Arc<BuiltinProvider>,
    ports: ExternalProviderPorts,
    cache: Mutex<BTreeMap<String, CachedProvider>>,
}

struct CachedProvider {
    /// The revision of the provider record that the settings were read from.
    revision: Revision,
    settings: Settings,
    provider: Arc<dyn CaProvider>,
}

impl ExternalProviders {
    pub(super) fn new(builtin: Arc<BuiltinProvider>, ports: ExternalProviderPorts) -> Self {
        Self { builtin, ports, cache: Mutex::default() }
    }

    /// Returns the provider for a record. The instance and its session are reused until the settings change.
    pub(super) fn open(&self, record: &ExternalProvider) -> Result<Arc<dyn CaProvider>, ProviderError> {
        let mut cache = self.cache.lock();
        if let Some(cached) = cache.get(&record.id).filter(|cached| cached.revision == record.modified) {
            return Ok(cached.provider.clone());
        }

        let settings = self.settings(record)?;
        // Resealing a record to other servers changes its revision but not its settings.
        let unchanged = cache.remove(&record.id).filter(|cached| cached.settings == settings);
        let provider = unchanged.map_or_else(|| self.connect(&record.id, &settings), |cached| cached.provider);

        let cached = CachedProvider { revision: record.modified, settings, provider: provider.clone() };
        cache.insert(record.id.clone(), cached);
        Ok(provider)
    }

    /// Creates an uncached provider instance, for settings that need not be stored yet.
    pub fn connect(&self, id: &str, settings: &Settings) -> Arc<dyn CaProvider> {
        match settings {
            Settings::Vault(settings) => Arc::new(VaultProvider::new(id, settings.clone(), &self.ports)),
            Settings::Hsm(settings) => Arc::new(HsmProvider::new(id, settings.clone(), &self.ports)),
            Settings::Aws(settings) => settings.provider(id, &self.ports),
        }
    }

    /// Decrypts and parses the settings of a provider record.
    pub fn settings(&self, record: &ExternalProvider) -> Result<Settings, ProviderError> {
        let text = self.builtin.unseal_bytes(&record.settings)?;
        // Omit the parse error, because it could contain a secret.
        serde_json::from_slice(&text).map_err(|_| ProviderError::Refused {
            provider: record.id.clone(),
            reason: "this carrack release cannot read the provider's stored settings; configure the provider again"
                .into(),
        })
    }

    /// Builds a provider record with sealed settings. `former` is the record that it replaces.
    pub fn record(
        &self,
        settings: &Settings,
        former: Option<&ExternalProvider>,
        seal_to: &SealRecipients,
        now: Timestamp,
    ) -> Result<ExternalProvider, ProviderError> {
        let text = serde_json::to_vec(settings).map(Zeroizing::new);
        let text = text.map_err(|error| ProviderError::Certificate(Box::new(error)))?;

        let (id, created) = match former {
            Some(former) => (former.id.clone(), former.created),
            None => (self.new_id(settings.kind()), Revision::default()),
        };
        Ok(ExternalProvider {
            id,
            kind: settings.kind().into(),
            location: settings.location(),
            settings: self.builtin.seal_bytes(&text, seal_to)?,
            written_at: now,
            created,
            modified: Revision::default(),
        })
    }

    fn new_id(&self, kind: &str) -> String {
        let mut bytes = [0; 16];
        self.ports.entropy.fill(&mut bytes);
        let random = Uuid::from_bytes(bytes).simple().to_string();
        format!("{kind}-{}", &random[..8])
    }
}
