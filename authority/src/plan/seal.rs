//! What is sealed has a slot of each recorded server and of no other. A new server gets its slots before it is promoted.

use std::{fmt, sync::Arc};

use crate::{
    State,
    external_ca::{OutsideProvider, RequestedRoot},
    id::NodeId,
    root::{Ca, Root, SealedKey},
};

/// A record of the state that has something sealed to the servers, as it was observed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sealed {
    /// A root with its key.
    Root(Ca, Arc<Root>),
    /// A CA provider with its settings.
    Provider(Arc<OutsideProvider>),
    /// A root that waits for a company's signature, with its key.
    RequestedRoot(Arc<RequestedRoot>),
}

impl Sealed {
    /// What is sealed; `None`: a provider outside of the servers holds the key.
    pub fn key(&self) -> Option<&SealedKey> {
        match self {
            Self::Root(_, root) => root.made.sealed_key.as_ref(),
            Self::Provider(provider) => Some(&provider.settings),
            Self::RequestedRoot(requested) => requested.sealed_key.as_ref(),
        }
    }
}

impl fmt::Display for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root(Ca::Mesh, root) => write!(f, "the key of root {}", root.made.id),
            Self::Root(Ca::Server, root) => write!(f, "the key of the server CA's root {}", root.made.id),
            Self::Provider(provider) => write!(f, "the settings of the CA provider `{}`", provider.id),
            Self::RequestedRoot(requested) => write!(f, "the key of the requested root {}", requested.key),
        }
    }
}

/// Something sealed whose slots are not those of the recorded servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reseal {
    /// What it is.
    pub sealed: Sealed,
    /// Who shall be able to open it.
    pub slots: Vec<(NodeId, String)>,
    /// The operator's recovery recipient.
    pub recovery: Option<String>,
}

/// Every record that may have something sealed to the servers.
pub fn sealed(state: &State) -> impl Iterator<Item = Sealed> + '_ {
    let roots = [Ca::Server, Ca::Mesh].into_iter();
    let roots = roots.flat_map(|ca| state.roots(ca).bundle().into_iter().map(move |root| Sealed::Root(ca, root)));
    let providers = state.outside_providers().cloned().map(Sealed::Provider);
    roots.chain(providers).chain(state.requested_root().cloned().map(Sealed::RequestedRoot))
}

/// What to seal anew.
pub fn plan(state: &State) -> Vec<Reseal> {
    let slots = state.sealing_slots();
    let recovery = state.cluster().and_then(|cluster| cluster.recovery.clone());
    let is_outdated = |sealed: &Sealed| sealed.key().is_some_and(|key| key.slots != slots || key.recovery != recovery);
    let outdated = sealed(state).filter(is_outdated);
    outdated.map(|sealed| Reseal { sealed, slots: slots.clone(), recovery: recovery.clone() }).collect()
}

/// Whether the server has a slot of everything that is sealed: only then may it become a voter.
pub fn can_unseal_everything(state: &State, node: NodeId) -> bool {
    sealed(state).all(|sealed| sealed.key().is_none_or(|key| key.has_slot(node)))
}
