//! Applies the updates and errors that the server stream delivers to the cache.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
};

use carrack_authority::{
    access::intention::{Intention, IntentionsBySource},
    id::Revision,
    revocation::crl::{Crl, TrustedSigners},
    roots::root::RootPhase,
};
use carrack_base::log;
use carrack_proto::convert::agent::{BundleUpdate, RevokedLeaves, TokenPermissions};
use tokio::time::Instant;

use super::{CachedBundle, CatalogRevision, LastContact, StateCache, Topic, TopicState, Topics};

impl StateCache {
    /// Stores a trust bundle. Returns `false` if it is older than the current one, because its server is lagging.
    pub(crate) fn update_bundle(&self, revision: Revision, mut update: BundleUpdate) -> bool {
        self.bundle.send_if_modified(|cached| {
            if cached.as_ref().is_some_and(|cached| cached.revision > revision) {
                return false;
            }

            let active = update.roots.iter().find(|root| root.phase == RootPhase::Active).map(|root| root.material.id);
            let mut disputed_roots = BTreeSet::new();
            self.revocations.send_modify(|known| disputed_roots = known.apply_to_bundle(&mut update, self.now()));
            let is_active_root_revoked =
                active.is_some_and(|id| update.roots.iter().all(|root| root.material.id != id));
            let bundle = CachedBundle { revision, update, disputed_roots, is_active_root_revoked };

            let is_new = cached.as_ref().is_none_or(|cached| cached.disputed_roots != bundle.disputed_roots);
            if let Some(problem) = bundle.lost_revocation().filter(|_| is_new) {
                log::error!("{problem}");
            }

            *cached = Some(Arc::new(bundle));
            // Set this before waking the subscribers. Otherwise they would wait for the next bundle.
            self.is_fresh.store(true, Ordering::Release);
            true
        })
    }

    /// Stores changed CRLs. The trust bundle decides which are withdrawn, because it includes the revocations that a
    /// recovered server has lost.
    pub(crate) fn update_crls(&self, revision: Revision, changed: Vec<Crl>) {
        let Some(bundle) = self.bundle() else { return };

        // The revoked keys include the withdrawn issuers.
        let revoked_issuers = bundle.update.revoked_issuers.all().map(|revoked| revoked.issuer);
        let trusted = TrustedSigners {
            roots: bundle.roots().iter().map(|root| root.material.id).collect(),
            revoked_issuers: revoked_issuers.chain(bundle.update.revoked_keys.keys().copied()).collect(),
            expiry_cutoff: bundle.update.expiry_cutoff,
        };
        self.crls.update(revision, changed, &trusted);
    }

    pub(crate) fn update_permissions(&self, topic: &Topic, permissions: TokenPermissions) {
        let mut topics = self.topics.lock();
        let Topics { slots, by_accessor, .. } = &mut *topics;
        if let Some(slot) = slots.get_mut(topic) {
            slot.accessor = Some(permissions.accessor);
            by_accessor.insert(permissions.accessor, topic.clone());
            slot.is_stale = false;
            slot.state.send_replace(TopicState::Permissions(Arc::new(permissions)));
        }
    }

    pub(crate) fn update_intentions(&self, topic: &Topic, intentions: Vec<Intention>) {
        self.update_topic(topic, TopicState::Intentions(Arc::new(IntentionsBySource::new(intentions))));
    }

    pub(crate) fn update_revoked(&self, topic: &Topic, revoked: RevokedLeaves) {
        let mut serials = BTreeSet::new();
        self.revocations.send_modify(|known| serials = known.apply_to_leaves(revoked, self.now()));
        self.update_topic(topic, TopicState::Revoked(Arc::new(serials)));
    }

    /// Handles the server's report that no token has this secret. Its permissions are dropped immediately.
    pub(crate) fn on_token_not_found(&self, topic: &Topic) {
        self.close_topic(topic, TopicState::TokenNotFound);
    }

    pub(crate) fn on_refused(&self, topic: &Topic, reason: String) {
        self.close_topic(topic, TopicState::Refused(reason));
    }

    /// Drops a topic that the server cannot send at the moment. The agent must not use old state that no server
    /// updates.
    pub(crate) fn on_unavailable(&self, topic: &Topic, reason: String) {
        self.close_topic(topic, TopicState::Unavailable(reason));
    }

    /// Rolls back to an older revision, because every server has an older state. Either the datacenter was restored
    /// from a backup, or a server had sent state that was never committed. Every topic is fetched again before it is
    /// used.
    pub(crate) fn roll_back_to(&self, revision: Revision) {
        self.newest.store(revision.0, Ordering::Release);
        self.bundle.send_modify(|cached| {
            // Reset the revision to zero, so that the next bundle is accepted.
            *cached = cached
                .as_ref()
                .map(|cached| Arc::new(CachedBundle { revision: Revision::default(), ..CachedBundle::clone(cached) }));
        });
        self.mark_stale();
    }

    fn update_topic(&self, topic: &Topic, state: TopicState) {
        if let Some(slot) = self.topics.lock().slots.get_mut(topic) {
            slot.is_stale = false;
            slot.state.send_replace(state);
        }
    }

    fn close_topic(&self, topic: &Topic, final_state: TopicState) {
        let mut topics = self.topics.lock();
        if let Some(slot) = topics.slots.get(topic) {
            slot.state.send_replace(final_state);
        }
        topics.remove(topic);
    }

    /// Returns the newest revision that any server has sent. A server with an older state could send permissions that
    /// have since been revoked.
    pub(crate) fn newest(&self) -> Revision {
        Revision(self.newest.load(Ordering::Acquire))
    }

    /// Records a contact with a server, and the revision of its state.
    pub(crate) fn record_contact(&self, server: &str, revision: Revision) {
        self.newest.fetch_max(revision.0, Ordering::AcqRel);
        let at = Some(Instant::now());
        self.contact.send_replace(LastContact { at, server: Some(server.to_owned()), ..LastContact::default() });
    }

    /// Records that a server no longer accepts this agent's key.
    pub(crate) fn record_removal(&self, message: String) {
        self.contact.send_modify(|contact| contact.removal = Some(message));
    }

    /// Waits until a server has reported that it no longer accepts this agent's key.
    pub(crate) async fn wait_for_removal(&self) {
        // The channel cannot close, because `self` holds its sender.
        let _ = self.contact.subscribe().wait_for(|contact| contact.removal.is_some()).await;
    }

    /// Records that no server is connected.
    pub(crate) fn record_disconnect(&self, error: String) {
        self.topics.lock().asks = None;
        self.record_catalog_revision(CatalogRevision::Unknown);
        self.contact.send_modify(|contact| {
            contact.server = None;
            contact.last_error = Some(error);
        });
    }

    /// Marks all cached state as stale, after the agent was suspended or removed. The agent serves no requests until a
    /// server has sent the state again.
    pub(crate) fn mark_stale(&self) {
        self.is_fresh.store(false, Ordering::Release);
        self.topics.lock().slots.values_mut().for_each(|slot| slot.is_stale = true);
    }
}
