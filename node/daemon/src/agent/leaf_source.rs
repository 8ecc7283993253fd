//! The source of cached leaves. On a server, the server's own issuance service generates the key and signs the leaf.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    acl::{AccessorId, Token},
    id::{KeyId, Revision, Serial},
    issuance::{Issuance, Keeper},
    key::{Der, KeyKind},
    plan::reissue::early_renewal_window,
    root::{Ca, RootPhase},
    spiffe::{Identity, Name, SpiffeId, SpiffePath},
    time::Timestamp,
};
use carrack_base::{jitter::spread, keys::secret::SecretKey};
use futures::future::{BoxFuture, FutureExt};

use crate::server::{
    context::ServerContext,
    issuance::service::{DnsNameSelection, IssuanceCredential, IssueError, IssueRequest, LeafSubject, RecordedLeaf},
};

/// The key type of cached leaves, regardless of the CA's key type. Consul's agents use it, and every proxy supports it.
const LEAF_KEY_KIND: KeyKind = KeyKind::EcP256;

/// The window for renewing a leaf that was revoked or whose service's DNS names have changed. Each leaf is renewed at a
/// random time within it.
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

    /// Returns the window within which this leaf must be renewed early, if any. That applies if the leaf is revoked, if
    /// its service's DNS names have changed since issuance, or if its issuer is being retired. `renamed` is the
    /// revision of the last DNS name change, and `leaving` is the renewal window of a retiring issuer.
    pub(super) fn renew_within(
        &self,
        is_revoked: bool,
        renamed: Option<Revision>,
        leaving: Option<Duration>,
    ) -> Option<Duration> {
        let is_other = is_revoked || renamed.is_some_and(|at| at > self.named_at);
        is_other.then_some(REPLACEMENT_WINDOW).into_iter().chain(leaving).min()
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

/// A leaf source that uses this server's own issuance service.
pub struct LocalLeafSource(Arc<ServerContext>);

impl LocalLeafSource {
    pub fn new(context: Arc<ServerContext>) -> Self {
        Self(context)
    }

    fn request(&self, token: Arc<Token>, service: &Name) -> IssueRequest {
        let own = &self.0.identity;
        let id = SpiffeId::service(own.trust_domain.clone(), own.datacenter.clone(), service.clone());
        IssueRequest {
            subject: LeafSubject::NewKey { factory: self.0.key_maker.clone(), kind: LEAF_KEY_KIND, id },
            keeper: Keeper::Server(own.node),
            // A new leaf supersedes the previous one in the same slot, so each token gets its own slot.
            slot: Some(token.accessor.to_string()),
            granted: IssuanceCredential::Token(token),
            ttl: None,
            dns_names: DnsNameSelection::All,
        }
    }
}

impl LeafSource for LocalLeafSource {
    fn issue<'a>(&'a self, token: AccessorId, service: &'a Name) -> BoxFuture<'a, Result<CachedLeaf, IssueError>> {
        async move {
            let found = self.0.replica.state().state.acl().token(token, self.now()).cloned();
            let token = found.ok_or_else(IssueError::token_not_found)?;
            let issued = self.0.issuance_service.issue(self.request(token, service)).await?;
            let RecordedLeaf { issuance, certificate, key, chain, index, named_at, .. } = issued;
            let key = key.expect("the request was for a new key");
            let Issuance { serial, identity, not_before, not_after, issuer, .. } = issuance;
            let root = self.0.replica.state().state.issuer(&issuer).map_or(issuer, |issuer| issuer.root);
            Ok(CachedLeaf {
                certificate,
                chain,
                serial,
                identity,
                not_before,
                not_after,
                issuer,
                root,
                index,
                named_at,
                key,
            })
        }
        .boxed()
    }

    fn is_authorized(&self, token: AccessorId, service: &Name) -> bool {
        let applied = self.0.replica.state();
        let Some(token) = applied.state.acl().token(token, self.now()) else { return false };
        !applied.state.is_stale(token, self.now(), self.0.token_staleness_max)
            && applied.state.authorizer(token).service_write(service)
            && !applied.state.is_namespace_deleted(service.namespace())
    }

    fn trust_status(&self, leaf: &CachedLeaf) -> LeafTrust {
        let applied = self.0.replica.state();
        if leaf.service().is_some_and(|service| applied.state.is_namespace_deleted(service.namespace())) {
            return LeafTrust::Untrusted;
        }
        let is_revoked = applied.state.revoked_issuers().find(&leaf.issuer).is_some();
        let root =
            applied.state.issuer(&leaf.issuer).and_then(|issuer| applied.state.roots(Ca::Mesh).find(&issuer.root));
        match root.map(|root| root.phase) {
            Some(RootPhase::Active) if !is_revoked => LeafTrust::Active,
            Some(_) => LeafTrust::Retiring,
            None => LeafTrust::Untrusted,
        }
    }

    fn renew_within(&self, leaf: &CachedLeaf) -> Option<Duration> {
        let state = &self.0.replica.state().state;
        let renamed = leaf.service().and_then(|service| state.named_services().for_service(service));
        let is_revoked = state.revocations().find_by_serial(&leaf.serial).is_some();
        let window = early_renewal_window(state, &leaf.issuer, self.0.renewals_per_second);
        leaf.renew_within(is_revoked, renamed.map(|record| record.modified), window)
    }

    fn now(&self) -> Timestamp {
        self.0.replica.cluster_time()
    }

    fn spread(&self) -> u8 {
        spread(&*self.0.entropy)
    }
}
