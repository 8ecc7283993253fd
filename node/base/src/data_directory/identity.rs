//! The identity file, which records the server that owns a data directory. It is TOML with a checksum. Only its format
//! version ever changes.

use carrack_authority::{
    id::{BadId, Digest, NodeId, StoreId},
    spiffe::{Name, SpiffeError, TrustDomain},
};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

/// The format version of a directory with plaintext keys.
const PLAINTEXT_FORMAT: u32 = 1;
/// The format version of a directory with encrypted keys. The fields are the same.
const ENCRYPTED_FORMAT: u32 = 2;

/// A server's permanent identity. A server that loses it must rejoin as a new server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    /// The cluster ID.
    pub cluster: Uuid,
    pub datacenter: Name,
    /// The SPIFFE trust domain of the identities that the server issues.
    pub trust_domain: TrustDomain,
    /// The server's Raft node ID.
    pub node: NodeId,
    /// The server's human-readable name.
    pub name: Name,
    /// The store ID that the cluster has recorded for this node ID.
    pub store: StoreId,
}

/// An error from reading or writing the identity file.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file is not valid TOML, or does not have the expected fields.
    #[error("the file is damaged or was edited by hand")]
    Syntax(#[source] Box<toml::de::Error>),
    /// The file is too complex to be parsed safely.
    #[error("the file is damaged or was edited by hand")]
    TooComplex(#[source] crate::toml_limits::TomlLimitError),
    /// The file has a format version that this build does not support.
    #[error("the file has format version {found}, but this version of carrack reads only 1 to {ENCRYPTED_FORMAT}")]
    Format { found: u32 },
    /// The checksum does not match the content.
    #[error("checksum mismatch (stored {found}, computed {computed}): the file is damaged or was edited by hand")]
    Checksum {
        /// The checksum in the file.
        found: String,
        /// The checksum computed from the content.
        computed: Digest,
    },
    /// The datacenter name, server name or trust domain is invalid.
    #[error("the file contains an invalid name")]
    Name(#[from] SpiffeError),
    /// The store ID is invalid.
    #[error("the file contains an invalid store ID")]
    Store(#[from] BadId),
    /// The identity cannot be serialized as TOML.
    #[error("the identity cannot be serialized as TOML")]
    Unwritable(#[source] toml::ser::Error),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    format: u32,
    cluster_id: Uuid,
    datacenter: String,
    trust_domain: String,
    node_id: u64,
    node_name: String,
    store_id: String,
    sha256: String,
}

impl File {
    /// Returns the SHA-256 hash of all fields except `sha256`. Each field is on its own line, so that the encoding is
    /// unambiguous.
    fn checksum(&self) -> Digest {
        let Self { format, cluster_id, datacenter, trust_domain, node_id, node_name, store_id, sha256: _ } = self;
        let lines = format!(
            "carrack \
             identity\n{format}\n{cluster_id}\n{datacenter}\n{trust_domain}\n{node_id}\n{node_name}\n{store_id}\n"
        );
        Digest(Sha256::digest(lines).into())
    }
}

impl NodeIdentity {
    /// Serializes the identity as the file's content.
    pub(super) fn to_text(&self, are_keys_encrypted: bool) -> Result<String, IdentityError> {
        let mut file = File {
            format: if are_keys_encrypted { ENCRYPTED_FORMAT } else { PLAINTEXT_FORMAT },
            cluster_id: self.cluster,
            datacenter: self.datacenter.to_string(),
            trust_domain: self.trust_domain.to_string(),
            node_id: self.node.0,
            node_name: self.name.to_string(),
            store_id: self.store.to_string(),
            sha256: String::new(),
        };
        file.sha256 = file.checksum().to_string();

        let fields = toml::to_string(&file).map_err(IdentityError::Unwritable)?;
        Ok(format!(
            "# Which server this data directory belongs to. Written by carrack; never edit or copy it.\n{fields}"
        ))
    }

    /// Parses and verifies the content that `to_text` produced. Also returns whether the keys are encrypted.
    pub(super) fn from_text(text: &str) -> Result<(Self, bool), IdentityError> {
        crate::toml_limits::check(text).map_err(IdentityError::TooComplex)?;
        let file: File = toml::from_str(text).map_err(|error| IdentityError::Syntax(Box::new(error)))?;
        if ![PLAINTEXT_FORMAT, ENCRYPTED_FORMAT].contains(&file.format) {
            return Err(IdentityError::Format { found: file.format });
        }

        let computed = file.checksum();
        if file.sha256 != computed.to_string() {
            return Err(IdentityError::Checksum { found: file.sha256, computed });
        }

        let identity = Self {
            cluster: file.cluster_id,
            datacenter: Name::parse("datacenter", &file.datacenter)?,
            trust_domain: file.trust_domain.parse()?,
            node: NodeId(file.node_id),
            name: Name::parse("server", &file.node_name)?,
            store: file.store_id.parse()?,
        };
        Ok((identity, file.format == ENCRYPTED_FORMAT))
    }
}
