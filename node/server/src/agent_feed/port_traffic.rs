//! Records the clients that transparent pods report for their ports. To limit writes to the Raft log, a known edge is
//! refreshed often only while strict mode would refuse it.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use carrack_authority::{
    Command, State,
    access::intention::Source,
    cluster::agent::ProvenPod,
    spiffe::Name,
    transparent::{
        edge::{EdgeClient, PORT_EDGES_MAX, PORT_EDGES_PER_REPORT_MAX, PortEdge, PortObservation},
        pod::Enrollment,
        policy::is_object_name,
    },
};
use carrack_base::log;
use carrack_proto::convert::mesh::{PortClient, PortReport};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use crate::{context::ServerContext, pod_watch::mesh::MeshSnapshot, reconciler::PROPOSE_TIMEOUT};

/// The interval over which reports are batched into one log entry.
const BATCH_INTERVAL: Duration = Duration::from_secs(5);
/// The intervals at which the last-seen time of an edge is updated.
const REFUSED_EDGE_INTERVAL: Duration = Duration::from_secs(20);
const OTHER_EDGE_INTERVAL: Duration = Duration::from_secs(3600);
/// The shares of one Kubernetes namespace in the waiting edges and in one log entry.
const WAITING_PER_NAMESPACE_MAX: usize = PORT_EDGES_MAX / 10;
const BATCH_PER_NAMESPACE_MAX: usize = PORT_EDGES_PER_REPORT_MAX / 4;

/// The edges that are waiting for the Raft log, by Kubernetes namespace.
#[derive(Default)]
pub struct PortTraffic {
    waiting: Mutex<BTreeMap<String, BTreeMap<PortEdge, PortObservation>>>,
    has_new_edges: Notify,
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

        for port_use in report.uses.into_iter().take(PORT_EDGES_PER_REPORT_MAX) {
            let (client, address) = match port_use.client {
                PortClient::Mtls(service) => (Some(EdgeClient::Mtls(service)), None),
                PortClient::DeniedRequests(service) => (Some(EdgeClient::DeniedRequests(service)), None),
                PortClient::NewPlaintext(address) => (classify(&mesh, &pod.namespace, address, true), Some(address)),
                PortClient::OpenPlaintext(address) => (classify(&mesh, &pod.namespace, address, false), Some(address)),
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

    fn add(&self, observation: PortObservation) {
        let mut waiting = self.waiting.lock();
        if waiting.values().map(BTreeMap::len).sum::<usize>() >= PORT_EDGES_MAX {
            return;
        }

        let edges = waiting.entry(observation.edge.namespace.clone()).or_default();
        if edges.len() < WAITING_PER_NAMESPACE_MAX {
            edges.insert(observation.edge.clone(), observation);
            self.has_new_edges.notify_one();
        }
    }

    fn take_batch(&self) -> Vec<PortObservation> {
        let mut waiting = self.waiting.lock();
        let mut batch = Vec::new();

        // Busy namespaces come last, so that they cannot delay the others.
        let mut namespaces = Vec::from_iter(waiting.values_mut());
        namespaces.sort_by_key(|edges| edges.len());
        for edges in namespaces {
            let count = BATCH_PER_NAMESPACE_MAX.min(PORT_EDGES_PER_REPORT_MAX - batch.len());
            batch.extend(std::iter::from_fn(|| edges.pop_first()).take(count).map(|(_, observation)| observation));
        }

        waiting.retain(|_, edges| !edges.is_empty());
        if !waiting.is_empty() {
            self.has_new_edges.notify_one();
        }
        batch
    }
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
        EdgeClient::Plaintext | EdgeClient::LeftoverPlaintext => !mesh
            .labeled(&edge.namespace)
            .is_some_and(|labeled| labeled.plaintext_ports.contains(&edge.account, edge.port)),
    };

    let has_changed = recorded.observation.is_http != observation.is_http;
    let interval = if is_refused || has_changed { REFUSED_EDGE_INTERVAL } else { OTHER_EDGE_INTERVAL };
    context.replica.cluster_time().since(recorded.last_at) >= interval
}

/// Commits the waiting edges until the server stops.
pub async fn record(context: Arc<ServerContext>) {
    let traffic = &context.agent_feed.port_traffic;
    let mut stopped = context.stopped.clone();

    let work = async {
        loop {
            traffic.has_new_edges.notified().await;
            sleep(BATCH_INTERVAL).await;
            commit(&context, traffic.take_batch()).await;
        }
    };

    tokio::select! {
        biased;
        _ = stopped.wait_for(|stopped| *stopped) => {}
        () = work => {}
    }
}

async fn commit(context: &ServerContext, batch: Vec<PortObservation>) {
    if batch.is_empty() {
        return;
    }

    let deadline = Instant::now() + PROPOSE_TIMEOUT;
    match context.replica.propose(Command::NotePortFlows(batch.clone()), deadline).await {
        Ok(proposed) => {
            if let Err(rejection) = proposed.outcome.into_result() {
                log::warn!(%rejection, "cannot record the traffic to transparent pods");
            }
        }
        Err(error) => {
            log::debug!(%error, "cannot record the traffic to transparent pods; retrying later");
            batch.into_iter().for_each(|observation| context.agent_feed.port_traffic.add(observation));
        }
    }
}
