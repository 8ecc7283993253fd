//! The connections that transparent pods have received on each port. `carrack mtls status` derives its advice from them.

use std::{collections::BTreeMap, net::IpAddr, num::NonZeroU16, sync::Arc, time::Duration};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::{
    access::intention::{Decider, Decision, DefaultPolicy, Intention, Source, Target, decide},
    id::Revision,
    spiffe::{Name, service_name},
    time::Timestamp,
};

/// Maximum number of edges. Beyond it, the Kubernetes namespace with the most edges loses its oldest.
pub const PORT_EDGES_MAX: usize = 10_000;
/// Maximum number of edges in one report or command.
pub const PORT_EDGES_PER_REPORT_MAX: usize = 512;
/// How long an idle edge is retained. This exceeds the interval between two runs of a weekly job.
pub const PORT_EDGE_RETENTION: Duration = Duration::from_secs(8 * 86_400);

/// One kind of client of one port. The derived order groups the edges by namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortEdge {
    /// The destination's Kubernetes namespace.
    pub namespace: String,
    /// The destination's service account.
    pub account: String,
    #[serde(deserialize_with = "service_name")]
    pub service: Name,
    /// The container's port.
    pub port: u16,
    pub client: EdgeClient,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EdgeClient {
    /// A service that has connected with mTLS.
    Mtls(#[serde(deserialize_with = "service_name")] Name),
    /// A service that has sent a request that HTTP rules deny.
    DeniedRequests(#[serde(deserialize_with = "service_name")] Name),
    /// Any client that has used plaintext.
    Plaintext,
    /// A transparent pod that still has a plaintext connection from the time before its destination was enrolled.
    LeftoverPlaintext,
}

/// A report that an edge was in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortObservation {
    pub edge: PortEdge,
    /// The address of the latest plaintext client.
    pub address: Option<IpAddr>,
    /// Whether the port is declared as HTTP.
    pub is_http: bool,
}

impl PortObservation {
    /// Returns the decision of strict mode on a connection. On an HTTP port, HTTP rules decide on each request instead,
    /// so they allow the connection.
    pub fn decide<'a>(
        &self,
        intentions: impl Iterator<Item = &'a Intention>,
        source: &Source<'_>,
        default_policy: DefaultPolicy,
    ) -> Decision<'a> {
        let target = Target { service: &self.edge.service, port: NonZeroU16::new(self.edge.port) };
        let mut decision = decide(intentions, source, target, None, default_policy);

        decision.is_allowed |= self.is_http && matches!(decision.decider, Decider::L7(..));
        decision
    }
}

/// The latest observation of an edge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortFlow {
    pub observation: PortObservation,
    pub last_at: Timestamp,
    /// It shows whether an intention has changed since the observation.
    pub modified: Revision,
}

/// The table of edges. Cloning is cheap, because the map is a persistent data structure.
#[derive(Clone, Debug, Default)]
pub struct PortFlows(OrdMap<PortEdge, Arc<PortFlow>>);

impl PortFlows {
    pub fn all(&self) -> impl Iterator<Item = &Arc<PortFlow>> {
        self.0.values()
    }

    pub fn find(&self, edge: &PortEdge) -> Option<&Arc<PortFlow>> {
        self.0.get(edge)
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Inserts a flow, and returns the one that it replaced.
    pub(crate) fn put(&mut self, flow: Arc<PortFlow>) -> Option<Arc<PortFlow>> {
        self.0.insert(flow.observation.edge.clone(), flow)
    }

    /// Removes the edges that were last seen before `cutoff`, and then those beyond the limit. Returns the namespaces
    /// of the latter.
    pub(crate) fn trim(&mut self, cutoff: Timestamp) -> Vec<String> {
        for flow in self.clone().all().filter(|flow| flow.last_at < cutoff) {
            self.0.remove(&flow.observation.edge);
        }
        if self.count() <= PORT_EDGES_MAX {
            return Vec::new();
        }

        let before = self.clone();
        let mut by_namespace = BTreeMap::<&str, Vec<&PortFlow>>::new();
        for flow in before.all() {
            by_namespace.entry(&flow.observation.edge.namespace).or_default().push(flow);
        }
        for flows in by_namespace.values_mut() {
            flows.sort_by_key(|flow| std::cmp::Reverse(flow.last_at));
        }

        let mut evicted = Vec::new();
        while self.count() > PORT_EDGES_MAX
            && let Some(oldest) = by_namespace.values_mut().max_by_key(|flows| flows.len()).and_then(Vec::pop)
        {
            self.0.remove(&oldest.observation.edge);
            evicted.push(oldest.observation.edge.namespace.clone());
        }
        evicted
    }
}
