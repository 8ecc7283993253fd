//! Observed service-to-service traffic: counts of the connections and requests that agents and proxies have allowed or
//! denied, for each source-destination pair.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::{
    access::acl::namespace::share,
    spiffe::{DEFAULT_NAMESPACE, Name, SpiffeId, SpiffePath, TrustDomain, service_name},
    time::Timestamp,
};

/// Maximum number of source-destination pairs. Beyond it, the least recently seen pair is evicted.
pub const FLOWS_MAX: usize = 10_000;
/// How long an idle pair is retained. This exceeds the interval between two runs of a monthly job.
pub const FLOW_RETENTION: Duration = Duration::from_secs(40 * 86_400);
/// Maximum number of source-destination pairs in one report.
pub const FLOWS_PER_REPORT_MAX: usize = 512;
/// Maximum length of the description of the rule or policy behind a decision. Longer ones are truncated.
pub const DECIDER_BYTES_MAX: usize = 256;

/// The traffic observed from one client to one service since the last report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Seen")]
pub struct TrafficObservation {
    /// The client's identity.
    pub source: SpiffeId,
    /// The service that the client tried to reach.
    #[serde(deserialize_with = "service_name")]
    pub destination: Name,
    /// The number of allowed connections or requests.
    pub allowed: u64,
    /// The number of denied connections or requests.
    pub denied: u64,
    /// Whether the latest connection or request was allowed.
    pub is_allowed: bool,
    /// A description of the rule or policy behind the latest decision.
    pub decider: String,
}

impl TrafficObservation {
    /// Returns the destination's namespace, and also the source's if the source is a service in the trust domain
    /// `ours`.
    pub fn namespaces<'a>(&'a self, ours: &TrustDomain) -> impl Iterator<Item = &'a str> + use<'a> {
        let source = match &self.source.path {
            SpiffePath::Service { service, .. } => Some(service).filter(|_| self.source.trust_domain == *ours),
            SpiffePath::Agent { .. } | SpiffePath::Server { .. } | SpiffePath::Account { .. } => None,
        };
        source.into_iter().chain([&self.destination]).map(Name::namespace)
    }
}

/// The accumulated traffic from one client to one service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    /// The total counts and the latest decision.
    pub observation: TrafficObservation,
    /// When the pair was first reported.
    pub first_at: Timestamp,
    /// When the pair was last reported.
    pub last_at: Timestamp,
}

type Pair = (Name, String);

/// The table of observed traffic, with one flow for each source-destination pair. Cloning is cheap because the maps are
/// persistent data structures.
#[derive(Clone, Debug, Default)]
pub struct Flows {
    by_pair: OrdMap<Pair, Arc<Flow>>,
    by_time: OrdSet<(Timestamp, Pair)>,
}

fn pair(observation: &TrafficObservation) -> Pair {
    (observation.destination.clone(), observation.source.to_string())
}

impl Flows {
    /// Returns all flows, ordered by destination and then source.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Flow>> {
        self.by_pair.values()
    }

    /// Returns the flow from `source` to `destination`.
    pub fn find(&self, destination: &Name, source: &SpiffeId) -> Option<&Arc<Flow>> {
        self.by_pair.get(&(destination.clone(), source.to_string()))
    }

    pub fn count(&self) -> usize {
        self.by_pair.len()
    }

    /// Inserts a flow and returns the one that it replaced.
    pub(crate) fn put(&mut self, flow: Flow) -> Option<Arc<Flow>> {
        let pair = pair(&flow.observation);
        let former = self.by_pair.get(&pair).cloned();
        if let Some(former) = &former {
            self.by_time.remove(&(former.last_at, pair.clone()));
        }

        self.by_time.insert((flow.last_at, pair.clone()));
        self.by_pair.insert(pair, Arc::new(flow));
        former
    }

    /// Adds an observation to its pair's totals.
    pub(crate) fn add(&mut self, observation: &TrafficObservation, now: Timestamp) {
        let mut flow = match self.by_pair.get(&pair(observation)) {
            Some(former) => Flow { last_at: now.max(former.last_at), ..Flow::clone(former) },
            None => Flow {
                observation: TrafficObservation { allowed: 0, denied: 0, ..observation.clone() },
                first_at: now,
                last_at: now,
            },
        };

        let allowed = flow.observation.allowed;
        let denied = flow.observation.denied;
        flow.observation = observation.clone();
        flow.observation.allowed = allowed.saturating_add(observation.allowed);
        flow.observation.denied = denied.saturating_add(observation.denied);
        self.put(flow);
    }

    /// Evicts the oldest pairs until the table is within its limit. Returns their destinations.
    pub(crate) fn evict_excess(&mut self) -> Vec<Name> {
        let excess = self.by_pair.len().saturating_sub(FLOWS_MAX);
        (0..excess).map_while(|_| self.evict_oldest(None)).collect()
    }

    /// If the table is over its limit, evicts the oldest pairs of the namespaces that are above their share. Returns
    /// their destinations.
    pub(crate) fn evict_above_shares(&mut self) -> Vec<Name> {
        let excess = self.by_pair.len().saturating_sub(FLOWS_MAX);
        if excess == 0 {
            return Vec::new();
        }

        let mut counts = BTreeMap::<&str, usize>::new();
        for (_, (destination, _)) in &self.by_time {
            *counts.entry(destination.namespace()).or_default() += 1;
        }
        counts.remove(DEFAULT_NAMESPACE);

        let mut evicted = Vec::new();
        for entry in &self.by_time {
            if evicted.len() == excess {
                break;
            }

            let (_, (destination, _)) = entry;
            if let Some(count) = counts.get_mut(destination.namespace())
                && *count > share(FLOWS_MAX)
            {
                *count -= 1;
                evicted.push(entry.clone());
            }
        }

        self.remove_all(&evicted);
        evicted.into_iter().map(|(_, (destination, _))| destination).collect()
    }

    fn remove_all(&mut self, entries: &[(Timestamp, Pair)]) {
        for entry in entries {
            self.by_pair.remove(&entry.1);
            self.by_time.remove(entry);
        }
    }

    /// Removes the flows that were last seen before `before`. Returns whether there were any.
    pub(crate) fn expire(&mut self, before: Timestamp) -> bool {
        let mut has_expired = false;
        while self.evict_oldest(Some(before)).is_some() {
            has_expired = true;
        }
        has_expired
    }

    /// Removes the flows whose source or destination is in this namespace. Returns whether there were any.
    pub(crate) fn remove_namespace(&mut self, namespace: &str, ours: &TrustDomain) -> bool {
        let found = self.all().filter(|flow| flow.observation.namespaces(ours).any(|name| name == namespace));
        let found: Vec<(Timestamp, Pair)> = found.map(|flow| (flow.last_at, pair(&flow.observation))).collect();

        self.remove_all(&found);
        !found.is_empty()
    }

    /// Returns the destination of the evicted pair.
    fn evict_oldest(&mut self, before: Option<Timestamp>) -> Option<Name> {
        let oldest = self.by_time.get_min().filter(|(at, _)| before.is_none_or(|before| *at < before)).cloned();
        let (at, pair) = oldest?;

        self.by_pair.remove(&pair);
        self.by_time.remove(&(at, pair)).map(|(_, (destination, _))| destination)
    }
}
