//! The operator follows the manual's procedures for a compromised root, issuer, server or datacenter
//! (docs/runbooks). Each procedure starts with a routine rotation, so that there are cross-signatures.

use std::time::Duration;

use rand::{RngExt, seq::IndexedRandom};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Operator, REFUSAL_STATUSES};
use crate::{
    client::ApiResponse,
    faults::{Compromised, FaultTarget},
    world::{PRIMARY, datacenter_name},
};

/// How long the attacker gets to present a credential after each revocation.
const PAUSE: Duration = Duration::from_secs(4);

impl Operator {
    pub(super) async fn respond_to(&mut self, compromised: Compromised) -> Result<(), String> {
        let status = self.rotate_and_wait().await?;
        let root = active_root(&status)?;
        match compromised {
            Compromised::Root => {
                self.rotate_and_wait().await?;
                self.revoke_root(&root).await
            }
            Compromised::RolledBackRoot => {
                self.roll_back(PRIMARY, self.optional_step_deadline()).await?;
                self.settled_ca_status(self.optional_step_deadline()).await?;
                self.revoke_root(&root).await
            }
            Compromised::Issuer => self.revoke_issuer_under(&root).await,
            Compromised::SecondaryServer => self.revoke_server_of_secondary().await,
        }
    }

    async fn rotate_and_wait(&mut self) -> Result<Value, String> {
        self.settled_ca_status(self.optional_step_deadline()).await?;
        self.begin_rotation(PRIMARY, json!({}), self.optional_step_deadline()).await?;
        self.settled_ca_status(self.optional_step_deadline()).await
    }

    async fn revoke_root(&mut self, root: &Value) -> Result<(), String> {
        self.revoke("ca/root-revocation", json!({"RootID": root, "Force": true})).await
    }

    async fn revoke_issuer_under(&mut self, root: &Value) -> Result<(), String> {
        let deadline = self.optional_step_deadline();
        let status = self.retry_until_success(PRIMARY, deadline, "GET", "/v1/carrack/status", None).await?.json();
        let issuers =
            status["Ca"]["Issuers"].as_array().into_iter().flatten().filter(|issuer| issuer["RootId"] == *root);
        let issuers = Vec::from_iter(issuers);
        let issuer = issuers.choose(&mut self.random).ok_or("the root has no issuer")?;

        self.revoke("issuer-revocation", json!({"IssuerID": issuer["Id"], "Force": true})).await?;
        self.rotate_and_wait().await?;
        self.revoke_root(root).await
    }

    /// Drains an issuer of `datacenter`, and then forces its withdrawal, because some workloads never renew.
    pub(super) async fn withdraw_issuer(&mut self, datacenter: usize) -> Result<(), String> {
        let deadline = self.optional_step_deadline();
        let status = self.retry_until_success(datacenter, deadline, "GET", "/v1/carrack/status", None).await?.json();

        let issuers = status["Ca"]["Issuers"].as_array().ok_or("the status lists no issuers")?;
        let issuer = issuers.choose(&mut self.random).ok_or("the datacenter has no issuer")?;

        for force in [false, true] {
            self.revoke("issuer-withdrawal", json!({"IssuerID": issuer["Id"], "Force": force})).await?;
        }
        Ok(())
    }

    /// Revokes a removed server of a secondary through the API. The datacenters' leaders must complete the rest of the
    /// response without the operator.
    async fn revoke_server_of_secondary(&mut self) -> Result<(), String> {
        let count = self.shared.scenario.datacenters();
        let deadline = self.job_deadline();
        let secondary = if count > 1 { self.random.random_range(1..count) } else { Err("there is no secondary")? };

        if self.shared.members(secondary).len() < 4 {
            self.add_server(secondary, deadline).await?;
        }
        self.remove_server(secondary, FaultTarget::Any(1), deadline).await?;

        let node = self.removed_last(secondary)?.ok_or("no server has a record of a removed member")?;
        self.revoke("ca/server-revocation", json!({"Datacenter": datacenter_name(secondary), "NodeID": node.0})).await
    }

    /// Revokes a secondary datacenter. In half of the runs, the operator removes that datacenter first. The operator
    /// then removes the retired roots without waiting for them to drain, because the workloads have stopped renewing.
    pub(super) async fn revoke_datacenter(&mut self, secondary: usize) -> Result<(), String> {
        let name = datacenter_name(secondary);
        if self.random.random_ratio(1, 2) {
            let path = format!("/v1/carrack/federation/{name}");
            let deadline = self.optional_step_deadline();
            self.retry_until_success(PRIMARY, deadline, "DELETE", &path, None).await?;
        }
        self.revoke("ca/datacenter-revocation", json!({"Datacenter": name})).await?;

        // Each round revokes the tainted roots. The leader then taints the roots that cross-signed them.
        for _ in 0..3 {
            let status = self.settled_ca_status(self.optional_step_deadline()).await?;
            for root in status["Roots"].as_array().into_iter().flatten().filter(|root| !root["Tainted"].is_null()) {
                // Ignore a failure, because revoking an earlier root may already have removed this one.
                drop(self.revoke_root(&root["ID"]).await);
            }
        }
        Ok(())
    }

    async fn revoke(&mut self, route: &str, body: Value) -> Result<(), String> {
        let is_decided = |response: &ApiResponse| response.is_success() || REFUSAL_STATUSES.contains(&response.status);
        let path = format!("/v1/carrack/{route}");
        let deadline = self.optional_step_deadline();
        let response = self.retry_until(PRIMARY, deadline, "PUT", &path, Some(body), is_decided).await?;

        sleep(PAUSE).await;
        if response.is_success() { Ok(()) } else { Err(response.text()) }
    }
}

fn active_root(status: &Value) -> Result<Value, String> {
    let active = status["Roots"].as_array().into_iter().flatten().find(|root| root["Phase"] == "active");
    active.map(|root| root["ID"].clone()).ok_or_else(|| "no root is active".into())
}
