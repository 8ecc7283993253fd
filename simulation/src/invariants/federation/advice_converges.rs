//! Invariant: after any sequence of recoveries, the commands that the status advises lead to one primary and no
//! problem, and every datacenter issues certificates that the others accept. A hold ends on time, even if the other
//! datacenters are down.
//! Source: docs/operations/troubleshooting.md.

use std::time::Duration;

use carrack_authority::recovery::takeover::HANDBACK_HOLD_MAX;

use super::role_model::{DatacenterStatus, primaries};
use crate::world::shared::Violation;

const NAME: &str = "advice_converges";

/// Covers several repairs in a row, each of which may wait 90 s for its problem to appear.
pub(crate) const CONVERGES_WITHIN: Duration = Duration::from_secs(400);
/// Adds the time for a start and an election to the hold.
pub(crate) const HOLD_ENDS_WITHIN: Duration = HANDBACK_HOLD_MAX.saturating_add(Duration::from_secs(20));
/// How long a secondary may take to follow a certified promotion without a token.
pub(crate) const FOLLOWS_WITHIN: Duration = Duration::from_secs(45);

/// Returns the only primary, if every other datacenter follows it.
pub(crate) fn common_primary(statuses: &[DatacenterStatus]) -> Option<usize> {
    let [primary] = primaries(statuses)[..] else { return None };

    statuses.iter().all(|status| status.datacenter == primary || status.follows(primary)).then_some(primary)
}

pub(crate) fn violation(text: String) -> Violation {
    Violation { invariant: NAME.into(), text }
}
