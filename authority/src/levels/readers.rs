//! Who reads this datacenter's tables from outside: other datacenters and agents. Each says which level it reads; what is above that is
//! left out of what it is sent, and the state knows who reads less than a new feature needs.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{FIRST, KEY_IDENTIFIERS, READERS, RIGHTS, ROLES, SERVICE_NAMES, TRUST, nested};
use crate::{
    Command, State,
    acl::{PolicyId, Token},
    agent::LAGGING_NAMED_MAX,
    federation::Change,
    id::{Digest, FeatureLevel, KeyId, Serial},
    outcome::Rejection,
    spiffe::Name,
    trust::Followed,
    x509::CertificateFacts,
};

/// Who reads tables of this datacenter without being one of its servers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reader {
    /// Another datacenter, by its name and the id of its cluster.
    Datacenter(Name, Uuid),
    /// An agent, by its key.
    Agent(Digest),
}

/// The feature level that a message names; releases of the first level name none.
pub fn level_from_wire(reads: u32) -> FeatureLevel {
    FeatureLevel(reads).max(FIRST)
}

/// Whether a reader of this level reads a value as it is meant. The one place where that is decided.
pub fn is_readable<T: Serialize + ?Sized>(value: &T, level: FeatureLevel) -> bool {
    nested::level(value) <= level
}

/// The same for a token: the anonymous one can be written since [`RIGHTS`], roles and logins are known since [`ROLES`].
pub fn is_token_readable(token: &Token, level: FeatureLevel) -> bool {
    let (is_old, has_roles) = (!token.is_anonymous(), !token.roles.is_empty() || token.auth_method.is_some());
    is_readable(token, level) && (level >= RIGHTS || is_old) && (level >= ROLES || !has_roles)
}

impl Change {
    /// The change for a datacenter that reads no more than `level`. A record that it would misread is deleted there: it grants nothing
    /// then, and comes back when that datacenter reads the table anew at a higher level.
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
                let unread = roles.chain(names.into_iter().map(|record| record.key().0));
                let unread = unread.chain(keys.iter().map(Followed::key)).chain(bundles.iter().map(Followed::key));
                deleted.extend(unread.filter(|_| page.is_none()).map(PolicyId));
                Self::Policies { page, put, deleted }.readable_at(level)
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
            // Each of them is one type, of the first level.
            whole @ (Self::Nothing
            | Self::Ca(_)
            | Self::CaAndSwitches(..)
            | Self::Datacenters(_)
            | Self::DatacentersAndServers(_)
            | Self::Revocations { .. }
            | Self::RevokedIssuers(_)
            | Self::PoliciesAndRoles { .. }) => whole,
        }
    }
}

/// What a datacenter is not sent, because it would misread it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Withheld {
    /// Policies.
    pub policies: usize,
    /// Tokens that hold in every datacenter.
    pub tokens: usize,
    /// Intentions.
    pub intentions: usize,
}

impl State {
    /// What a datacenter of this level is not sent.
    pub fn withheld_at(&self, level: FeatureLevel) -> Withheld {
        if self.feature_level() <= level {
            return Withheld::default();
        }
        Withheld {
            policies: self.acl().policies().filter(|policy| !is_readable(&***policy, level)).count(),
            tokens: self.acl().tokens().filter(|token| !token.is_local && !is_token_readable(token, level)).count(),
            intentions: self.intentions().all().filter(|it| !is_readable(&***it, level)).count(),
        }
    }

    /// The highest feature level that a reader has said it reads.
    pub fn level_of(&self, reader: &Reader) -> FeatureLevel {
        self.readers.get(reader).copied().unwrap_or(FIRST)
    }

    /// The command that records what a reader says; `None`: it is recorded so already, or cannot be yet.
    pub fn news_of_reader(&self, reader: Reader, reads: FeatureLevel) -> Option<Command> {
        let may_be_written = self.supports(READERS);
        (may_be_written && self.level_of(&reader) != reads).then_some(Command::AnnounceReader { reader, reads })
    }

    /// Refuses a root whose certificate some server, datacenter or agent cannot read, and names them.
    pub fn require_readers_of_root(&self, root: &CertificateFacts) -> Result<(), Rejection> {
        let has_usual_identifier = root.key_identifier.is_empty() || root.key_identifier.len() == size_of::<KeyId>();
        if has_usual_identifier && root.serial != Serial([0; 20]) {
            return Ok(());
        }
        self.require(KEY_IDENTIFIERS)?;
        self.require_readers(KEY_IDENTIFIERS)
    }

    /// Refuses what other datacenters or agents would not read as it is meant, and names them.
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
