//! Tracks the feature levels of readers: the other datacenters and the agents that receive this datacenter's tables.
//! Records above a reader's level are withheld from it, and the state can list the readers that are too old for a new
//! feature.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    COMMON_NAMES, EXPOSURE, FIRST, KEY_IDENTIFIERS, PERMISSIONS, READERS, ROLES, SERVICE_NAMES, TOKEN_DIGESTS,
    TOMBSTONES, TRUST, nested,
};
use crate::{
    Command, State,
    acl::{PolicyId, Token},
    agent::LAGGING_NAMED_MAX,
    federation::{Change, Datacenter},
    id::{Digest, FeatureLevel, KeyId, Serial},
    outcome::Rejection,
    service_names::ServiceNamesKey,
    spiffe::Name,
    trust::ReplicatedRecord,
    x509::CertificateFacts,
};

/// A peer that receives this datacenter's tables but is not one of its servers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reader {
    /// Another datacenter, identified by its name and cluster ID.
    Datacenter(Name, Uuid),
    /// An agent, identified by its public key digest.
    Agent(Digest),
}

/// Decodes the feature level in a message. Level 1 releases send no level.
pub fn level_from_wire(reads: u32) -> FeatureLevel {
    FeatureLevel(reads).max(FIRST)
}

/// Returns whether another datacenter or an agent at feature level `level` interprets `value` correctly. All such
/// checks go through this function.
pub fn is_readable<T: Serialize + ?Sized>(value: &T, level: FeatureLevel) -> bool {
    nested::level(value) <= level
}

/// Returns whether another datacenter or an agent at feature level `level` interprets `token` correctly. A stored
/// anonymous token needs [`PERMISSIONS`], and roles and logins need [`ROLES`].
pub fn is_token_readable(token: &Token, level: FeatureLevel) -> bool {
    let (is_old, has_roles) = (!token.is_anonymous(), !token.roles.is_empty() || token.auth_method.is_some());
    is_readable(token, level) && (level >= PERMISSIONS || is_old) && (level >= ROLES || !has_roles)
}

impl Change {
    /// Converts the change for a datacenter that supports only `level`. A record that the datacenter would misinterpret
    /// is sent as a deletion, so that it grants nothing there. The record returns when that datacenter does a full sync
    /// at a higher level.
    pub fn readable_at(self, level: FeatureLevel) -> Self {
        match self {
            Self::Policies { page, mut put, mut deleted } => {
                let gone = put.extract_if(.., |policy| !is_readable(policy, level)).map(|policy| policy.id);
                deleted.extend(gone.filter(|_| page.is_none()));
                Self::Policies { page, put, deleted }
            }
            Self::PoliciesAndRoles { page, put, roles, names, keys, bundles, mut deleted }
                if level < ROLES.max(SERVICE_NAMES).max(TRUST) =>
            {
                let roles = roles.into_iter().map(|role| role.id.0);
                let unread = roles.chain(names.into_iter().map(|record| ServiceNamesKey::new(&record.service).0));
                let unread = unread
                    .chain(keys.iter().map(ReplicatedRecord::key))
                    .chain(bundles.iter().map(ReplicatedRecord::key));
                deleted.extend(unread.filter(|_| page.is_none()).map(PolicyId));
                Self::Policies { page, put, deleted }.readable_at(level)
            }
            Self::PoliciesAndNames { page, put, roles, names, keys, bundles, deleted } if level < COMMON_NAMES => {
                let names = names.into_iter().map(|record| record.readable_at(level)).collect();
                let batch = Self::PoliciesAndNames { page, put, roles, names, keys, bundles, deleted };
                batch.into_oldest_form().readable_at(level)
            }
            Self::Tokens { page, mut put, mut deleted } => {
                let gone = put.extract_if(.., |token| !is_token_readable(token, level)).map(|token| token.accessor);
                deleted.extend(gone.filter(|_| page.is_none()));
                Self::Tokens { page, put, deleted }
            }
            Self::Intentions { page, mut put, mut deleted } => {
                let gone = put.extract_if(.., |it| !is_readable(it, level)).map(|intention| intention.key());
                deleted.extend(gone.filter(|_| page.is_none()));
                Self::Intentions { page, put, deleted }
            }
            Self::Withdrawals(all) if level < EXPOSURE => Self::RevokedIssuers(all.issuers),
            Self::RevocationsAndTombstones { page, put, .. } if level < TOMBSTONES => Self::Revocations { page, put },
            // These variants contain only level 1 types, except for the last four, whose levels are checked above.
            whole @ (Self::Nothing
            | Self::Ca(_)
            | Self::CaAndSwitches(..)
            | Self::Datacenters(_)
            | Self::DatacentersAndServers(_)
            | Self::Revocations { .. }
            | Self::RevokedIssuers(_)
            | Self::PoliciesAndRoles { .. }
            | Self::PoliciesAndNames { .. }
            | Self::RevocationsAndTombstones { .. }
            | Self::Withdrawals(_)) => whole,
        }
    }
}

/// Counts of the records that are withheld from a datacenter because it would misinterpret them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WithheldRecords {
    pub policies: usize,
    /// The number of global ACL tokens that are withheld from replication.
    pub tokens: usize,
    pub intentions: usize,
}

impl State {
    /// Counts the records that are withheld from a datacenter at `level`.
    pub fn withheld_at(&self, level: FeatureLevel) -> WithheldRecords {
        if self.feature_level() <= level {
            return WithheldRecords::default();
        }
        WithheldRecords {
            policies: self.acl().policies().filter(|policy| !is_readable(&***policy, level)).count(),
            tokens: self.acl().tokens().filter(|token| !token.is_local && !is_token_readable(token, level)).count(),
            intentions: self.intentions().all().filter(|it| !is_readable(&***it, level)).count(),
        }
    }

    /// Returns the highest feature level that another datacenter or an agent has reported.
    pub fn level_of(&self, reader: &Reader) -> FeatureLevel {
        self.readers.get(reader).copied().unwrap_or(FIRST)
    }

    /// Returns the command that records the feature level of another datacenter or an agent. Returns `None` if the
    /// recorded level is up to date, or if this datacenter's own level is too low.
    pub fn reader_level_update(&self, reader: Reader, reads: FeatureLevel) -> Option<Command> {
        let recorded = self.level_of(&reader);
        // A datacenter cannot lower its level. A compromised one could claim that, to receive token secrets again.
        let is_downgrade = matches!(reader, Reader::Datacenter(..)) && recorded >= TOKEN_DIGESTS && reads < recorded;
        let may_be_written = self.supports(READERS) && !is_downgrade;
        (may_be_written && recorded != reads).then_some(Command::AnnounceReader { reader, reads })
    }

    /// Returns whether this is the primary, and must send `datacenter` a token's digest instead of its secret.
    pub fn forwards_digests_to(&self, datacenter: &Datacenter) -> bool {
        let reader = Reader::Datacenter(datacenter.name.clone(), datacenter.cluster);
        self.primary().is_none() && self.level_of(&reader) >= TOKEN_DIGESTS
    }

    /// Rejects a root whose certificate some server, datacenter or agent cannot parse. The error names those peers.
    pub fn require_readers_of_root(&self, root: &CertificateFacts) -> Result<(), Rejection> {
        let has_usual_identifier = root.key_identifier.is_empty() || root.key_identifier.len() == size_of::<KeyId>();
        if has_usual_identifier && root.serial != Serial([0; 20]) {
            return Ok(());
        }
        self.require(KEY_IDENTIFIERS)?;
        self.require_readers(KEY_IDENTIFIERS)
    }

    /// Checks that all other datacenters support the level `needs`. The error names those that do not.
    pub fn require_datacenters(&self, needs: FeatureLevel) -> Result<(), Rejection> {
        match self.require_readers(needs) {
            Err(Rejection::ReadersTooOld { datacenters, .. }) if !datacenters.is_empty() => {
                Err(Rejection::ReadersTooOld { needs, datacenters, agents: Vec::new(), more: 0 })
            }
            _ => Ok(()),
        }
    }

    /// Checks that all other datacenters and agents support the level `needs`. The error names those that do not.
    pub fn require_readers(&self, needs: FeatureLevel) -> Result<(), Rejection> {
        let datacenters = self.datacenters().filter(|other| {
            let reader = Reader::Datacenter(other.name.clone(), other.cluster);
            self.level_of(&reader) < needs
        });
        let agents = self.agents().filter(|agent| self.level_of(&Reader::Agent(agent.public_key)) < needs);
        let datacenters: Vec<Name> = datacenters.map(|other| other.name.clone()).collect();
        let mut agents = agents.map(|agent| agent.node.clone());
        let named: Vec<Name> = agents.by_ref().take(LAGGING_NAMED_MAX).collect();
        if datacenters.is_empty() && named.is_empty() {
            return Ok(());
        }
        Err(Rejection::ReadersTooOld { needs, datacenters, agents: named, more: agents.count() as u64 })
    }
}
