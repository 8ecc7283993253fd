//! The operator's liveness checks. Each datacenter must serve reads and writes after its faults are healed. A secondary
//! must issue certificates without the primary, or report why it cannot.

use std::sync::Arc;

use carrack_authority::{State, federation::Table, issuer::IssuerPhase, time::Timestamp, x509::pem};
use serde_json::json;
use tokio::time::sleep;

use super::put;
use crate::{
    client::{ApiRequest, ApiResponse, Client},
    coverage::CoveragePoint,
    random::Stream,
    trace::Kind,
    workloads::{ANSWER_WITHIN, LOOK, OPERATOR, any_server, issue::PendingLeafRequest},
    world::{
        PRIMARY, datacenter_name,
        shared::{RunContext, Stage},
    },
};

/// Proves what there is to prove of a datacenter as soon as its time has come.
pub(super) async fn prove(shared: Arc<RunContext>, datacenter: usize) {
    let server_ca = shared.server_ca(datacenter).expect("a formed datacenter has told its server CA");
    let (random, client) =
        (shared.seed.stream(&format!("life of {datacenter}")), Client::new(&shared, &server_ca, None));
    let mut prover = LivenessChecker { shared, datacenter, client, random };
    while prover.shared.stage() == Stage::Living {
        sleep(LOOK).await;
    }
    if datacenter != PRIMARY && prover.shared.stage() == Stage::Alone {
        prover.stand_alone().await;
    }
    while prover.shared.stage() == Stage::Alone {
        sleep(LOOK).await;
    }
    prover.read_and_write().await;
}

struct LivenessChecker {
    shared: Arc<RunContext>,
    datacenter: usize,
    client: Client,
    random: Stream,
}

impl LivenessChecker {
    /// Asks for a leaf until it is issued, or refused for a reason that there is.
    async fn stand_alone(&mut self) {
        let (service, secret) = self
            .shared
            .book()
            .service_tokens
            .first_key_value()
            .map(|(name, secret)| (name.clone(), secret.clone()))
            .expect("a formed world has services");
        self.client.set_token(Some(secret));
        let mut number = 0;
        loop {
            number += 1;
            let host = any_server(&self.shared, self.datacenter, &mut self.random);
            let asked = PendingLeafRequest::one_of_a_herd(&self.shared, self.datacenter, &service, number);
            let body = json!({"Csr": pem::encode(pem::CERTIFICATE_REQUEST, &asked.csr()), "Slot": "alone"});
            let answer = self.client.call(&host, put("/v1/carrack/sign", Some(body))).await;
            let text = match answer {
                Ok(answer) if answer.is_success() => {
                    drop(asked.receive(&self.shared, OPERATOR, &answer));
                    self.shared.mark(CoveragePoint::IssuedWithoutPrimary);
                    "it issues".to_owned()
                }
                Ok(answer) if self.is_refused_for(&host, &answer) => format!("{} {}", answer.status, answer.text()),
                Ok(_) | Err(_) => {
                    sleep(LOOK).await;
                    continue;
                }
            };
            let name = datacenter_name(self.datacenter);
            self.shared.note(OPERATOR, Kind::State, format!("{name} is alone, and {host} says: {text}"));
            self.shared.book().stood_alone.insert(self.datacenter);
            return;
        }
    }

    /// Whether a refusal has a reason that there is: the server has no issuer that lives, or has not heard the primary
    /// for too long, or issuing is halted, or may be.
    fn is_refused_for(&self, host: &str, answer: &ApiResponse) -> bool {
        let Some(context) = self.shared.servers[host].context() else { return false };
        let state = context.replica.state().state.clone();
        let node = context.identity.node;
        let is_live = |state: &State| {
            state.issuers().any(|issuer| {
                issuer.node == node
                    && issuer.phase == IssuerPhase::Live
                    && issuer.not_after > context.replica.cluster_time()
            })
        };
        if answer.status == 503 && self.is_halt_unknown(&state, context.replica.cluster_time(), answer) {
            self.shared.mark(CoveragePoint::HaltUnknown);
            return true;
        }
        let names_primary = answer.text().contains(&datacenter_name(PRIMARY));
        if answer.status == 503 && names_primary && !is_live(&state) {
            self.shared.mark(CoveragePoint::RefusedWithoutPrimary);
            return true;
        }
        if answer.status == 503 && state.clock().is_too_far_ahead() && answer.text().contains("clock set-back") {
            return true;
        }
        if answer.status == 503 && state.is_halted() && matches!(answer.code.as_str(), "halted" | "halt_unknown") {
            return true;
        }
        let Some(most) = self.shared.scenario.federation.token_staleness_max else { return false };
        let is_silent = state.replication_progress(Table::Tokens).heard_at.plus(most) < context.replica.cluster_time();
        answer.status == 403 && is_silent && answer.text().contains("acl.token_staleness_max")
    }

    /// Whether it is refused because the primary, which may have halted issuing, was not heard for too long.
    fn is_halt_unknown(&self, state: &State, now: Timestamp, answer: &ApiResponse) -> bool {
        let Some(most) = self.shared.scenario.federation.halt_staleness_max else { return false };
        let is_silent = state.replication_progress(Table::Ca).heard_at.plus(most) < now;
        is_silent && answer.code == "halt_unknown"
    }

    /// Writes a policy and reads it again until that succeeds.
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
                written.as_ref().map_or_else(ToString::to_string, |answer| format!("status {}", answer.status));
            self.shared
                .book()
                .life_errors
                .insert(self.datacenter, format!("the last write to {host} returned {outcome}"));
            if written.is_ok_and(|answer| answer.is_success()) {
                let path = format!("/v1/acl/policy/name/{name}?consistent");
                let call = ApiRequest { method: "GET", path: &path, body: None, within: ANSWER_WITHIN };
                let read = self.client.call(&host, call).await;
                if read.is_ok_and(|answer| answer.json()["Name"] == name.as_str()) {
                    let text = format!("{} reads and writes", datacenter_name(self.datacenter));
                    self.shared.note(OPERATOR, Kind::State, text);
                    self.shared.book().has_proved_life.insert(self.datacenter);
                    return;
                }
            }
            sleep(LOOK).await;
        }
    }
}
