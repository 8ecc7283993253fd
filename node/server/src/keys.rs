//! The only module that can reach a server's private keys, and with them every sealed secret of the datacenter.
//!
//! The code that assembles a server holds the [`Keyring`], and passes a handle for one purpose to each of its few users. No
//! handle can be obtained from a `ServerContext`. docs/SECURITY.md lists the users.

mod acme;
mod backup;
mod roots;
mod server_ca;
pub mod text;
mod token_secrets;

use std::sync::Arc;

use carrack_authority::{State, roots::root::SealedKey};
use carrack_base::keys::store::KeyStore;
use carrack_integrations::provider::{
    BuiltinProvider, ProviderError, Providers, SealRecipients, external::ExternalProviderPorts,
};
use carrack_keys::server_keys::{FederationTokenStore, IssuerKeys, JwtSigningKeys, MethodSecrets, ServerKeys, TlsKey};
use carrack_ports::Entropy;
use zeroize::Zeroizing;

use self::text::{KeyPurpose, TextKeyCache};
pub use self::{
    acme::AcmeKey,
    backup::BackupSigner,
    roots::{ProviderStatus, RootKeys},
    server_ca::ServerCaKey,
    token_secrets::TokenSecretKeys,
};
use crate::ServerPorts;

/// The size of a data key, which encrypts or derives other secrets.
const DATA_KEY_BYTES: usize = 32;

/// All keys of one server.
pub struct Keyring {
    own: Arc<ServerKeys>,
    builtin: Arc<BuiltinProvider>,
    providers: Providers,
}

impl Keyring {
    pub fn new(store: Arc<dyn KeyStore>, ports: &ServerPorts) -> Self {
        let ServerPorts { key_factory, sealer, entropy, workers, .. } = ports.clone();
        let own = Arc::new(ServerKeys::new(store, key_factory.clone(), sealer.clone()));
        let builtin = Arc::new(BuiltinProvider::new(key_factory.clone(), sealer, own.clone(), entropy.clone()));

        let external = ExternalProviderPorts { key_factory, entropy, workers };
        Self { own, providers: Providers::new(builtin.clone(), &ports.providers, external), builtin }
    }

    pub fn tls(&self) -> TlsKey {
        self.own.tls()
    }

    pub fn issuers(&self) -> IssuerKeys {
        self.own.issuer()
    }

    pub fn jwt(&self) -> JwtSigningKeys {
        self.own.jwt()
    }

    pub fn federation_token(&self) -> FederationTokenStore {
        self.own.federation_token()
    }

    pub fn method_secrets(&self) -> MethodSecrets {
        self.own.method_secrets()
    }

    pub fn roots(&self) -> RootKeys {
        RootKeys { builtin: self.builtin.clone(), providers: self.providers.clone() }
    }

    pub fn provider_status(&self) -> ProviderStatus {
        ProviderStatus(self.providers.clone())
    }

    pub fn server_ca(&self) -> ServerCaKey {
        ServerCaKey(self.builtin.clone())
    }

    pub fn resealer(&self) -> Resealer {
        Resealer(self.builtin.clone())
    }

    pub fn backup_signer(&self) -> BackupSigner {
        BackupSigner { builtin: self.builtin.clone(), method_secrets: self.method_secrets() }
    }

    pub fn acme(&self) -> AcmeKey {
        AcmeKey(self.builtin.clone())
    }

    pub fn token_secrets(&self) -> TokenSecretKeys {
        TokenSecretKeys(self.builtin.clone())
    }

    pub fn text(&self, purpose: KeyPurpose) -> TextKeyCache {
        TextKeyCache::new(self.builtin.clone(), purpose)
    }

    /// Gives an offline recovery full access. It already has every secret, through the operator's recovery key.
    pub(crate) fn for_recovery(&self) -> &BuiltinProvider {
        &self.builtin
    }
}

/// Encrypts a sealed secret to other recipients.
pub struct Resealer(Arc<BuiltinProvider>);

impl Resealer {
    pub(crate) fn reseal(&self, sealed: &SealedKey, seal_to: &SealRecipients) -> Result<SealedKey, ProviderError> {
        self.0.reseal(sealed, seal_to)
    }
}

/// Encrypts a secret to the datacenter's servers and recovery keys.
fn seal(builtin: &BuiltinProvider, state: &State, secret: &[u8]) -> Result<SealedKey, ProviderError> {
    let recovery = state.cluster().identity().and_then(|cluster| cluster.recovery.clone());
    builtin.seal_bytes(secret, &SealRecipients { slots: state.cluster().sealing_slots(), recovery })
}

fn generate_data_key(
    builtin: &BuiltinProvider,
    state: &State,
    entropy: &dyn Entropy,
) -> Result<SealedKey, ProviderError> {
    let mut key = Zeroizing::new([0; DATA_KEY_BYTES]);
    entropy.fill(&mut *key);
    seal(builtin, state, &*key)
}
