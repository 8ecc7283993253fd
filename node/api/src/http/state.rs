//! State that a server's HTTP listeners share.

use std::{sync::Arc, time::Duration};

use carrack_agent::leaf_cache::LeafCache;
use carrack_authority::{
    WatchKey, access::acl::AccessorId, roots::root::Ca, spiffe::Name, x509::signature_cache::SignatureCache,
};
use carrack_base::limits::FairCounter;
use carrack_http::forwarding::permits::ForwardingLimits;
use carrack_raft::WATCHERS_MAX;
use carrack_server::{
    context::ServerContext,
    issuance::{held_leaves::report_held_leaves, local_leaf_source::LocalLeafSource},
};
use futures::future::select_all;
use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep_until},
};

use super::{
    acl::token_list_cache::TokenListCache,
    catalog::budget::ReadBudget,
    operator::ui_sign_in::SignInLinks,
    request::authorization::AuthorizationContext,
    routes::{Route, keys::RouteKeys},
};

/// Maximum number of concurrent blocking queries without a token. Anyone can send these.
const ANONYMOUS_WAITING_MAX: usize = WATCHERS_MAX / 4;
/// Maximum number of concurrent blocking queries with a token. Each needs two watchers, and the server's own tasks
/// need some too.
const WAITING_MAX: usize = WATCHERS_MAX / 2 - 1024;
/// One tenant's share of those queries.
const WAITING_SHARE: usize = 1024;
/// Maximum number of concurrent linearizable reads for requests without a token.
const ANONYMOUS_READS_MAX: usize = 1024;
/// Maximum number of concurrent lookups of unknown tokens at the leader. Each random UUID that an unauthenticated
/// client presents costs a round trip.
const TOKEN_LOOKUPS_MAX: usize = 64;

/// The listener that a request arrived on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listener {
    /// The plaintext HTTP listener, which accepts only loopback clients.
    LoopbackHttp,
    /// The HTTPS listener.
    Https,
    /// The monitoring listener, which serves only `/metrics`, `/livez` and `/readyz`.
    Monitoring,
    /// The listener for other trust domains, which serves only the trust bundle and the JWT-SVID verification keys.
    Bundle,
    /// Client requests that servers in other datacenters forward to this one.
    Wan,
    /// Client requests that agents forward because they cannot serve them locally.
    Agents,
    /// Client requests that other servers of this datacenter forward because of their `server` parameter.
    Peers,
}

/// The owner of a share of the blocking queries.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tenant {
    /// A token of the `default` namespace.
    Token(AccessorId),
    /// Any other namespace, whose administrator can create more tokens.
    Namespace(Name),
}

/// Maximum interval between checks of the cached certificates while the roots and revocations do not change.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// State that a server's HTTP listeners share.
pub struct ApiState {
    pub(crate) context: Arc<ServerContext>,
    pub(crate) keys: RouteKeys,
    pub(crate) leaves: LeafCache,
    pub(crate) lookups: Semaphore,
    pub(crate) waiting: FairCounter<Tenant>,
    pub(crate) anonymous_waiting: Semaphore,
    pub(crate) anonymous_reads: Semaphore,
    pub(crate) token_lists: TokenListCache,
    pub(crate) catalog_reads: ReadBudget,
    pub(crate) forwarding: ForwardingLimits,
    pub(crate) problems_counted_at: Mutex<Option<Instant>>,
    pub(crate) sign_in_links: SignInLinks,
    /// The verified signatures in the chains of authorized clients.
    pub(crate) signatures: SignatureCache,
}

impl ApiState {
    pub fn new(context: Arc<ServerContext>, keys: RouteKeys) -> Arc<Self> {
        let leaves = LeafCache::new(Arc::new(LocalLeafSource::new(context.clone())), context.metrics.clone());
        let lookups = Semaphore::new(TOKEN_LOOKUPS_MAX);
        Arc::new(Self {
            context,
            keys,
            leaves,
            lookups,
            waiting: FairCounter::new(WAITING_MAX, WAITING_SHARE),
            anonymous_waiting: Semaphore::new(ANONYMOUS_WAITING_MAX),
            anonymous_reads: Semaphore::new(ANONYMOUS_READS_MAX),
            problems_counted_at: Mutex::default(),
            sign_in_links: SignInLinks::default(),
            signatures: SignatureCache::default(),
            token_lists: TokenListCache::default(),
            catalog_reads: ReadBudget::default(),
            forwarding: ForwardingLimits::default(),
        })
    }

    /// Returns the node name, cluster time and token staleness limit for a permission check.
    pub(crate) fn authorization_context(&self, route: &Route) -> AuthorizationContext<'_> {
        AuthorizationContext {
            node: &self.context.identity.name,
            now: self.context.replica.cluster_time(),
            token_staleness_max: self.context.settings.token_staleness_max.filter(|_| !route.accepts_stale_token),
        }
    }

    /// Renews the certificates that are cached for local clients. Runs until the future is dropped.
    pub async fn keep_leaves_fresh(&self) {
        tokio::join!(
            self.leaves.run_renewals(),
            self.recheck_leaves_on_change(),
            report_held_leaves(&self.context, &self.leaves)
        );
    }

    /// Rechecks the cached certificates whenever the roots, revocations or names change. A certificate is renewed early
    /// if it is revoked, if its names have changed, or if its root or issuer must no longer be used.
    async fn recheck_leaves_on_change(&self) {
        let replica = &self.context.replica;
        loop {
            let state = replica.state().state.clone();
            let deadline = Instant::now() + RECHECK_INTERVAL;

            let keys =
                [WatchKey::Roots(Ca::Mesh), WatchKey::RevokedIssuers, WatchKey::Revocations, WatchKey::ServiceNames];
            let waits = keys.map(|key| Box::pin(replica.wait_for(key, state.modified(&key), deadline)));
            drop(state);

            let (changed, ..) = select_all(waits).await;
            if changed.is_err() {
                // The watcher limit is reached, so fall back to polling.
                sleep_until(deadline).await;
            }
            self.leaves.wake();
        }
    }
}
