//! The source of cached leaves. An agent requests them from its servers, and a server issues them itself.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    access::acl::AccessorId,
    id::{KeyId, Revision, Serial},
    key::Der,
    spiffe::{Identity, Name, SpiffeId, SpiffePath},
    time::Timestamp,
};
use carrack_base::keys::secret::SecretKey;
use futures::future::BoxFuture;

use crate::issue_error::IssueError;

/// The window for renewing a leaf that verifiers reject, or whose service's DNS names have changed. Each leaf is renewed
/// at a random time within it.
const REPLACEMENT_WINDOW: Duration = Duration::from_secs(10);

/// A cached leaf certificate with its private key.
#[derive(Debug)]
pub struct CachedLeaf {
    pub certificate: Der,
    /// The chain that is served after the leaf.
    pub chain: Vec<Der>,
    pub serial: Serial,
    /// The identity in the certificate.
    pub identity: Arc<Identity>,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// The ID of the issuer that signed the leaf.
    pub issuer: KeyId,
    /// The ID of that issuer's root.
    pub root: KeyId,
    /// The revision at which the issuance was recorded.
    pub index: u64,
    /// The leaf reflects all changes to its service's DNS names up to this revision.
    pub named_at: Revision,
    pub key: SecretKey,
}

impl CachedLeaf {
    /// Returns the service that the leaf identifies.
    pub fn service(&self) -> Option<&Name> {
        match &*self.identity {
            Identity::Spiffe(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) => Some(service),
            _ => None,
        }
    }

    /// Returns the window within which this leaf must be renewed early, if any. That applies if verifiers reject the
    /// leaf as revoked or postdated, if its service's DNS names have changed since issuance, or if its issuer is being
    /// retired. `renamed` is the revision of the last DNS name change, and `leaving` is the renewal window of a retiring
    /// issuer.
    pub fn renew_within(
        &self,
        is_rejected: bool,
        renamed: Option<Revision>,
        leaving: Option<Duration>,
    ) -> Option<Duration> {
        let needs_replacement = is_rejected || renamed.is_some_and(|at| at > self.named_at);
        needs_replacement.then_some(REPLACEMENT_WINDOW).into_iter().chain(leaving).min()
    }
}

/// The status of a leaf's root and issuer in the trust bundle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeafTrust {
    /// The leaf's root is the active root.
    Active,
    /// The leaf's root is still in the trust bundle, but the root is no longer active or the issuer is revoked.
    Retiring,
    /// Verifiers reject the leaf: its root was removed from the trust bundle, its issuer is unknown, or its namespace
    /// was deleted.
    Untrusted,
}

/// The backend of the leaf cache. It issues leaves and provides the facts that decide their renewal or eviction.
pub trait LeafSource: Send + Sync {
    /// Issues a leaf for a service on behalf of a token.
    fn issue<'a>(&'a self, token: AccessorId, service: &'a Name) -> BoxFuture<'a, Result<CachedLeaf, IssueError>>;

    /// Returns whether a token is still authorized to get certificates for the service.
    fn is_authorized(&self, token: AccessorId, service: &Name) -> bool;

    /// Returns the status of a leaf's root and issuer.
    fn trust_status(&self, leaf: &CachedLeaf) -> LeafTrust;

    /// Returns the window within which a leaf must be renewed early, or `None` if it needs no early renewal.
    fn renew_within(&self, leaf: &CachedLeaf) -> Option<Duration>;

    /// Returns the current time: cluster time on a server, and the host's clock on an agent.
    fn now(&self) -> Timestamp;

    /// Returns a random byte that adds jitter to renewals.
    fn spread(&self) -> u8;
}
