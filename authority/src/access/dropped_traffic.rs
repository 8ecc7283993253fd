//! Remembers where a limit has dropped observed traffic, so that no advice treats the traffic tables as complete.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// Maximum number of namespaces with dropped traffic. Beyond it, the oldest drop is evicted.
pub const DROPS_MAX: usize = 10_000;
/// Maximum number of namespaces in one command.
pub const DROPS_PER_COMMAND_MAX: usize = 512;

/// The part of a traffic table that belongs to one namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TrafficScope {
    /// The pairs whose destination is in this namespace.
    Pairs(String),
    /// The edges of the transparent pods in this Kubernetes namespace.
    Edges(String),
}

impl TrafficScope {
    pub fn namespace(&self) -> &str {
        let (Self::Pairs(namespace) | Self::Edges(namespace)) = self;
        namespace
    }
}

/// The time of the last drop in each scope.
#[derive(Clone, Debug, Default)]
pub struct DroppedTraffic(OrdMap<TrafficScope, Timestamp>);

impl DroppedTraffic {
    pub fn all(&self) -> impl Iterator<Item = (&TrafficScope, Timestamp)> {
        self.0.iter().map(|(scope, at)| (scope, *at))
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns whether a scope that `is_selected` accepts may have lost traffic at `since` or later.
    pub fn affects(&self, since: Timestamp, is_selected: impl Fn(&TrafficScope) -> bool) -> bool {
        let recent = Vec::from_iter(self.all().filter(|(_, at)| *at >= since));

        // A table that is full of recent drops may have evicted one of any scope.
        recent.len() >= DROPS_MAX || recent.iter().any(|(scope, _)| is_selected(scope))
    }

    /// Records a drop, and returns the time of the scope's previous one.
    pub(crate) fn put(&mut self, scope: TrafficScope, at: Timestamp) -> Option<Timestamp> {
        self.0.insert(scope, at)
    }

    /// Removes the drops from before `cutoff`, and then the oldest ones beyond the limit.
    pub(crate) fn trim(&mut self, cutoff: Timestamp) {
        let before = self.clone();
        let mut oldest_first = Vec::from_iter(before.all());
        oldest_first.sort_by_key(|(_, at)| *at);

        for (scope, at) in oldest_first {
            if at >= cutoff && self.count() <= DROPS_MAX {
                return;
            }
            self.0.remove(scope);
        }
    }
}
