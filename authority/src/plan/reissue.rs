//! Paces the early renewal of leaves whose root or issuer is being retired. Renewals are spread over the time that the
//! datacenter needs to reissue all affected leaves, which is estimated from the issuance log.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    State,
    id::KeyId,
    issuer::{Issuer, IssuerPhase},
    root::{Ca, RootPhase},
};

/// The assumed issuance rate if no rate limit is set: half of the throughput of three servers on two cores.
const PER_SECOND: u64 = 1000;
/// The fraction of a configured rate limit that renewals may use. The rest is reserved for clients that have no leaf
/// yet.
const PART_OF_RATE: (u64, u64) = (4, 5);
/// The window for renewing the leaves of a removed server's issuer. The leaves are still valid, so the other servers
/// renew them alongside their normal load.
const OF_REMOVED_WITHIN: Duration = Duration::from_secs(60);

/// Returns the issuers whose leaves must be renewed before they expire, each with its renewal window.
pub fn leaving(state: &State) -> BTreeMap<KeyId, Duration> {
    let within = for_all_of_retired_roots(state);
    let issuers = state.issuers().filter_map(|issuer| Some((issuer.id, renewed_within(state, issuer, within)?)));
    issuers.collect()
}

/// Returns the renewal window for one issuer's leaves, or `None` if they need no early renewal.
pub fn leaving_within(state: &State, issuer: &KeyId) -> Option<Duration> {
    renewed_within(state, state.issuer(issuer)?, for_all_of_retired_roots(state))
}

fn renewed_within(state: &State, issuer: &Issuer, within: Duration) -> Option<Duration> {
    if is_retired(state, &issuer.root) {
        // Leaves under a tainted root are renewed immediately.
        return Some(if state.tainted(&issuer.root).is_some() { Duration::ZERO } else { within });
    }
    // Anyone with a removed server's disk has its keys, so its leaves should not stay in use for long.
    let is_of_removed = issuer.phase == IssuerPhase::Retired && state.member(issuer.node).is_none();
    is_of_removed.then_some(OF_REMOVED_WITHIN)
}

/// Returns the time needed to reissue all current leaves under retired roots at the assumed rate.
fn for_all_of_retired_roots(state: &State) -> Duration {
    let issuers = state.issuers().filter(|issuer| is_retired(state, &issuer.root));
    let outstanding: u64 = issuers.map(|issuer| state.issuances().counts(&issuer.id).current).sum();
    let rate = per_second(state.ca_config().config.csr_max_per_second);
    Duration::from_millis(outstanding.saturating_mul(1000) / rate)
}

/// Returns the assumed number of leaves that a datacenter can reissue per second, given its `CSRMaxPerSecond`.
pub fn per_second(csr_max_per_second: u32) -> u64 {
    match u64::from(csr_max_per_second) {
        0 => PER_SECOND,
        set => (set * PART_OF_RATE.0 / PART_OF_RATE.1).clamp(1, PER_SECOND),
    }
}

fn is_retired(state: &State, root: &KeyId) -> bool {
    state.roots(Ca::Mesh).find(root).is_some_and(|root| root.phase == RootPhase::Retired)
}
