//! CA providers outside of the servers, as operators configure them. The state has their settings, sealed; a server opens them when it signs
//! with one.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use carrack_authority::{external_ca::OutsideProvider, id::Revision, time::Timestamp};
use carrack_base::keys::secret::KeyMaker;
use carrack_raft::ports::{Entropy, Workers};
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use zeroize::Zeroizing;

use super::{
    BuiltinProvider, CaProvider, ProviderError, SealTo,
    aws::AwsSettings,
    pkcs11::{HsmProvider, HsmSettings},
    vault::{VaultProvider, settings::VaultSettings},
};

/// The settings of a provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Settings {
    /// Vault or OpenBao.
    Vault(VaultSettings),
    /// An HSM.
    Hsm(HsmSettings),
    /// AWS Private CA.
    Aws(AwsSettings),
}

impl Settings {
    /// The kind of provider that they are for: Consul's name of it.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Vault(_) => "vault",
            Self::Hsm(_) => "pkcs11",
            Self::Aws(_) => "aws-pca",
        }
    }

    /// Where the roots are, for people: providers of one kind in different places are different ones.
    pub fn place(&self) -> String {
        match self {
            Self::Vault(settings) => settings.place(),
            Self::Hsm(settings) => settings.place(),
            Self::Aws(settings) => settings.place(),
        }
    }

    /// Whether they name the key of the next root, which may not be there.
    pub const fn name_next_key(&self) -> bool {
        matches!(self, Self::Hsm(HsmSettings { key: Some(_), .. }))
    }

    /// The settings with the secrets that are stored, where they were written without one, as they were read before, and nothing else differs.
    #[must_use]
    pub fn with_secrets_of(self, stored: &Self) -> Self {
        match (self, stored) {
            (Self::Vault(written), Self::Vault(stored)) => Self::Vault(written.with_secrets_of(stored)),
            (Self::Hsm(written), Self::Hsm(stored)) => Self::Hsm(written.with_secrets_of(stored)),
            (written, _) => written,
        }
    }

    /// Checks what can be checked without asking the provider.
    pub fn check(&self) -> Result<(), String> {
        match self {
            Self::Vault(settings) => settings.check(),
            Self::Hsm(settings) => settings.check(),
            Self::Aws(settings) => settings.check(),
        }
    }
}

/// What providers outside of the servers need of the machine.
#[derive(Clone)]
pub struct OutsidePorts {
    /// Makes private keys.
    pub maker: Arc<dyn KeyMaker>,
    /// Random bytes.
    pub entropy: Arc<dyn Entropy>,
    /// Threads for calls that block.
    pub workers: Arc<dyn Workers>,
}

/// The providers that this server has open.
pub struct Opener {
    builtin: Arc<BuiltinProvider>,
    ports: OutsidePorts,
    opened: Mutex<BTreeMap<String, Opened>>,
}

struct Opened {
    /// The record that was read.
    revision: Revision,
    settings: Settings,
    provider: Arc<dyn CaProvider>,
}

impl Opener {
    pub(super) fn new(builtin: Arc<BuiltinProvider>, ports: OutsidePorts) -> Self {
        Self { builtin, ports, opened: Mutex::default() }
    }

    /// The provider of a record. It stays open, with the access that it has, until its settings change.
    pub(super) fn open(&self, record: &OutsideProvider) -> Result<Arc<dyn CaProvider>, ProviderError> {
        let mut opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(found) = opened.get(&record.id).filter(|found| found.revision == record.modified) {
            return Ok(found.provider.clone());
        }
        let settings = self.settings(record)?;
        // A record that was only sealed to other servers has the same settings.
        let same = opened.remove(&record.id).filter(|found| found.settings == settings);
        let provider = same.map_or_else(|| self.connect(&record.id, &settings), |found| found.provider);
        let found = Opened { revision: record.modified, settings, provider: provider.clone() };
        opened.insert(record.id.clone(), found);
        Ok(provider)
    }

    /// A provider with settings that are not recorded, or not yet.
    pub fn connect(&self, id: &str, settings: &Settings) -> Arc<dyn CaProvider> {
        match settings {
            Settings::Vault(settings) => Arc::new(VaultProvider::new(id, settings.clone(), &self.ports)),
            Settings::Hsm(settings) => Arc::new(HsmProvider::new(id, settings.clone(), &self.ports)),
            Settings::Aws(settings) => settings.provider(id, &self.ports),
        }
    }

    /// The settings of a record.
    pub fn settings(&self, record: &OutsideProvider) -> Result<Settings, ProviderError> {
        let text = self.builtin.open_bytes(&record.settings)?;
        // The error is left out: it could repeat a secret.
        serde_json::from_slice(&text).map_err(|_| ProviderError::Refused {
            provider: record.id.clone(),
            reason: "its stored settings cannot be read by this release: write them again".into(),
        })
    }

    /// A record of settings. `former`: the record that they replace.
    pub fn record(
        &self,
        settings: &Settings,
        former: Option<&OutsideProvider>,
        seal_to: &SealTo,
        now: Timestamp,
    ) -> Result<OutsideProvider, ProviderError> {
        let text = serde_json::to_vec(settings).map(Zeroizing::new);
        let text = text.map_err(|error| ProviderError::Certificate(Box::new(error)))?;
        let (id, created) = match former {
            Some(former) => (former.id.clone(), former.created),
            None => (self.new_id(settings.kind()), Revision::default()),
        };
        Ok(OutsideProvider {
            id,
            kind: settings.kind().into(),
            place: settings.place(),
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
