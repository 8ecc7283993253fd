//! Reads the status of any datacenter through the HTTP API, for the invariants of scripted runs.

use std::sync::Arc;

use carrack_client::status::{ProblemEntry, StatusResponse};
use serde_json::Value;
use tokio::time::sleep;

use super::RESPONSE_TIMEOUT;
use crate::{
    client::{ApiRequest, Client},
    invariants::waits::{
        harm_is_reported::{STATUS_INTERVAL, check_causes, find_harmed_programs},
        healthy_programs_connect,
    },
    world::{datacenter_name, shared::RunContext},
};

/// An API client with the operator's token, which sends each request once.
pub(crate) struct StatusClient {
    pub(crate) shared: Arc<RunContext>,
    /// One client for each datacenter.
    clients: Vec<Client>,
}

impl StatusClient {
    pub(super) fn new(shared: &Arc<RunContext>) -> Self {
        let clients = (0..shared.scenario.datacenters()).map(|datacenter| {
            let server_ca = shared.server_ca(datacenter).expect("the datacenter has no server CA yet");
            Client::new(shared, &server_ca, shared.operator_token())
        });

        Self { shared: shared.clone(), clients: clients.collect() }
    }

    pub(crate) fn primary(&self) -> usize {
        self.shared.workload_record().takeover.primary
    }

    /// Returns the datacenters that the operator has not stopped.
    pub(crate) fn running_datacenters(&self) -> Vec<usize> {
        (0..self.clients.len()).filter(|datacenter| !self.shared.members(*datacenter).is_empty()).collect()
    }

    /// Sends a request to a server, and returns the body of a successful response.
    pub(crate) async fn call(
        &mut self,
        host: &str,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, String> {
        let client = &mut self.clients[self.shared.servers[host].datacenter];
        let request = ApiRequest { method, path, body, within: RESPONSE_TIMEOUT * 3 };

        match client.call(host, request).await {
            Ok(response) if response.is_success() => Ok(response.json()),
            Ok(response) => Err(format!("{host} responds with {} {}", response.status, response.text())),
            Err(error) => Err(format!("the request to {host} failed: {error}")),
        }
    }

    pub(crate) async fn read_from_leader(&mut self, datacenter: usize, path: &str) -> Result<Value, String> {
        let leader = self.shared.oldest_leader(datacenter).filter(|host| self.shared.servers[host].belongs());
        let leader = leader.ok_or_else(|| format!("{} has no leader", datacenter_name(datacenter)))?;

        self.call(&leader, "GET", path, None).await
    }

    /// Returns the status of a datacenter's leader, and checks its causes.
    pub(crate) async fn read_status(&mut self, datacenter: usize) -> Result<StatusResponse, String> {
        let body = self.read_from_leader(datacenter, "/v1/carrack/status").await?;
        let status: StatusResponse = serde_json::from_value(body).expect("failed to parse the status");

        check_causes(&self.shared, &status);
        Ok(status)
    }

    /// Returns the problems that `carrack status` shows on a datacenter's leader.
    pub(crate) async fn problems(&mut self, datacenter: usize) -> Result<Vec<ProblemEntry>, String> {
        Ok(self.read_status(datacenter).await?.problem_details)
    }

    /// Compares the primary's status with the harmed programs until the simulation run ends.
    pub(super) async fn monitor_harm(mut self) {
        let shared = self.shared.clone();

        loop {
            sleep(STATUS_INTERVAL).await;

            if shared.scenario.has_absences() {
                healthy_programs_connect::check(&shared);
                let harms = find_harmed_programs(&shared);
                shared.workload_record().harms.replace(harms);
            }

            let has_harm = !shared.workload_record().harms.is_empty();
            if has_harm && let Ok(problems) = self.problems(self.primary()).await {
                shared.workload_record().harms.check(&shared, &problems);
            }
        }
    }
}
