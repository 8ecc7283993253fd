//! Notifications about changes that can affect whether connections to a service are allowed.

use std::sync::Arc;

use carrack_authority::{access::acl::token::secret_digest, spiffe::Name};
use carrack_proto::convert::agent::TokenPermissions;
use tokio::sync::watch;
use uuid::Uuid;

use super::{CachedBundle, StateCache, Topic, TopicState};

/// A subscription to the changes that affect authorization decisions for one service.
pub struct DecisionChanges {
    topics: [watch::Receiver<TopicState>; 2],
    bundle: watch::Receiver<Option<Arc<CachedBundle>>>,
}

impl DecisionChanges {
    /// Waits for the next change. Returns `false` if the agent no longer watches the data.
    pub async fn next(&mut self) -> bool {
        let [intentions, revoked] = &mut self.topics;
        let changed = tokio::select! {
            changed = intentions.changed() => changed,
            changed = revoked.changed() => changed,
            changed = self.bundle.changed() => changed,
        };
        changed.is_ok()
    }
}

impl StateCache {
    /// Subscribes to the changes that can affect whether connections to a service are allowed. `secret` belongs to a
    /// token that may read the service's intentions.
    pub fn decision_changes(&self, target: &Name, secret: Uuid) -> DecisionChanges {
        let topics = [Topic::Destination(target.clone()), Topic::Revoked];
        let topics = topics.map(|topic| {
            let mut state = self.subscribe(&topic, Some(secret));
            state.mark_unchanged();
            state
        });

        let mut bundle = self.bundles();
        bundle.mark_unchanged();
        DecisionChanges { topics, bundle }
    }

    /// Waits until `known` is no longer the cached version of a token's permissions. Unlike
    /// [`Self::wait_for_permission_change`], this also detects a change that happened before the call.
    pub async fn wait_until_outdated(&self, secret: Uuid, known: &Arc<TokenPermissions>) {
        let topic = Topic::Token(secret_digest(&secret));
        let Some(mut state) = self.topics.lock().slots.get(&topic).map(|slot| slot.state.subscribe()) else { return };

        // An error means that the agent has unsubscribed, which also counts as a change.
        let _ = state
            .wait_for(|state| !matches!(state, TopicState::Permissions(cached) if Arc::ptr_eq(cached, known)))
            .await;
    }

    /// Subscribes to the trust bundle and the revoked leaves. The future completes at the first change after this call,
    /// or when the agent stops watching the revoked leaves.
    pub fn next_trust_change(&self) -> impl Future<Output = ()> + use<> {
        let mut revoked = self.subscribe(&Topic::Revoked, None);
        let mut bundle = self.bundles();
        async move {
            tokio::select! {
                _ = revoked.changed() => {}
                _ = bundle.changed() => {}
            }
        }
    }
}
