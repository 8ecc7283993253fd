//! Reports certificates in use that were issued while the clocks were ahead, and that verifiers therefore reject.

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{State, time::Timestamp};
use parking_lot::Mutex;

/// Maximum number of identities to name.
const NAMED_MAX: usize = 10;

/// Searches the issuance log only after a correction of the clocks, and until no postdated leaf is left.
#[derive(Default)]
pub(crate) struct PostdatedLeaves {
    /// The sum of all clock corrections at the last search that found nothing.
    checked_correction: Mutex<Duration>,
}

impl PostdatedLeaves {
    pub(crate) fn problem(&self, state: &State, now: Timestamp) -> Option<String> {
        let clock = state.cluster().clock();
        let correction = clock.ahead.saturating_add(clock.set_back_by);
        if correction == *self.checked_correction.lock() {
            return None;
        }

        let log = state.issuance().log();
        let postdated = log.after(0).filter(|record| clock.is_postdated(record.issuance.not_before, now));
        let leaves: Vec<_> = postdated.filter(|record| log.is_in_use(record)).map(|record| &record.issuance).collect();
        let Some(last_start) = leaves.iter().map(|leaf| leaf.not_before).max() else {
            *self.checked_correction.lock() = correction;
            return None;
        };

        let examples: BTreeSet<_> = leaves.iter().take(NAMED_MAX).map(|leaf| leaf.identity.to_string()).collect();
        Some(format!(
            "certificates in use that are not valid yet, because they were issued while the clocks were ahead: {}, \
             including those of {}. The last becomes valid at {last_start}. Agents and `carrack leaf \
             get --renew` replace theirs automatically. Request the others again, and revoke the old ones with \
             `carrack leaf revoke`",
            leaves.len(),
            Vec::from_iter(examples).join(", ")
        ))
    }
}
