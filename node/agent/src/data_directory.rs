//! The agent's data directory. It stores the agent's identity, its key and certificate, the addresses of its
//! servers, the revocations that it has received, and the services that are registered over HTTP, with their tokens.
//! A pod agent also stores its encrypted login and its pod's state. Leaves and all other token data are only kept in memory.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use carrack_authority::{
    id::FeatureLevel,
    key::{Der, KeyKind},
    spiffe::{Identity, Name, SpiffeError, SpiffeId, SpiffePath, TrustDomain},
    x509::pem,
};
use carrack_base::{
    data_directory::{DataDirectoryError, OpenStorageBackend, StorageBackend},
    keys::{
        secret::{KeyError, KeyFactory, SecretKey},
        store::{KeySlot, KeyStore, KeyStoreError},
    },
    tls::identity::ServerCredential,
};
use carrack_ports::Files;
use carrack_proto::stored::{self, DecodeError, Kind, Schema};
use serde::{Deserialize, Serialize};

use crate::{
    known_revocations::KnownRevocations,
    services::RegistrationFiles,
    stored_login::LoginFile,
    stored_pod_state::{self, PodStateFile},
};

/// The file whose presence shows that the agent has joined.
pub const AGENT_FILE: &str = "agent.toml";
/// The file with the [`KnownRevocations`].
const REVOCATIONS_FILE: &str = "revocations";
/// The file format version that this build reads and writes.
const FORMAT: u32 = 1;
/// The key type of an agent, regardless of the CA's key type. Every TLS library supports it.
const AGENT_KEY_KIND: KeyKind = KeyKind::EcP256;

/// The identity of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentIdentity {
    pub datacenter: Name,
    pub trust_domain: TrustDomain,
    /// The node name of the agent's host.
    pub node: Name,
}

impl AgentIdentity {
    /// Returns the SPIFFE ID in the agent's certificate.
    pub fn spiffe(&self) -> Identity {
        let path = SpiffePath::Agent { datacenter: self.datacenter.clone(), node: self.node.clone() };
        Identity::Spiffe(SpiffeId { trust_domain: self.trust_domain.clone(), path })
    }
}

/// The addresses of an agent's servers, and the roots that authenticate them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerContacts {
    /// The addresses at which the servers accept agents, as `host:port`.
    pub servers: Vec<String>,
    /// The trust bundle of the server CA.
    pub server_roots: Vec<Der>,
}

/// An error from an agent's data directory.
#[derive(Debug, thiserror::Error)]
pub enum AgentDirectoryError {
    /// The directory cannot be opened.
    #[error(transparent)]
    Directory(#[from] DataDirectoryError),
    /// The key store failed.
    #[error("the key store of the data directory {path} cannot be used", path = path.display())]
    Keys { path: PathBuf, source: KeyStoreError },
    /// The agent's private key cannot be generated or parsed.
    #[error("the agent's private key in {path} cannot be used", path = path.display())]
    Key { path: PathBuf, source: KeyError },
    /// A file operation failed.
    #[error("cannot {what} {path}", path = path.display())]
    Io {
        /// The file operation that failed, as a verb for the error message.
        what: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The agent's identity file is invalid.
    #[error("{path} is damaged or was edited by hand: {reason}; create a new token with `carrack token agent`, and join \
         again with an empty data directory", path = path.display())]
    Damaged { path: PathBuf, reason: String },
    /// The stored revocations cannot be read.
    #[error("{path} is damaged, or was written by a newer release. It lists the revocations that this agent has \
         received. If `carrack status` reports no problem, delete the file and start the agent again", path = path.display())]
    RevocationsDamaged { path: PathBuf, source: DecodeError },
    /// The agent's key or certificate is missing.
    #[error("the agent's key or certificate is missing from the data directory {path}; create a new token with `carrack \
         token agent`, and join again with an empty data directory", path = path.display())]
    CredentialMissing { path: PathBuf },
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct AgentFile {
    format: u32,
    datacenter: String,
    trust_domain: String,
    node_name: String,
    servers: Vec<String>,
    server_roots: String,
}

/// An agent's data directory, which is locked while it is open.
pub struct AgentDirectory {
    root: PathBuf,
    files: Arc<dyn Files>,
    keys: Arc<dyn KeyStore>,
    /// Holds the directory lock.
    _backend: Arc<dyn StorageBackend>,
}

impl AgentDirectory {
    /// Opens and locks the directory.
    pub fn open(root: &Path, open: &OpenStorageBackend) -> Result<Self, AgentDirectoryError> {
        let backend = open(root)?;
        let keys = backend.keys().map_err(|source| AgentDirectoryError::Keys { path: root.into(), source })?;
        Ok(Self { root: root.into(), files: backend.files(), keys, _backend: backend })
    }

    /// Returns the path of the directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Reads the agent's identity and its last known servers. Returns `None` if the agent has not joined.
    pub fn joined(&self) -> Result<Option<(AgentIdentity, ServerContacts)>, AgentDirectoryError> {
        let path = self.root.join(AGENT_FILE);
        let read = self.files.read(AGENT_FILE);
        let bytes = read.map_err(|source| AgentDirectoryError::Io { what: "read", path: path.clone(), source })?;
        let Some(bytes) = bytes else { return Ok(None) };

        let damaged = |reason: String| AgentDirectoryError::Damaged { path: path.clone(), reason };
        let text = String::from_utf8(bytes).map_err(|error| damaged(error.to_string()))?;
        carrack_base::toml_limits::check(&text).map_err(|error| damaged(error.to_string()))?;
        let file: AgentFile = toml::from_str(&text).map_err(|error| damaged(error.message().to_owned()))?;
        if file.format != FORMAT {
            return Err(damaged(format!(
                "the file has format version {}, but this version of carrack reads format version {FORMAT}",
                file.format
            )));
        }

        let invalid_name = |error: SpiffeError| damaged(error.to_string());
        let identity = AgentIdentity {
            datacenter: Name::parse("datacenter", &file.datacenter).map_err(invalid_name)?,
            trust_domain: file.trust_domain.parse().map_err(invalid_name)?,
            node: Name::parse("node name", &file.node_name).map_err(invalid_name)?,
        };
        let server_roots = pem::decode_certificates(&file.server_roots).map_err(|error| damaged(error.to_string()))?;
        Ok(Some((identity, ServerContacts { servers: file.servers, server_roots })))
    }

    /// Saves the agent's identity and its servers. The first call completes the join.
    pub fn save(&self, identity: &AgentIdentity, contacts: &ServerContacts) -> Result<(), AgentDirectoryError> {
        let path = self.root.join(AGENT_FILE);
        let file = AgentFile {
            format: FORMAT,
            datacenter: identity.datacenter.to_string(),
            trust_domain: identity.trust_domain.to_string(),
            node_name: identity.node.to_string(),
            servers: contacts.servers.clone(),
            server_roots: pem::encode_certificates(contacts.server_roots.iter()),
        };

        let text = toml::to_string(&file).map_err(io::Error::other);
        let saved = text.and_then(|text| self.files.replace(AGENT_FILE, text.as_bytes()));
        saved.map_err(|source| AgentDirectoryError::Io { what: "write", path, source })
    }

    /// Reads the revocations that the agent has received in earlier runs.
    pub fn revocations(&self) -> Result<KnownRevocations, AgentDirectoryError> {
        let path = self.root.join(REVOCATIONS_FILE);
        match self.files.read(REVOCATIONS_FILE) {
            Ok(None) => Ok(KnownRevocations::default()),
            Ok(Some(bytes)) => stored::decode(Kind::AgentRevocations, &bytes)
                .map_err(|source| AgentDirectoryError::RevocationsDamaged { path, source }),
            Err(source) => Err(AgentDirectoryError::Io { what: "read", path, source }),
        }
    }

    pub fn save_revocations(&self, revocations: &KnownRevocations) -> Result<(), AgentDirectoryError> {
        let bytes = stored::encode(Kind::AgentRevocations, Schema::for_level(FeatureLevel::OLDEST), revocations);
        let saved = bytes.map_err(io::Error::other).and_then(|bytes| self.files.replace(REVOCATIONS_FILE, &bytes));
        saved.map_err(|source| AgentDirectoryError::Io {
            what: "write",
            path: self.root.join(REVOCATIONS_FILE),
            source,
        })
    }

    pub fn registration_files(&self) -> RegistrationFiles {
        RegistrationFiles::new(self.root.clone(), self.files.clone())
    }

    pub fn pod_state_file(&self) -> PodStateFile {
        PodStateFile(self.files.clone())
    }

    pub fn login_file(&self) -> LoginFile {
        LoginFile(self.files.clone())
    }

    /// Deletes the agent's identity, so that the agent joins again on its next start. It may then belong to another pod.
    pub fn delete_identity(&self) -> Result<(), AgentDirectoryError> {
        for name in [stored_pod_state::FILE, AGENT_FILE] {
            let removed = self.files.remove(name);
            removed.map_err(|source| AgentDirectoryError::Io { what: "delete", path: self.root.join(name), source })?;
        }
        Ok(())
    }

    /// Returns the private key that identifies the agent to the servers. The first call generates it.
    pub fn load_or_generate_key(&self, key_factory: &dyn KeyFactory) -> Result<SecretKey, AgentDirectoryError> {
        if let Some(key) = self.key(key_factory)? {
            return Ok(key);
        }
        self.generate_key(key_factory)
    }

    /// Discards the identity and the key of an agent that the servers have rejected. The agent may have been removed
    /// because of that key, so the key must not become valid again.
    pub fn reset(&self, key_factory: &dyn KeyFactory) -> Result<(), AgentDirectoryError> {
        // This order ensures that a crash never leaves a joined directory whose certificate does not match its key.
        self.delete_identity()?;
        self.generate_key(key_factory).map(drop)
    }

    fn generate_key(&self, key_factory: &dyn KeyFactory) -> Result<SecretKey, AgentDirectoryError> {
        let key = key_factory.generate(AGENT_KEY_KIND).map_err(|source| self.key_error(source))?;
        self.keys.write(KeySlot::Agent, key.to_pem().as_bytes()).map_err(|source| self.store_error(source))?;
        Ok(key)
    }

    /// Reads the agent's certificate and key.
    pub fn credential(&self, key_factory: &dyn KeyFactory) -> Result<ServerCredential, AgentDirectoryError> {
        let missing = || AgentDirectoryError::CredentialMissing { path: self.root.clone() };
        let key = self.key(key_factory)?.ok_or_else(missing)?;
        let chain = self.keys.read(KeySlot::AgentCertificate).map_err(|source| self.store_error(source))?;
        let chain = chain.ok_or_else(missing)?;
        let chain_pem = String::from_utf8(chain.to_vec()).map_err(|_| missing())?;
        Ok(ServerCredential { key, chain_pem })
    }

    /// Saves the agent's new certificate.
    pub fn save_certificate(&self, chain_pem: &str) -> Result<(), AgentDirectoryError> {
        let written = self.keys.write(KeySlot::AgentCertificate, chain_pem.as_bytes());
        written.map_err(|source| self.store_error(source))
    }

    fn key(&self, key_factory: &dyn KeyFactory) -> Result<Option<SecretKey>, AgentDirectoryError> {
        let Some(bytes) = self.keys.read(KeySlot::Agent).map_err(|source| self.store_error(source))? else {
            return Ok(None);
        };
        let text = std::str::from_utf8(&bytes).map_err(|_| self.key_error(KeyError::NoPem))?;
        key_factory.import(text).map(Some).map_err(|source| self.key_error(source))
    }

    fn store_error(&self, source: KeyStoreError) -> AgentDirectoryError {
        AgentDirectoryError::Keys { path: self.root.clone(), source }
    }

    fn key_error(&self, source: KeyError) -> AgentDirectoryError {
        AgentDirectoryError::Key { path: self.root.clone(), source }
    }
}
