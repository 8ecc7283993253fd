//! The source of a connection: one of our services, or an identity that intentions name by its full SPIFFE ID. The latter are Kubernetes
//! service accounts (Istio's proxies) and identities of federated trust domains. No wildcard and no default policy admits them.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, de::Error};

use super::{Action, DefaultPolicy, Party};
use crate::spiffe::{Name, SpiffeId, SpiffePath};

/// How the full id of an identity begins.
pub(super) const SCHEME: &str = "spiffe://";
/// Why the full ID of one of our own services is not a valid source.
pub const OWN_FULL_ID: &str =
    "in this trust domain, only a service account is named by its full ID: write a service by its name alone";

/// The full id of a service account: `spiffe://<trust domain>/ns/<namespace>/sa/<account>`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Account(Arc<str>);

impl Account {
    /// The account behind an id, if it is one of an account.
    pub fn of(id: &SpiffeId) -> Option<Self> {
        matches!(id.path, SpiffePath::Account { .. }).then(|| Self(id.to_string().into()))
    }

    /// The full id.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl<'de> Deserialize<'de> for Account {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let id: SpiffeId = Arc::<str>::deserialize(deserializer)?.parse().map_err(D::Error::custom)?;
        Self::of(&id).ok_or_else(|| D::Error::custom("the SPIFFE ID is not that of a service account"))
    }
}

/// Who reaches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source<'a> {
    /// A service.
    Service(&'a Name),
    /// An identity that is named by its full ID.
    FullId(Party),
}

impl<'a> From<&'a Name> for Source<'a> {
    fn from(service: &'a Name) -> Self {
        Self::Service(service)
    }
}

impl<'a> Source<'a> {
    /// The one that a party is; `None`: it stands for several.
    pub fn of_party(party: &'a Party) -> Option<Self> {
        match party {
            Party::Service(name) => Some(Self::Service(name)),
            Party::Account(_) | Party::Foreign(_) => Some(Self::FullId(party.clone())),
            Party::Any | Party::AllOf(_) | Party::Everywhere => None,
        }
    }

    /// What holds for it where no intention decides. What is allowed by default is allowed to services.
    pub const fn default(&self, default: DefaultPolicy) -> DefaultPolicy {
        match self {
            Self::Service(_) => default,
            Self::FullId(_) => DefaultPolicy::Intentions(Action::Deny),
        }
    }

    /// All that stands for it as a source, in the order of precedence.
    pub(super) fn parties(&self) -> impl Iterator<Item = Party> + Clone + use<> {
        let parties = match self {
            Self::Service(name) => Party::about(name).map(Some),
            Self::FullId(party) => [Some(party.clone()), None, None],
        };
        parties.into_iter().flatten()
    }

    /// Whether this party stands for it.
    pub(super) fn is_in(&self, party: &Party) -> bool {
        match self {
            Self::Service(name) => party.contains(name),
            Self::FullId(own) => party == own,
        }
    }
}
