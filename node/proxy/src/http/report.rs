//! Reports the requests that HTTP rules have decided to the agent, in batches, for `carrack edges`. The agent itself counts
//! the connections to which no such rules apply.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::spiffe::Name;
use carrack_base::{grpc_client::failure_reason, log};
use carrack_proto::socket::RequestCounts;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tonic::Status;

use crate::agent::SharedAgent;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of clients with unreported requests. Further clients appear only in the proxy's own metrics.
const CLIENTS_MAX: usize = 4096;
/// Maximum number of clients per call. The longest SPIFFE IDs then still fit the agent's size limit.
const BATCH_CLIENTS_MAX: usize = 100;

pub(crate) struct RequestReport {
    agent: SharedAgent,
    service: Name,
    port: u16,
    /// The unreported counts, by the client's SPIFFE ID.
    clients: Mutex<BTreeMap<String, RequestCounts>>,
    has_counts: Notify,
}

impl RequestReport {
    pub(crate) fn new(agent: SharedAgent, service: Name, port: u16) -> Self {
        Self { agent, service, port, clients: Mutex::default(), has_counts: Notify::new() }
    }

    pub(super) fn count(&self, client: &str, is_allowed: bool) {
        let mut clients = self.clients.lock();
        if !clients.contains_key(client) && clients.len() < CLIENTS_MAX {
            clients.insert(client.into(), RequestCounts { client_id: client.into(), ..RequestCounts::default() });
            self.has_counts.notify_one();
        }

        let Some(counts) = clients.get_mut(client) else { return };
        let count = if is_allowed { &mut counts.allowed } else { &mut counts.denied };
        *count = count.saturating_add(1);
        counts.was_last_allowed = is_allowed;
    }

    /// Sends the reports until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            if self.clients.lock().is_empty() {
                self.has_counts.notified().await;
            }

            sleep(REPORT_INTERVAL).await;
            if let Err(status) = self.send_all().await {
                log::debug!(reason = failure_reason(&status), "cannot report requests to the agent; retrying");
            }
        }
    }

    pub(crate) async fn send_before_exit(&self) {
        if !matches!(timeout(REPORT_INTERVAL, self.send_all()).await, Ok(Ok(()))) {
            log::warn!("cannot report the last requests to the agent, so `carrack edges` does not count them");
        }
    }

    async fn send_all(&self) -> Result<(), Status> {
        let unreported = Vec::from_iter(self.clients.lock().values().cloned());

        for batch in unreported.chunks(BATCH_CLIENTS_MAX) {
            self.agent.report_requests(&self.service, self.port, batch.to_vec()).await?;
            self.subtract(batch);
        }
        Ok(())
    }

    /// Keeps the requests that have arrived since `reported` was read.
    fn subtract(&self, reported: &[RequestCounts]) {
        let mut clients = self.clients.lock();
        for reported in reported {
            let Some(counts) = clients.get_mut(&reported.client_id) else { continue };
            counts.allowed = counts.allowed.saturating_sub(reported.allowed);
            counts.denied = counts.denied.saturating_sub(reported.denied);
        }

        clients.retain(|_, counts| counts.allowed > 0 || counts.denied > 0);
    }
}
