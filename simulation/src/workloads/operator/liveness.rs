//! The operator's liveness checks. Each datacenter must serve reads and writes after its faults are healed. A secondary
//! must issue certificates without the primary, or report why it cannot.

use std::sync::Arc;

use carrack_authority::{State, federation::Table, issuance::issuer::IssuerPhase, time::Timestamp, x509::pem};
use serde_json::json;
use tokio::time::sleep;

use super::put;
use crate::{
    client::{ApiRequest, ApiResponse, Client},
    coverage::CoveragePoint,
    random::Stream,
    trace::Kind,
    workloads::{OPERATOR, POLL_INTERVAL, RESPONSE_TIMEOUT, any_server, issue::PendingLeafRequest},
    world::{
        PRIMARY, datacenter_name,
        shared::{RunContext, Stage},
    },
};

/// Runs each of a datacenter's liveness checks when the simulation run reaches the stage for it.
pub(super) async fn check(shared: Arc<RunContext>, datacenter: usize) {
    let server_ca = shared.server_ca(datacenter).expect("the operator has not recorded the datacenter's server CA");
    let random = shared.seed.stream(&format!("life of {datacenter}"));
    let client = Client::new(&shared, &server_ca, None);
    let mut checker = LivenessChecker { shared, datacenter, client, random };

    while checker.shared.stage() == Stage::Living {
        sleep(POLL_INTERVAL).await;
    }
    if datacenter != PRIMARY && checker.shared.stage() == Stage::Alone {
        checker.issue_without_primary().await;
    }

    while checker.shared.stage() == Stage::Alone {
        sleep(POLL_INTERVAL).await;
    }
    checker.read_and_write().await;
}

struct LivenessChecker {
    shared: Arc<RunContext>,
    datacenter: usize,
    client: Client,
    random: Stream,
}

impl LivenessChecker {
    /// Requests a leaf while the primary is down, until a server issues it or refuses for a valid reason.
    async fn issue_without_primary(&mut self) {
        let (service, secret) = self
            .shared
            .workload_record()
            .service_tokens
            .first_key_value()
            .map(|(name, secret)| (name.clone(), secret.clone()))
            .expect("the operator has created no service tokens");
        self.client.set_token(Some(secret));

        let mut number = 0;
        loop {
            number += 1;
            let host = any_server(&self.shared, self.datacenter, &mut self.random);
            let pending = PendingLeafRequest::with_numbered_key(&self.shared, self.datacenter, &service, number);
            let body = json!({"Csr": pem::encode(pem::CERTIFICATE_REQUEST, &pending.csr()), "Slot": "alone"});
            let response = self.client.call(&host, put("/v1/carrack/sign", Some(body))).await;

            let text = match response {
                Ok(response) if response.is_success() => {
                    drop(pending.receive(&self.shared, OPERATOR, &response));
                    self.shared.mark(CoveragePoint::IssuedWithoutPrimary);
                    "a certificate".to_owned()
                }
                Ok(response) if self.is_valid_refusal(&host, &response) => {
                    format!("{} {}", response.status, response.text())
                }
                Ok(_) | Err(_) => {
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
            };

            let name = datacenter_name(self.datacenter);
            self.shared.note(OPERATOR, Kind::State, format!("{name} has lost the primary, and {host} returned {text}"));
            self.shared.workload_record().checked_without_primary.insert(self.datacenter);
            return;
        }
    }

    /// Returns whether the server's state justifies a refusal. Valid reasons are: the server has no unexpired issuer,
    /// cluster time is too far ahead, issuance is or may be halted, or the replicated tokens are too stale.
    fn is_valid_refusal(&self, host: &str, response: &ApiResponse) -> bool {
        let Some(context) = self.shared.servers[host].context() else { return false };
        let state = context.replica.state().state.clone();
        let node = context.identity.node;
        let is_live = |state: &State| {
            state.issuance().issuers().any(|issuer| {
                issuer.node == node
                    && issuer.phase == IssuerPhase::Live
                    && issuer.not_after > context.replica.cluster_time()
            })
        };

        if response.status == 503 && self.is_halt_unknown(&state, context.replica.cluster_time(), response) {
            self.shared.mark(CoveragePoint::HaltUnknown);
            return true;
        }

        let names_primary = response.text().contains(&datacenter_name(PRIMARY));
        if response.status == 503 && names_primary && !is_live(&state) {
            self.shared.mark(CoveragePoint::RefusedWithoutPrimary);
            return true;
        }

        if response.status == 503
            && state.cluster().clock().is_too_far_ahead()
            && response.text().contains("clock set-back")
        {
            return true;
        }

        if response.status == 503
            && state.cluster().is_halted()
            && matches!(response.code.as_str(), "halted" | "halt_unknown")
        {
            return true;
        }

        let Some(staleness_max) = self.shared.scenario.federation.token_staleness_max else { return false };
        let is_stale = state.federation().replication_progress(Table::Tokens).last_contact.plus(staleness_max)
            < context.replica.cluster_time();
        response.status == 403 && is_stale && response.text().contains("acl.token_staleness_max")
    }

    /// Returns whether the server refused because the primary, which may have halted issuance, has been unreachable for
    /// longer than `halt_staleness_max`.
    fn is_halt_unknown(&self, state: &State, now: Timestamp, response: &ApiResponse) -> bool {
        let Some(staleness_max) = self.shared.scenario.federation.halt_staleness_max else { return false };
        let is_stale = state.federation().replication_progress(Table::Ca).last_contact.plus(staleness_max) < now;
        is_stale && response.code == "halt_unknown"
    }

    /// Writes a policy and reads it back. Retries until both succeed.
    async fn read_and_write(&mut self) {
        self.client.set_token(self.shared.operator_token());
        let mut number = 0;
        loop {
            number += 1;
            let name = format!("life-{}-{number}", datacenter_name(self.datacenter));
            let host = any_server(&self.shared, self.datacenter, &mut self.random);
            let body = json!({"Name": name, "Rules": ""});
            let written = self.client.call(&host, put("/v1/acl/policy", Some(body))).await;

            let outcome =
                written.as_ref().map_or_else(ToString::to_string, |response| format!("status {}", response.status));
            self.shared
                .workload_record()
                .liveness_errors
                .insert(self.datacenter, format!("the last write to {host} returned {outcome}"));

            if written.is_ok_and(|response| response.is_success()) {
                let path = format!("/v1/acl/policy/name/{name}?consistent");
                let call = ApiRequest { method: "GET", path: &path, body: None, within: RESPONSE_TIMEOUT };
                let read = self.client.call(&host, call).await;
                if read.is_ok_and(|response| response.json()["Name"] == name.as_str()) {
                    let text = format!("{} serves reads and writes", datacenter_name(self.datacenter));
                    self.shared.note(OPERATOR, Kind::State, text);
                    self.shared.workload_record().live_datacenters.insert(self.datacenter);
                    return;
                }
            }

            sleep(POLL_INTERVAL).await;
        }
    }
}
