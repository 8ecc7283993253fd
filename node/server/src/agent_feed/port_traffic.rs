//! Collects the clients that transparent pods report for their ports. To limit writes to the Raft log, a known edge is
//! refreshed often only while strict mode would refuse it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use carrack_authority::{
    State,
    access::{dropped_traffic::DROPS_MAX, intention::Source},
    cluster::agent::ProvenPod,
    spiffe::Name,
    transparent::{
        edge::{EdgeClient, PORT_EDGES_MAX, PORT_EDGES_PER_REPORT_MAX, PortEdge, PortObservation},
        pod::Enrollment,
        policy::is_object_name,
    },
};
use carrack_proto::convert::mesh::{PortClient, PortReport};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use crate::{context::ServerContext, pod_watch::mesh::MeshSnapshot};

/// The intervals at which the last-seen time of an edge is updated.
const REFUSED_EDGE_INTERVAL: Duration = Duration::from_secs(20);
const OTHER_EDGE_INTERVAL: Duration = Duration::from_secs(3600);
/// The shares of one Kubernetes namespace in the waiting edges and in one log entry.
const WAITING_PER_NAMESPACE_MAX: usize = PORT_EDGES_MAX / 10;
const BATCH_PER_NAMESPACE_MAX: usize = PORT_EDGES_PER_REPORT_MAX / 4;

/// The edges that are waiting for the Raft log, by Kubernetes namespace.
#[derive(Default)]
pub struct PortTraffic {
    waiting: Mutex<BTreeMap<String, BTreeMap<PortEdge, Waiting>>>,
    has_new_edges: Notify,
    /// The Kubernetes namespaces whose edges a limit has dropped.
    dropped: Mutex<BTreeSet<String>>,
}

struct Waiting {
    since: Instant,
    observation: PortObservation,
}

impl PortTraffic {
    /// Takes the report of a pod's agent. Operators derive commands from it, so it counts only for that pod's own
    /// namespace, and for a service whose certificate the agent holds.
    pub fn add_report(&self, context: &ServerContext, agent: &Name, pod: &ProvenPod, report: PortReport) {
        let state = context.replica.state().state.clone();
        let holds_certificate = state.issuance().log().services_of_agent(agent).contains(&report.service);
        if !holds_certificate || !is_object_name(&report.account) {
            return;
        }

        let mesh = context.agent_feed.pod_watch.mesh();
        if omits_unlisted_clients(&mesh, &pod.namespace, &report) {
            self.note_dropped(&pod.namespace);
        }

        for port_use in report.uses.into_iter().take(PORT_EDGES_PER_REPORT_MAX) {
            let (client, address) = match port_use.client {
                PortClient::Mtls(service) => (Some(EdgeClient::Mtls(service)), None),
                PortClient::DeniedRequests(service) => (Some(EdgeClient::DeniedRequests(service)), None),
                PortClient::NewPlaintext(address) => (classify(&mesh, &pod.namespace, address, true), Some(address)),
                PortClient::OpenPlaintext(address) => (classify(&mesh, &pod.namespace, address, false), Some(address)),
                PortClient::OmittedPlaintext | PortClient::Omitted => continue,
            };
            let Some(client) = client else { continue };

            let edge = PortEdge {
                namespace: pod.namespace.clone(),
                account: report.account.clone(),
                service: report.service.clone(),
                port: port_use.port,
                client,
            };
            let observation = PortObservation { edge, address, is_http: port_use.is_http };
            if is_due(context, &state, &mesh, &observation) {
                self.add(observation);
            }
        }
    }

    pub(super) fn add(&self, observation: PortObservation) {
        let namespace = &observation.edge.namespace;
        let mut waiting = self.waiting.lock();
        if let Some(known) = waiting.get_mut(namespace).and_then(|edges| edges.get_mut(&observation.edge)) {
            known.observation = observation;
            return;
        }

        let is_full = waiting.values().map(BTreeMap::len).sum::<usize>() >= PORT_EDGES_MAX
            || waiting.get(namespace).is_some_and(|edges| edges.len() >= WAITING_PER_NAMESPACE_MAX);
        if is_full {
            return self.note_dropped(namespace);
        }

        let edges = waiting.entry(namespace.clone()).or_default();
        edges.insert(observation.edge.clone(), Waiting { since: Instant::now(), observation });
        self.has_new_edges.notify_one();
    }

    pub fn note_dropped(&self, namespace: &str) {
        let mut dropped = self.dropped.lock();
        if dropped.len() < DROPS_MAX && dropped.insert(namespace.into()) {
            self.has_new_edges.notify_one();
        }
    }

    pub(super) fn take_dropped(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.dropped.lock())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.lock().is_empty() && self.dropped.lock().is_empty()
    }

    pub(super) async fn wait_for_edges(&self) {
        self.has_new_edges.notified().await;
    }

    /// Removes the edges that have waited longest. One namespace gets only its share, so that it cannot delay the others.
    pub(super) fn take_batch(&self) -> Vec<PortObservation> {
        let mut waiting = self.waiting.lock();

        let mut oldest = Vec::new();
        for edges in waiting.values() {
            let mut of_namespace = Vec::from_iter(edges.values());
            of_namespace.sort_by_key(|edge| edge.since);
            oldest.extend(of_namespace.into_iter().take(BATCH_PER_NAMESPACE_MAX));
        }
        oldest.sort_by_key(|edge| edge.since);
        let batch = Vec::from_iter(oldest.iter().take(PORT_EDGES_PER_REPORT_MAX).map(|edge| edge.observation.clone()));

        for PortObservation { edge, .. } in &batch {
            waiting.get_mut(&edge.namespace).map(|edges| edges.remove(edge));
        }
        waiting.retain(|_, edges| !edges.is_empty());
        batch
    }
}

/// Returns whether a report has omitted clients that could change what `carrack mtls status` lists.
fn omits_unlisted_clients(mesh: &MeshSnapshot, namespace: &str, report: &PortReport) -> bool {
    // Such a port is listed until it allows any plaintext, so its omitted clients add nothing.
    let outside_ports = BTreeSet::from_iter(report.uses.iter().filter_map(|port_use| {
        let PortClient::NewPlaintext(address) = port_use.client else { return None };
        (classify(mesh, namespace, address, true) == Some(EdgeClient::Plaintext)).then_some(port_use.port)
    }));

    // The port may receive any plaintext, or its clients are about to be enrolled.
    let needs_no_action = |port| {
        allows_plaintext(mesh, namespace, &report.account, port)
            || outside_ports.contains(&port)
            || mesh.is_in_rollout(namespace)
    };

    report.uses.iter().any(|port_use| match port_use.client {
        PortClient::OmittedPlaintext => !needs_no_action(port_use.port),
        PortClient::Omitted => true,
        _ => false,
    })
}

/// Separates the plaintext that an enrollment causes from the plaintext that needs a port. Otherwise, the advice after
/// the first rollout would be to open every port. Returns `None` for plaintext that needs no action.
fn classify(mesh: &MeshSnapshot, namespace: &str, address: IpAddr, is_new: bool) -> Option<EdgeClient> {
    let Some(client) = mesh.client(address) else { return Some(EdgeClient::Plaintext) };

    match client.pod.enrollment {
        // `carrack mtls status` lists this pod itself.
        Enrollment::Pending if client.namespace == namespace => None,
        Enrollment::Pending if mesh.mode(&client.namespace).is_some() => Some(EdgeClient::LeftoverPlaintext),
        Enrollment::Transparent(_) if !is_new => Some(EdgeClient::LeftoverPlaintext),
        // The Service still selected a pod without a proxy.
        Enrollment::Transparent(_) if mesh.is_in_rollout(namespace) => None,
        _ => Some(EdgeClient::Plaintext),
    }
}

fn is_due(context: &ServerContext, state: &State, mesh: &MeshSnapshot, observation: &PortObservation) -> bool {
    let edge = &observation.edge;
    let Some(recorded) = state.access().port_flows().find(edge) else { return true };

    let is_refused = match &edge.client {
        EdgeClient::Mtls(client) => {
            let source = Source::Service(client);
            let intentions = state.access().intentions().matching(&source, &edge.service).map(|row| &**row);
            !observation.decide(intentions, &source, context.settings.default_policy).is_allowed
        }
        EdgeClient::DeniedRequests(_) => true,
        EdgeClient::Plaintext | EdgeClient::LeftoverPlaintext => {
            !allows_plaintext(mesh, &edge.namespace, &edge.account, edge.port)
        }
    };

    let has_changed = recorded.observation.is_http != observation.is_http;
    let interval = if is_refused || has_changed { REFUSED_EDGE_INTERVAL } else { OTHER_EDGE_INTERVAL };
    context.replica.cluster_time().since(recorded.last_at) >= interval
}

fn allows_plaintext(mesh: &MeshSnapshot, namespace: &str, account: &str, port: u16) -> bool {
    mesh.labeled(namespace).is_some_and(|labeled| labeled.plaintext_ports.contains(account, port))
}

#[cfg(test)]
mod tests {
    use carrack_proto::convert::mesh::PortUse;

    use super::*;

    fn observe(traffic: &PortTraffic, namespace: &str, ports: u16) {
        for port in 1..=ports {
            let service = Name::parse("service", "web").unwrap();
            let edge = PortEdge {
                namespace: namespace.into(),
                account: "web".into(),
                service,
                port,
                client: EdgeClient::Plaintext,
            };
            traffic.add(PortObservation { edge, address: None, is_http: false });
        }
    }

    #[tokio::test(start_paused = true)]
    async fn every_edge_is_recorded_although_the_first_ones_stay_busy() {
        let traffic = PortTraffic::default();
        let mut recorded = BTreeSet::new();

        for _ in 0..8 {
            observe(&traffic, "large", 300);
            (0..6).for_each(|number| observe(&traffic, &format!("small-{number}"), 100));
            recorded.extend(traffic.take_batch().into_iter().map(|observation| observation.edge));
            tokio::time::advance(Duration::from_secs(5)).await;
        }
        assert_eq!(recorded.len(), 900);
    }

    #[test]
    fn omitted_plaintext_clients_matter_only_on_a_port_that_is_not_listed_yet() {
        let omits = |port, client| {
            let outsider =
                PortUse { port: 80, is_http: false, client: PortClient::NewPlaintext([192, 0, 2, 1].into()) };
            let uses = vec![outsider, PortUse { port, is_http: false, client }];
            let report = PortReport { service: Name::parse("service", "web").unwrap(), account: "web".into(), uses };
            omits_unlisted_clients(&MeshSnapshot::default(), "shop", &report)
        };

        assert!(!omits(80, PortClient::OmittedPlaintext));
        assert!(omits(81, PortClient::OmittedPlaintext));
        assert!(omits(80, PortClient::Omitted));
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_namespace_that_exceeds_its_share_is_marked() {
        let traffic = PortTraffic::default();
        let share = u16::try_from(WAITING_PER_NAMESPACE_MAX).unwrap();

        for (namespace, ports) in [("busy", share + 1), ("full", share), ("full", share)] {
            observe(&traffic, namespace, ports);
        }
        assert_eq!(Vec::from_iter(traffic.take_dropped()), ["busy"]);
    }
}
