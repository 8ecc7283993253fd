//! Collects the requests that HTTP rules have decided, for `carrack edges`. The agent itself counts
//! the connections to which no such rules apply.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use carrack_authority::spiffe::Name;
use carrack_proto::socket::RequestCounts;
use parking_lot::Mutex;
use tonic::Status;

use crate::agent::SharedAgent;

/// Maximum number of clients with unreported requests. `carrack edges` warns about further clients.
const CLIENTS_MAX: usize = 4096;
/// Maximum number of clients per call. The longest SPIFFE IDs then still fit the agent's size limit.
const BATCH_CLIENTS_MAX: usize = 100;

pub(crate) struct RequestReport {
    agent: SharedAgent,
    service: Name,
    port: u16,
    /// The unreported counts, by the client's SPIFFE ID.
    clients: Mutex<BTreeMap<String, RequestCounts>>,
    /// Whether a client has exceeded the limit since the last report.
    has_dropped: AtomicBool,
}

impl RequestReport {
    pub(crate) fn new(agent: SharedAgent, service: Name, port: u16) -> Self {
        Self { agent, service, port, clients: Mutex::default(), has_dropped: AtomicBool::new(false) }
    }

    pub(super) fn count(&self, client: &str, is_allowed: bool) {
        let mut clients = self.clients.lock();
        if !clients.contains_key(client) && clients.len() < CLIENTS_MAX {
            clients.insert(client.into(), RequestCounts { client_id: client.into(), ..RequestCounts::default() });
        }

        let Some(counts) = clients.get_mut(client) else { return self.has_dropped.store(true, Relaxed) };
        let count = if is_allowed { &mut counts.allowed } else { &mut counts.denied };
        *count = count.saturating_add(1);
        counts.was_last_allowed = is_allowed;
    }

    /// Sends the unreported counts. After an error, they stay for the next call.
    pub(crate) async fn send(&self) -> Result<(), Status> {
        let unreported = Vec::from_iter(self.clients.lock().values().cloned());

        for batch in unreported.chunks(BATCH_CLIENTS_MAX) {
            let has_dropped = self.has_dropped.load(Relaxed);
            self.agent.report_requests(&self.service, self.port, batch.to_vec(), has_dropped).await?;
            self.has_dropped.fetch_and(!has_dropped, Relaxed);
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
