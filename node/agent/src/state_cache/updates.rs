//! Applies the updates and errors that the server stream delivers to the cache.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
};

use carrack_authority::{
    crl::{Crl, TrustedSigners},
    id::Revision,
    intention::{Intention, IntentionsBySource},
    root::RootPhase,
};
use carrack_base::log;
use carrack_proto::convert::agent::{BundleUpdate, RevokedLeaves, TokenPermissions};
use tokio::time::Instant;

use super::{CachedBundle, LastContact, StateCache, Topic, TopicState, Topics};

impl StateCache {
    /// Stores a trust bundle. Returns `false` if it is older than the current one, because its server is lagging.
    pub(crate) fn update_bundle(&self, revision: Revision, mut told: BundleUpdate) -> bool {
        self.bundle.send_if_modified(|held| {
            let is_older = held.as_ref().is_some_and(|held| held.revision > revision);
            if !is_older {
                let active =
                    told.roots.iter().find(|root| root.phase == RootPhase::Active).map(|root| root.material.id);
                let mut disputed_roots = BTreeSet::new();
                self.revocations.send_modify(|known| disputed_roots = known.apply_to_bundle(&mut told, self.now()));
                let is_active_root_revoked =
                    active.is_some_and(|id| told.roots.iter().all(|root| root.material.id != id));
                let bundle = CachedBundle { revision, update: told, disputed_roots, is_active_root_revoked };
                let is_new = held.as_ref().is_none_or(|held| held.disputed_roots != bundle.disputed_roots);
                if let Some(problem) = bundle.lost_revocation().filter(|_| is_new) {
                    log::error!("{problem}");
                }
                *held = Some(Arc::new(bundle));
                // Set this before waking the subscribers. Otherwise they would wait for the next bundle.
                self.is_fresh.store(true, Ordering::Release);
            }
            !is_older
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
            expiry_cutoff: bundle.update.expiry_cutoff.unwrap_or_default(),
        };
        self.crls.update(revision, changed, &trusted);
    }

    pub(crate) fn update_permissions(&self, topic: &Topic, rights: TokenPermissions) {
        let mut topics = self.lock();
        let Topics { slots, by_accessor, .. } = &mut *topics;
        if let Some(slot) = slots.get_mut(topic) {
            slot.accessor = Some(rights.accessor);
            by_accessor.insert(rights.accessor, topic.clone());
            slot.is_doubted = false;
            slot.known.send_replace(TopicState::Permissions(Arc::new(rights)));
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
        self.bundle.send_modify(|held| {
            // Reset the revision to zero, so that the next bundle is accepted.
            *held = held
                .as_ref()
                .map(|held| Arc::new(CachedBundle { revision: Revision::default(), ..CachedBundle::clone(held) }));
        });
        self.mark_stale();
    }

    fn update_topic(&self, topic: &Topic, known: TopicState) {
        if let Some(slot) = self.lock().slots.get_mut(topic) {
            slot.is_doubted = false;
            slot.known.send_replace(known);
        }
    }

    fn close_topic(&self, topic: &Topic, end: TopicState) {
        let mut topics = self.lock();
        if let Some(slot) = topics.slots.get(topic) {
            slot.known.send_replace(end);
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
        self.heard.send_replace(LastContact { at, server: Some(server.to_owned()), ..LastContact::default() });
    }

    /// Records that a server no longer accepts this agent's key.
    pub(crate) fn record_removal(&self, message: String) {
        self.heard.send_modify(|heard| heard.removal = Some(message));
    }

    /// Records that no server is connected.
    pub(crate) fn record_disconnect(&self, trouble: String) {
        self.lock().asks = None;
        self.heard.send_modify(|heard| {
            heard.server = None;
            heard.last_error = Some(trouble);
        });
    }

    /// Marks all cached state as stale, after the agent was suspended or removed. The agent serves no requests until a
    /// server has sent the state again.
    pub(crate) fn mark_stale(&self) {
        self.is_fresh.store(false, Ordering::Release);
        self.lock().slots.values_mut().for_each(|slot| slot.is_doubted = true);
    }
}
