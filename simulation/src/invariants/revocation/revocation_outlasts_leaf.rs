//! Invariant: no datacenter records a revocation that expires before its leaf, even if the operator gives an earlier
//! time. If the leaf TTL was lowered, this holds only in the datacenter that issued the leaf.

use std::time::Duration;

use carrack_authority::WatchKey;

use crate::invariants::{Invariant, InvariantContext, observations::AppliedEntry};

const NAME: &str = "revocation_outlasts_leaf";

#[derive(Default)]
pub(crate) struct RevocationOutlastsLeaf {
    lowest_ttl: Option<Duration>,
}

impl Invariant for RevocationOutlastsLeaf {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        let state = &applied.after;
        let ttl = state.roots().ca_config().config.leaf_ttl;
        let lowest_ttl = *self.lowest_ttl.insert(self.lowest_ttl.unwrap_or(ttl).min(ttl));
        if applied.before.modified(&WatchKey::Revocations) == state.modified(&WatchKey::Revocations) {
            return;
        }

        for revocation in state.revocation().revoked_leaves().all() {
            let serial = revocation.serial;
            let Some(not_after) = context.shared.workload_record().leaves.get(&serial).map(|leaf| leaf.not_after)
            else {
                continue;
            };

            let knows_expiry = state.issuance().log().find(&serial).is_some();
            let is_within_ttl = not_after <= revocation.revoked_at.plus(lowest_ttl);
            if revocation.until < not_after && (knows_expiry || is_within_ttl) {
                let text = format!("leaf {serial} is valid until {not_after}, but revoked until {}", revocation.until);
                context.shared.violate(NAME, text);
            }
        }
    }
}
