//! Who talks to whom: what agents and proxies have decided about connections and requests, in sums.

use std::{sync::Arc, time::Duration};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::{
    spiffe::{Name, SpiffeId, SpiffePath, TrustDomain, service_name},
    time::Timestamp,
};

/// The most pairs that are remembered: beyond it the one goes that was seen longest ago.
pub const FLOWS_MAX: usize = 10_000;
/// How long a pair is remembered that nobody sees any more: longer than a month-end job rests.
pub const FLOW_KEPT_FOR: Duration = Duration::from_secs(40 * 86_400);
/// The most pairs of one report.
pub const FLOWS_AT_ONCE_MAX: usize = 512;
/// The longest text that says what has decided; the rest is cut off.
pub const DECIDER_BYTES_MAX: usize = 256;

/// What was seen of one client and one service since the last report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    /// The client.
    pub source: SpiffeId,
    /// The service that it wanted.
    #[serde(deserialize_with = "service_name")]
    pub destination: Name,
    /// How often it was let through.
    pub allowed: u64,
    /// How often it was not.
    pub denied: u64,
    /// What the last decision was.
    pub is_allowed: bool,
    /// What has decided it.
    pub decider: String,
}

impl Seen {
    /// The namespaces of the destination and, if it is a service of the trust domain `ours`, of the source.
    pub fn namespaces<'a>(&'a self, ours: &TrustDomain) -> impl Iterator<Item = &'a str> + use<'a> {
        let source = match &self.source.path {
            SpiffePath::Service { service, .. } => Some(service).filter(|_| self.source.trust_domain == *ours),
            SpiffePath::Agent { .. } | SpiffePath::Server { .. } | SpiffePath::Account { .. } => None,
        };
        source.into_iter().chain([&self.destination]).map(Name::namespace)
    }
}

/// What is known of one client and one service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    /// The sums, and the last decision.
    pub seen: Seen,
    /// When it was seen first.
    pub first_at: Timestamp,
    /// When it was seen last.
    pub last_at: Timestamp,
}

type Pair = (Name, String);

/// All pairs. Cloning is cheap: the maps are persistent.
#[derive(Clone, Debug, Default)]
pub struct Flows {
    by_pair: OrdMap<Pair, Arc<Flow>>,
    by_time: OrdSet<(Timestamp, Pair)>,
}

fn pair(seen: &Seen) -> Pair {
    (seen.destination.clone(), seen.source.to_string())
}

impl Flows {
    /// Every pair, by destination and source.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Flow>> {
        self.by_pair.values()
    }

    /// That of one client and one service.
    pub fn of(&self, destination: &Name, source: &SpiffeId) -> Option<&Arc<Flow>> {
        self.by_pair.get(&(destination.clone(), source.to_string()))
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.by_pair.len()
    }

    /// Puts one in its place; the former one.
    pub(crate) fn put(&mut self, flow: Flow) -> Option<Arc<Flow>> {
        let pair = pair(&flow.seen);
        let former = self.by_pair.get(&pair).cloned();
        if let Some(former) = &former {
            self.by_time.remove(&(former.last_at, pair.clone()));
        }
        self.by_time.insert((flow.last_at, pair.clone()));
        self.by_pair.insert(pair, Arc::new(flow));
        former
    }

    /// Adds what was seen.
    pub(crate) fn add(&mut self, seen: &Seen, now: Timestamp) {
        let mut flow = match self.by_pair.get(&pair(seen)) {
            Some(former) => Flow { last_at: now.max(former.last_at), ..Flow::clone(former) },
            None => Flow { seen: Seen { allowed: 0, denied: 0, ..seen.clone() }, first_at: now, last_at: now },
        };
        let (allowed, denied) = (flow.seen.allowed, flow.seen.denied);
        flow.seen = seen.clone();
        flow.seen.allowed = allowed.saturating_add(seen.allowed);
        flow.seen.denied = denied.saturating_add(seen.denied);
        self.put(flow);
        while self.by_pair.len() > FLOWS_MAX && self.forget_oldest(None) {}
    }

    /// Forgets those that nobody has seen since; whether there were any.
    pub(crate) fn expire(&mut self, before: Timestamp) -> bool {
        let mut is_any = false;
        while self.forget_oldest(Some(before)) {
            is_any = true;
        }
        is_any
    }

    /// Removes the pairs with an end in this namespace. Returns whether there were any.
    pub(crate) fn remove_namespace(&mut self, namespace: &str, ours: &TrustDomain) -> bool {
        let found = self.all().filter(|flow| flow.seen.namespaces(ours).any(|name| name == namespace));
        let found: Vec<(Timestamp, Pair)> = found.map(|flow| (flow.last_at, pair(&flow.seen))).collect();
        for entry in &found {
            self.by_pair.remove(&entry.1);
            self.by_time.remove(entry);
        }
        !found.is_empty()
    }

    fn forget_oldest(&mut self, before: Option<Timestamp>) -> bool {
        let oldest = self.by_time.get_min().filter(|(at, _)| before.is_none_or(|before| *at < before)).cloned();
        let Some((at, pair)) = oldest else { return false };
        self.by_pair.remove(&pair);
        self.by_time.remove(&(at, pair)).is_some()
    }
}
