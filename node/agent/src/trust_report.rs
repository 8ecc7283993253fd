//! Builds the report of the roots that this agent and its programs use. The server stream sends each report.

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{
    id::KeyId,
    roots::{
        party::{LoadedTrust, REPORT_INTERVAL},
        root::RootPhase,
    },
};
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    leaf_cache::LeafCache,
    state_cache::{CachedBundle, StateCache},
};

/// Interval between checks while leaves under a retired root remain, because no event signals their renewal.
pub const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TrustReport {
    pub(crate) trust: LoadedTrust,
    /// The issuers of the leaves that the file-based programs may present.
    pub(crate) presented_issuers: BTreeSet<KeyId>,
}

/// Publishes a report after each change, and at least every [`REPORT_INTERVAL`], until the future is dropped.
pub async fn report_loaded_trust(state_cache: &StateCache, leaves: &LeafCache) {
    let mut bundles = state_cache.bundles();
    let mut repeat_at = Instant::now();

    loop {
        let program_change = state_cache.programs().next_change();
        let bundle = bundles.borrow_and_update().clone();
        let own = bundle.map(|bundle| own_trust(&bundle, state_cache, leaves));
        let is_draining = own.as_ref().is_some_and(|own| own.presented.len() > 1);

        let programs = state_cache.programs();
        let trust = own.and_then(|own| programs.combined_with(Some(own)));
        let report = trust.map(|trust| TrustReport { trust, presented_issuers: programs.presented_issuers() });
        if Instant::now() >= repeat_at || *state_cache.trust_report().borrow() != report {
            state_cache.trust_report().send_replace(report);
            repeat_at = Instant::now() + REPORT_INTERVAL;
        }

        tokio::select! {
            () = program_change => {}
            Ok(()) = bundles.changed() => {}
            () = sleep(DRAIN_CHECK_INTERVAL), if is_draining => {}
            () = sleep_until(repeat_at) => {}
        }
    }
}

/// Returns the trust of the clients of the agent's API and socket, which receive each change immediately.
fn own_trust(bundle: &CachedBundle, state_cache: &StateCache, leaves: &LeafCache) -> LoadedTrust {
    let roots = bundle.roots();

    // The active root is always included, so that the servers expect renewals until the agent has seen an activation.
    let mut leaf_roots = leaves.roots();
    leaf_roots.extend(roots.iter().filter(|root| root.phase == RootPhase::Active).map(|root| root.material.id));

    LoadedTrust {
        presented: leaf_roots.clone(),
        renewed: Some(leaf_roots),
        authorizes: state_cache.has_intentions(),
        ..LoadedTrust::from_roots(roots.iter().map(|root| root.material.id).collect())
    }
}
