//! Paces the early renewal of leaves whose root or issuer is being retired. Renewals are spread over the time that the
//! datacenter needs to reissue all affected leaves, which is estimated from the issuance log.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    State,
    id::KeyId,
    issuance::issuer::{Issuer, IssuerPhase},
    roots::root::RootPhase,
};

/// The default of `ca.renewals_per_second`: half of the throughput of three servers on two cores.
pub const DEFAULT_RENEWAL_RATE: u64 = 1000;
/// The fraction of a configured rate limit that renewals may use. The rest is reserved for clients that have no leaf
/// yet.
const RENEWAL_RATE_FRACTION: (u64, u64) = (4, 5);
/// The window for renewing the leaves of a removed server's issuer. The leaves are still valid, so the other servers
/// renew them alongside their normal load.
const REMOVED_SERVER_RENEWAL_WINDOW: Duration = Duration::from_secs(60);

/// Returns the issuers whose leaves must be renewed before they expire, each with its renewal window. `rate` is
/// `ca.renewals_per_second`.
pub fn early_renewal_windows(state: &State, rate: u64) -> BTreeMap<KeyId, Duration> {
    let roots_window = retired_roots_renewal_window(state, rate);
    let issuers = state
        .issuance()
        .issuers()
        .filter_map(|issuer| Some((issuer.id, issuer_renewal_window(state, issuer, roots_window, rate)?)));
    issuers.collect()
}

/// Returns the renewal window for one issuer's leaves, or `None` if they need no early renewal.
pub fn early_renewal_window(state: &State, issuer: &KeyId, rate: u64) -> Option<Duration> {
    issuer_renewal_window(state, state.issuance().issuer(issuer)?, retired_roots_renewal_window(state, rate), rate)
}

/// Returns whether an issuer's leaves must be renewed before they expire.
pub fn needs_early_renewal(state: &State, issuer: &Issuer) -> bool {
    issuer_renewal_window(state, issuer, Duration::ZERO, DEFAULT_RENEWAL_RATE).is_some()
}

/// Returns whether the leaves of an issuer must be renewed for its withdrawal. A live issuer would sign them again.
pub fn is_drained_and_retired(state: &State, issuer: &KeyId) -> bool {
    state.issuance().issuer(issuer).is_some_and(|issuer| issuer.phase == IssuerPhase::Retired)
        && state.revocation().is_issuer_drained(issuer)
}

fn issuer_renewal_window(state: &State, issuer: &Issuer, roots_window: Duration, rate: u64) -> Option<Duration> {
    if state.revocation().is_issuer_withdrawn(&issuer.id) {
        return Some(Duration::ZERO);
    }

    if is_retired(state, &issuer.root) {
        // Leaves under a tainted root are renewed immediately.
        return Some(if state.roots().tainted(&issuer.root).is_some() { Duration::ZERO } else { roots_window });
    }

    if is_drained_and_retired(state, &issuer.id) {
        return Some(time_to_reissue(state, state.issuance().log().counts(&issuer.id).current, rate));
    }

    // Anyone with a removed server's disk has its keys, so its leaves should not stay in use for long.
    let is_server_removed = issuer.phase == IssuerPhase::Retired && state.cluster().member(issuer.node).is_none();
    is_server_removed.then_some(REMOVED_SERVER_RENEWAL_WINDOW)
}

/// Returns the time needed to reissue all current leaves under retired roots at the paced rate.
fn retired_roots_renewal_window(state: &State, rate: u64) -> Duration {
    let issuers = state.issuance().issuers().filter(|issuer| is_retired(state, &issuer.root));
    let outstanding: u64 = issuers.map(|issuer| state.issuance().log().counts(&issuer.id).current).sum();
    time_to_reissue(state, outstanding, rate)
}

fn time_to_reissue(state: &State, outstanding: u64, rate: u64) -> Duration {
    let rate = reissue_rate(state.roots().ca_config().config.csr_max_per_second, rate);
    Duration::from_millis(outstanding.saturating_mul(1000) / rate)
}

/// Returns the number of leaves that a datacenter renews per second, given its `CSRMaxPerSecond` and the `rate` in
/// `ca.renewals_per_second`.
pub fn reissue_rate(csr_max_per_second: u32, rate: u64) -> u64 {
    let limited = match u64::from(csr_max_per_second) {
        0 => rate,
        limit => rate.min(limit * RENEWAL_RATE_FRACTION.0 / RENEWAL_RATE_FRACTION.1),
    };
    limited.max(1)
}

fn is_retired(state: &State, root: &KeyId) -> bool {
    state.roots().mesh().find(root).is_some_and(|root| root.phase == RootPhase::Retired)
}
