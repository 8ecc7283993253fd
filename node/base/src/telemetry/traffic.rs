//! Aggregates allowed and denied connections per client and service until they are reported. The counts come from local
//! authorization decisions and from reports by other nodes.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use carrack_authority::{
    intention::AuthorizationResult,
    spiffe::{Name, SpiffeId},
    traffic::{DECIDER_BYTES_MAX, FLOWS_MAX, TrafficObservation},
};
use tokio::sync::Notify;

type Pair = (Name, SpiffeId);

/// The traffic counts accumulated since the last report.
#[derive(Default)]
pub struct Traffic {
    seen: Mutex<BTreeMap<Pair, TrafficObservation>>,
    news: Notify,
}

impl Traffic {
    /// Records an authorization decision for a client and a target service.
    pub fn record(&self, client: &SpiffeId, target: &Name, decided: &AuthorizationResult) {
        let (allowed, denied) = (u64::from(decided.is_allowed), u64::from(!decided.is_allowed));
        let mut all = self.lock();
        let pair = (target.clone(), client.clone());
        let Some(seen) = all.get_mut(&pair) else {
            let (source, destination, is_allowed) = (client.clone(), target.clone(), decided.is_allowed);
            let decider = truncate_decider(&decided.reason).to_owned();
            self.put(&mut all, TrafficObservation { source, destination, allowed, denied, is_allowed, decider });
            return;
        };
        seen.allowed += allowed;
        seen.denied += denied;
        seen.is_allowed = decided.is_allowed;
        // The deciding intention rarely changes, so copy its description only when it does.
        if seen.decider != truncate_decider(&decided.reason) {
            truncate_decider(&decided.reason).clone_into(&mut seen.decider);
        }
    }

    /// Merges in counts that another node has recorded.
    pub fn add(&self, other: TrafficObservation) {
        let mut all = self.lock();
        match all.get_mut(&(other.destination.clone(), other.source.clone())) {
            Some(seen) => {
                let (allowed, denied) = (seen.allowed, seen.denied);
                *seen = other;
                seen.allowed = seen.allowed.saturating_add(allowed);
                seen.denied = seen.denied.saturating_add(denied);
            }
            None => self.put(&mut all, other),
        }
    }

    /// Inserts a new client and service pair. If the map is full, the pair is dropped until the next report frees
    /// space.
    fn put(&self, all: &mut BTreeMap<Pair, TrafficObservation>, seen: TrafficObservation) {
        if all.len() < FLOWS_MAX {
            all.insert((seen.destination.clone(), seen.source.clone()), seen);
            self.news.notify_one();
        }
    }

    /// Removes and returns up to `most` entries that are due to be reported.
    pub fn take(&self, most: usize, is_due: impl Fn(&TrafficObservation) -> bool) -> Vec<TrafficObservation> {
        let mut all = self.lock();
        let due: Vec<Pair> =
            all.iter().filter(|(_, seen)| is_due(seen)).take(most).map(|(pair, _)| pair.clone()).collect();
        due.iter().filter_map(|pair| all.remove(pair)).collect()
    }

    /// Waits until a new client and service pair is recorded.
    pub async fn wait_for_new_flow(&self) {
        self.news.notified().await;
    }

    /// Returns whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Pair, TrafficObservation>> {
        // Poisoning can be ignored, because a panic cannot leave the map partially updated.
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn truncate_decider(text: &str) -> &str {
    &text[..text.floor_char_boundary(DECIDER_BYTES_MAX)]
}
