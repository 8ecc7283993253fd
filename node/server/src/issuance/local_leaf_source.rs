//! The source of the leaves that a server caches for its own host. The server's issuance service generates the key and
//! signs the leaf.

use std::{sync::Arc, time::Duration};

use carrack_agent::{
    issue_error::IssueError,
    leaf_source::{CachedLeaf, LeafSource, LeafTrust},
};
use carrack_authority::{
    access::acl::{AccessorId, Token},
    issuance::{HolderId, Issuance},
    key::KeyKind,
    plan::reissue::early_renewal_window,
    roots::root::RootPhase,
    spiffe::{Name, SpiffeId},
    time::Timestamp,
};
use carrack_base::jitter::spread;
use futures::future::{BoxFuture, FutureExt};

use crate::{
    context::ServerContext,
    issuance::service::{DnsNameSelection, IssuanceCredential, IssueRequest, LeafSubject, RecordedLeaf},
};

/// The key type of cached leaves, regardless of the CA's key type. Consul's agents use it, and every proxy supports it.
const LEAF_KEY_KIND: KeyKind = KeyKind::EcP256;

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
            subject: LeafSubject::NewKey { factory: self.0.issuance.key_factory.clone(), kind: LEAF_KEY_KIND, id },
            holder: HolderId::Server(own.node),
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
            let found = self.0.replica.state().state.access().acl().token(token, self.now()).cloned();
            let token = found.ok_or_else(IssueError::token_not_found)?;
            let issued = self.0.issuance.service.issue(self.request(token, service)).await?;

            let RecordedLeaf { issuance, certificate, key, chain, index, named_at, .. } = issued;
            let key = key.expect("the request was for a new key");
            let Issuance { serial, identity, not_before, not_after, issuer, .. } = issuance;
            let root = self.0.replica.state().state.issuance().issuer(&issuer).map_or(issuer, |issuer| issuer.root);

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
        let Some(token) = applied.state.access().acl().token(token, self.now()) else { return false };
        !applied.state.is_stale(token, self.now(), self.0.settings.token_staleness_max)
            && applied.state.authorizer(token).service_write(service)
            && !applied.state.access().is_namespace_deleted(service.namespace())
    }

    fn trust_status(&self, leaf: &CachedLeaf) -> LeafTrust {
        let applied = self.0.replica.state();
        if leaf.service().is_some_and(|service| applied.state.access().is_namespace_deleted(service.namespace())) {
            return LeafTrust::Untrusted;
        }

        let is_revoked = applied.state.revocation().rejects_issuer(&leaf.issuer);
        let root = applied
            .state
            .issuance()
            .issuer(&leaf.issuer)
            .and_then(|issuer| applied.state.roots().mesh().find(&issuer.root));
        match root.map(|root| root.phase) {
            Some(RootPhase::Active) if !is_revoked => LeafTrust::Active,
            Some(_) => LeafTrust::Retiring,
            None => LeafTrust::Untrusted,
        }
    }

    fn renew_within(&self, leaf: &CachedLeaf) -> Option<Duration> {
        let state = &self.0.replica.state().state;
        let names_record = leaf.service().and_then(|service| state.issuance().named_services().for_service(service));
        let is_revoked = state.revocation().revoked_leaves().find_by_serial(&leaf.serial).is_some();
        let is_postdated = state.cluster().clock().is_postdated(leaf.not_before, self.now());

        let window = early_renewal_window(state, &leaf.issuer, self.0.settings.renewals_per_second);
        leaf.renew_within(is_revoked || is_postdated, names_record.map(|record| record.modified), window)
    }

    fn now(&self) -> Timestamp {
        self.0.replica.cluster_time()
    }

    fn spread(&self) -> u8 {
        spread(&*self.0.entropy)
    }
}
