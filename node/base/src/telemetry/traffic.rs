//! Who talks to whom, as far as it is decided or heard of here: in sums, until they are reported.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use carrack_authority::{
    intention::Authorized,
    spiffe::{Name, SpiffeId},
    traffic::{DECIDER_BYTES_MAX, FLOWS_MAX, Seen},
};
use tokio::sync::Notify;

type Pair = (Name, SpiffeId);

/// What was seen since the last report.
#[derive(Default)]
pub struct Traffic {
    seen: Mutex<BTreeMap<Pair, Seen>>,
    news: Notify,
}

impl Traffic {
    /// Counts a decision about a client.
    pub fn see(&self, client: &SpiffeId, target: &Name, decided: &Authorized) {
        let (allowed, denied) = (u64::from(decided.is_allowed), u64::from(!decided.is_allowed));
        let mut all = self.lock();
        let pair = (target.clone(), client.clone());
        let Some(seen) = all.get_mut(&pair) else {
            let (source, destination, is_allowed) = (client.clone(), target.clone(), decided.is_allowed);
            let decider = cut(&decided.reason).to_owned();
            self.put(&mut all, Seen { source, destination, allowed, denied, is_allowed, decider });
            return;
        };
        seen.allowed += allowed;
        seen.denied += denied;
        seen.is_allowed = decided.is_allowed;
        // The same intention decides again and again.
        if seen.decider != cut(&decided.reason) {
            cut(&decided.reason).clone_into(&mut seen.decider);
        }
    }

    /// Adds what somebody else has counted.
    pub fn add(&self, other: Seen) {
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

    /// One more pair. Beyond the bound nobody hears of it before the next report has made room.
    fn put(&self, all: &mut BTreeMap<Pair, Seen>, seen: Seen) {
        if all.len() < FLOWS_MAX {
            all.insert((seen.destination.clone(), seen.source.clone()), seen);
            self.news.notify_one();
        }
    }

    /// Takes those that are due, at most so many.
    pub fn take(&self, most: usize, is_due: impl Fn(&Seen) -> bool) -> Vec<Seen> {
        let mut all = self.lock();
        let due: Vec<Pair> =
            all.iter().filter(|(_, seen)| is_due(seen)).take(most).map(|(pair, _)| pair.clone()).collect();
        due.iter().filter_map(|pair| all.remove(pair)).collect()
    }

    /// Waits until a pair is seen that was not waiting to be reported.
    pub async fn news(&self) {
        self.news.notified().await;
    }

    /// Whether nothing waits to be reported.
    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Pair, Seen>> {
        // Each change is whole: a panic leaves nothing half done.
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(DECIDER_BYTES_MAX)]
}
