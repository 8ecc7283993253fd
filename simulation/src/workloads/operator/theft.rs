//! Simulates the operator's response when the disk of a server that was removed from the primary datacenter turns out
//! to be compromised.

use std::time::Duration;

use carrack_authority::id::NodeId;
use rand::RngExt;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{Operator, REFUSAL_STATUSES};
use crate::{client::ApiResponse, crypto::external_provider::OUTSIDE, faults::FaultTarget, world::PRIMARY};

const OPTIONAL_STEP_TIMEOUT: Duration = Duration::from_secs(20);

impl Operator {
    /// Revokes a removed server. In half of the runs, the operator first rotates to a root of the external CA provider.
    /// In those runs it then revokes the tainted roots and rotates again, so that the provider can offer a revoked
    /// root.
    pub(super) async fn revoke_server(&mut self) -> Result<(), String> {
        let is_outside = self.random.random_ratio(1, 2) && self.rotate_to_outside().await.is_ok();
        self.revoke_removed_server(self.job_deadline()).await?;
        if !is_outside {
            return Ok(());
        }

        let deadline = self.optional_step_deadline();
        let status = self.settled_ca_status(deadline).await?;
        for root in status["Roots"].as_array().into_iter().flatten().filter(|root| root["Tainted"].is_string()) {
            let path = "/v1/carrack/ca/root-revocation";
            let body = json!({"RootID": root["ID"], "Force": true});
            let is_decided =
                |response: &ApiResponse| response.is_success() || REFUSAL_STATUSES.contains(&response.status);
            self.retry_until(PRIMARY, deadline, "PUT", path, Some(body), is_decided).await?;
        }

        self.rotate_to_outside().await
    }

    /// Returns the deadline of a step that may time out. The operator does one job at a time, so the step may be
    /// blocked by a later job, such as ending an issuance halt.
    pub(super) fn optional_step_deadline(&self) -> Instant {
        Instant::now() + OPTIONAL_STEP_TIMEOUT * self.shared.scenario.slowness()
    }

    async fn rotate_to_outside(&mut self) -> Result<(), String> {
        let deadline = self.optional_step_deadline();
        self.settled_ca_status(deadline).await?;
        let deadline = self.optional_step_deadline();
        self.begin_rotation(PRIMARY, json!({"Provider": OUTSIDE}), deadline).await?;
        self.settled_ca_status(deadline).await.map(drop)
    }

    /// Waits until no rotation and no response to a compromise is in progress.
    pub(super) async fn settled_ca_status(&mut self, deadline: Instant) -> Result<Value, String> {
        let is_settled = |response: &ApiResponse| {
            response.is_success()
                && response.json()["Rotation"].is_null()
                && response.json()["CompromisedServers"] == json!([])
        };
        Ok(self.retry_until(PRIMARY, deadline, "GET", "/v1/carrack/ca", None, is_settled).await?.json())
    }

    /// Revokes the most recently removed server of the primary. If there is none, removes a server first.
    async fn revoke_removed_server(&mut self, deadline: Instant) -> Result<(), String> {
        if self.removed_last(PRIMARY)?.is_none() {
            if self.shared.members(PRIMARY).len() < 4 {
                self.add_server(PRIMARY, deadline).await?;
            }
            self.remove_server(PRIMARY, FaultTarget::Any(1), deadline).await?;
        }

        let node = self.removed_last(PRIMARY)?.ok_or("no server has a record of a removed member")?;
        let path = "/v1/carrack/ca/server-revocation";
        let body = json!({"NodeID": node.0, "Reason": "stolen"});
        let is_decided = |response: &ApiResponse| response.is_success() || REFUSAL_STATUSES.contains(&response.status);
        let response = self.retry_until(PRIMARY, deadline, "PUT", path, Some(body), is_decided).await?;
        if response.is_success() { Ok(()) } else { Err(response.text()) }
    }

    pub(super) fn removed_last(&self, datacenter: usize) -> Result<Option<NodeId>, String> {
        let states = self.shared.servers_of(datacenter).filter_map(|server| Some(server.context()?.replica.state()));
        let newest = states.max_by_key(|applied| applied.state.index()).ok_or("no server is running")?;
        Ok(newest.state.cluster().removed_members().map(|removed| removed.node).max())
    }
}
