//! The source of a connection: either a local service, or an identity that intentions name by its full SPIFFE ID. Full
//! IDs are used for Kubernetes service accounts (Istio proxies) and for identities in federated trust domains. Neither
//! a wildcard nor the default policy allows a source with a full ID.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, de::Error};

use super::{Action, DefaultPolicy, Party};
use crate::spiffe::{Name, SpiffeId, SpiffePath};

/// The prefix of a full SPIFFE ID.
pub(super) const SCHEME: &str = "spiffe://";
/// The error message for an intention source that is the full SPIFFE ID of a local service.
pub const OWN_FULL_ID: &str = "in the local trust domain, only a service account can be named by its full SPIFFE ID: use the plain service \
     name instead";

/// The full SPIFFE ID of a Kubernetes service account: `spiffe://<trust domain>/ns/<namespace>/sa/<account>`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename = "Account")]
pub struct ServiceAccountId(Arc<str>);

impl ServiceAccountId {
    /// Converts a SPIFFE ID. Returns `None` if it does not identify a service account.
    pub fn from_spiffe_id(id: &SpiffeId) -> Option<Self> {
        matches!(id.path, SpiffePath::Account { .. }).then(|| Self(id.to_string().into()))
    }

    /// Returns the full SPIFFE ID.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl<'de> Deserialize<'de> for ServiceAccountId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let id: SpiffeId = Arc::<str>::deserialize(deserializer)?.parse().map_err(D::Error::custom)?;
        Self::from_spiffe_id(&id).ok_or_else(|| D::Error::custom("the SPIFFE ID does not identify a service account"))
    }
}

/// The client side of a connection, as intentions identify it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source<'a> {
    /// A service in the local trust domain.
    Service(&'a Name),
    /// An identity that is named by its full SPIFFE ID.
    FullId(Party),
}

impl<'a> From<&'a Name> for Source<'a> {
    fn from(service: &'a Name) -> Self {
        Self::Service(service)
    }
}

impl<'a> Source<'a> {
    /// Converts a name in an intention to the connection source that it identifies. Returns `None` for a wildcard.
    pub fn from_party(party: &'a Party) -> Option<Self> {
        match party {
            Party::Service(name) => Some(Self::Service(name)),
            Party::Account(_) | Party::Foreign(_) => Some(Self::FullId(party.clone())),
            Party::Any | Party::AllOf(_) | Party::Everywhere | Party::Port(_) => None,
        }
    }

    /// Returns the policy for this source if no intention matches. A default of allow applies only to local services.
    pub const fn default_policy(&self, default: DefaultPolicy) -> DefaultPolicy {
        match self {
            Self::Service(_) => default,
            Self::FullId(_) => DefaultPolicy::Intentions(Action::Deny),
        }
    }

    /// Returns the names and wildcards under which an intention can match this source, in order of precedence.
    pub(super) fn parties(&self) -> impl Iterator<Item = Party> + Clone + use<> {
        let parties = match self {
            Self::Service(name) => Party::matching(name).map(Some),
            Self::FullId(party) => [Some(party.clone()), None, None],
        };
        parties.into_iter().flatten()
    }

    /// Returns whether `party`, the name or wildcard in an intention, matches this source.
    pub(super) fn is_matched_by(&self, party: &Party) -> bool {
        match self {
            Self::Service(name) => party.contains(name),
            Self::FullId(own) => party == own,
        }
    }
}
