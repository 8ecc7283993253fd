//! Checks whether other datacenters and agents can read a record.

use crate::{
    id::{FeatureLevel, KeyId, Serial},
    levels::{
        KEY_IDENTIFIERS, NAMESPACES,
        readers::{WithheldRecords, is_readable, is_token_readable},
    },
    outcome::Rejection,
    state::State,
    x509::CertificateFacts,
};

impl State {
    /// Checks that this datacenter, the other datacenters and all agents support namespaces other than `default`.
    pub fn require_namespaces(&self) -> Result<(), Rejection> {
        self.cluster.require(NAMESPACES)?;
        self.cluster.require_readers(&self.federation, NAMESPACES)
    }

    /// Counts the records that are withheld from a datacenter at `level`.
    pub fn withheld_at(&self, level: FeatureLevel) -> WithheldRecords {
        if self.cluster.feature_level() <= level {
            return WithheldRecords::default();
        }

        WithheldRecords {
            policies: self.access.acl().policies().filter(|policy| !is_readable(&***policy, level)).count(),
            tokens: self
                .access
                .acl()
                .tokens()
                .filter(|token| !token.is_local && !is_token_readable(token, level))
                .count(),
            intentions: self.access.intentions().all().filter(|intention| !is_readable(&***intention, level)).count(),
        }
    }

    /// Rejects a root whose certificate some server, datacenter or agent cannot parse. The error names those peers.
    pub fn require_readers_of_root(&self, root: &CertificateFacts) -> Result<(), Rejection> {
        let has_usual_identifier = root.key_identifier.is_empty() || root.key_identifier.len() == size_of::<KeyId>();
        if has_usual_identifier && root.serial != Serial([0; 20]) {
            return Ok(());
        }

        self.cluster.require(KEY_IDENTIFIERS)?;
        self.cluster.require_readers(&self.federation, KEY_IDENTIFIERS)
    }
}
