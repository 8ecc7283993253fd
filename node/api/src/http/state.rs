//! What the HTTP listeners of one server share.

use std::{sync::Arc, time::Duration};

use carrack_authority::{WatchKey, root::Ca};
use carrack_daemon::{
    agent::{leaf_cache::LeafCache, leaf_source::DeskSource},
    server::context::Context,
};
use carrack_integrations::auth::{jwt::key_cache::PlatformKeys, selector_cache::SelectorCache};
use carrack_raft::WATCHERS_MAX;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep_until},
};

use super::{acl::token_list_cache::SharedLists, forwarding::permits::Forwarding, request::authorization::Moment};

/// The most requests without a token that wait for a change at once: anybody can send them.
const ANONYMOUS_WAITING_MAX: usize = WATCHERS_MAX / 4;
/// The most of them that ask the leader at once.
const ANONYMOUS_READS_MAX: usize = 1024;
/// The most tokens at a time that are looked for at the leader: strangers with random UUIDs cost a round trip each.
const LOOK_UPS_MAX: usize = 64;

/// Where clients come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listener {
    /// The one without TLS: loopback alone.
    LoopbackHttp,
    /// The one with TLS.
    Https,
    /// The one for monitoring: three routes, nothing else.
    Monitoring,
    /// The one for other trust domains: the bundle and the keys of JWT-SVIDs, nothing else.
    Bundle,
    /// Servers of other datacenters pass on what their clients ask of this one.
    Wan,
    /// Agents pass on what clients of their hosts ask, and they do not know.
    Agents,
}

/// How long it is waited for a change of the bundle at once.
const LOOK_AGAIN: Duration = Duration::from_secs(60);

/// What the HTTP listeners of one server share.
pub struct Edge {
    pub(crate) context: Arc<Context>,
    pub(crate) leaves: LeafCache,
    pub(crate) look_ups: Semaphore,
    pub(crate) anonymous_waiting: Semaphore,
    pub(crate) anonymous_reads: Semaphore,
    pub(crate) token_lists: SharedLists,
    pub(crate) forwarding: Forwarding,
    pub(crate) platform_keys: PlatformKeys,
    pub(crate) selectors: SelectorCache,
}

impl Edge {
    /// The edge of one server.
    pub fn new(context: Arc<Context>) -> Arc<Self> {
        let leaves = LeafCache::new(Arc::new(DeskSource::new(context.clone())), context.metrics.clone());
        let look_ups = Semaphore::new(LOOK_UPS_MAX);
        Arc::new(Self {
            context,
            leaves,
            look_ups,
            anonymous_waiting: Semaphore::new(ANONYMOUS_WAITING_MAX),
            anonymous_reads: Semaphore::new(ANONYMOUS_READS_MAX),
            selectors: SelectorCache::default(),
            token_lists: SharedLists::default(),
            forwarding: Forwarding::default(),
            platform_keys: PlatformKeys::default(),
        })
    }

    /// Here and now, as rights are looked at.
    pub(crate) fn moment(&self) -> Moment<'_> {
        Moment {
            node: &self.context.identity.name,
            now: self.context.replica.log_time(),
            token_staleness_max: self.context.token_staleness_max,
        }
    }

    /// Renews the leaves that are kept for local clients, until the future is dropped.
    pub async fn keep_leaves_fresh(&self) {
        tokio::join!(self.leaves.keep_fresh(), self.look_again_with_the_bundle());
    }

    /// Leaves that are revoked, or whose root or issuer is to be left, are renewed at once.
    async fn look_again_with_the_bundle(&self) {
        let replica = &self.context.replica;
        loop {
            let (state, deadline) = (replica.state().state.clone(), Instant::now() + LOOK_AGAIN);
            let wait = |key: WatchKey| replica.wait_for(key, state.modified(&key), deadline);
            let (roots, issuers) = (wait(WatchKey::Roots(Ca::Mesh)), wait(WatchKey::RevokedIssuers));
            let changed = tokio::select! {
                changed = roots => changed,
                changed = issuers => changed,
                changed = wait(WatchKey::Revocations) => changed,
            };
            if changed.is_err() {
                // Too many wait already: it is looked again in time.
                sleep_until(deadline).await;
            }
            self.leaves.look_again();
        }
    }
}
