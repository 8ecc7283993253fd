//! Keeps every sealed secret encrypted to exactly the current set of servers. A new server is added as a recipient
//! before it is promoted to voter.

use std::{fmt, sync::Arc};

use crate::{
    State,
    access::{acl::secrets::TokenSecretKey, acme::AcmeKey},
    id::NodeId,
    roots::{
        external_ca::{ExternalProvider, RequestedRoot},
        root::{Ca, Root, SealedKey},
    },
};

/// A record in the replicated state that may contain a secret sealed to the servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SealedRecord {
    /// A root, whose private key is sealed.
    Root(Ca, Arc<Root>),
    /// A CA provider, whose settings are sealed.
    Provider(Arc<ExternalProvider>),
    /// A root that is waiting for a company CA's signature, whose private key is sealed.
    RequestedRoot(Arc<RequestedRoot>),
    TokenSecretKey(Arc<TokenSecretKey>),
    AcmeKey(Arc<AcmeKey>),
}

impl SealedRecord {
    /// Returns the sealed secret, or `None` if an external provider holds the key.
    pub fn key(&self) -> Option<&SealedKey> {
        match self {
            Self::Root(_, root) => root.material.sealed_key.as_ref(),
            Self::TokenSecretKey(key) => Some(&key.sealed),
            Self::AcmeKey(key) => Some(&key.sealed),
            Self::Provider(provider) => Some(&provider.settings),
            Self::RequestedRoot(requested) => requested.sealed_key.as_ref(),
        }
    }
}

impl fmt::Display for SealedRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root(Ca::Mesh, root) => write!(f, "the key of root {}", root.material.id),
            Self::Root(Ca::Server, root) => write!(f, "the key of the server CA's root {}", root.material.id),
            Self::TokenSecretKey(_) => f.write_str("the key for token secrets"),
            Self::AcmeKey(_) => f.write_str("the key for ACME credentials"),
            Self::Provider(provider) => write!(f, "the settings of the CA provider `{}`", provider.id),
            Self::RequestedRoot(requested) => write!(f, "the key of the requested root {}", requested.key),
        }
    }
}

/// A sealed secret whose recipients differ from the current set of servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reseal {
    pub sealed: SealedRecord,
    /// The servers that must be able to unseal the secret, with their age recipients.
    pub slots: Vec<(NodeId, String)>,
    /// The operator's recovery recipient.
    pub recovery: Option<String>,
}

/// Returns every record that may contain a secret sealed to the servers.
pub fn sealed_records(state: &State) -> impl Iterator<Item = SealedRecord> + '_ {
    let roots = [Ca::Server, Ca::Mesh].into_iter();
    let roots = roots
        .flat_map(|ca| state.roots().for_ca(ca).bundle().into_iter().map(move |root| SealedRecord::Root(ca, root)));
    let providers = state.roots().external_providers().cloned().map(SealedRecord::Provider);
    let token_key = state.access().acl().secret_key().cloned().map(SealedRecord::TokenSecretKey);
    let acme_key = state.access().acme().key().cloned().map(SealedRecord::AcmeKey);

    roots
        .chain(providers)
        .chain(state.roots().requested_root().cloned().map(SealedRecord::RequestedRoot))
        .chain(token_key)
        .chain(acme_key)
}

/// Returns the secrets that must be resealed.
pub fn plan(state: &State) -> Vec<Reseal> {
    let slots = state.cluster().sealing_slots();
    let recovery = state.cluster().identity().and_then(|cluster| cluster.recovery.clone());

    let is_outdated =
        |sealed: &SealedRecord| sealed.key().is_some_and(|key| key.slots != slots || key.recovery != recovery);
    let outdated = sealed_records(state).filter(is_outdated);
    outdated.map(|sealed| Reseal { sealed, slots: slots.clone(), recovery: recovery.clone() }).collect()
}

/// Returns whether the server is a recipient of every sealed secret. Only then may it become a voter.
pub fn can_unseal_everything(state: &State, node: NodeId) -> bool {
    sealed_records(state).all(|sealed| sealed.key().is_none_or(|key| key.has_slot(node)))
}
