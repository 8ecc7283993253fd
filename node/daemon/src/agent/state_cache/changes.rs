//! When connections to a service may be decided otherwise than before.

use std::sync::Arc;

use carrack_authority::spiffe::Name;
use tokio::sync::watch;
use uuid::Uuid;

use super::{Followed, HeldBundle, Known, Topic};

/// What tells of changes by which connections to one service are decided.
pub struct DecisionChanges {
    topics: [watch::Receiver<Known>; 2],
    bundle: watch::Receiver<Option<Arc<HeldBundle>>>,
}

impl DecisionChanges {
    /// Waits for the next one; false: the agent follows this no longer.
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

impl Followed {
    /// Tells when connections to a service may be decided otherwise than before. `secret`: of a token that may read its intentions.
    pub fn decision_changes(&self, target: &Name, secret: Uuid) -> DecisionChanges {
        let topics = [Topic::Destination(target.clone()), Topic::Revoked];
        let topics = topics.map(|topic| {
            let mut known = self.look_at(&topic, Some(secret));
            known.mark_unchanged();
            known
        });
        let mut bundle = self.bundles();
        bundle.mark_unchanged();
        DecisionChanges { topics, bundle }
    }

    /// Subscribes to the bundle and the revoked leaves. The future completes at the first change after this call, or when the agent stops
    /// following the revoked leaves.
    pub fn next_trust_change(&self) -> impl Future<Output = ()> + use<> {
        let (mut revoked, mut bundle) = (self.look_at(&Topic::Revoked, None), self.bundles());
        async move {
            tokio::select! {
                _ = revoked.changed() => {}
                _ = bundle.changed() => {}
            }
        }
    }
}
