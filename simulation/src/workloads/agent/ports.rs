//! A program that repeatedly requests its agent's decision for `api` and each port of `web`.

use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::AgentWorker;
use crate::{
    client::ApiRequest,
    invariants::{authorization::port_denial_holds::ASKED_PORTS, federation::outdated_peer_is_refused},
    workloads::{RESPONSE_TIMEOUT, issue::identity_of},
};

const INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(mut worker: AgentWorker) {
    worker.client.set_token(worker.shared.operator_token());

    loop {
        let decisions = ask(&mut worker).await;
        if worker.agent.is_outdated() {
            outdated_peer_is_refused::check_agent_is_empty(&worker.shared, &worker.agent, decisions.as_deref());
        } else if let Some(decisions) = decisions {
            worker.shared.workload_record().ports.decisions.insert(worker.agent.host.clone(), decisions);
        }
        sleep(INTERVAL).await;
    }
}

/// Returns `None` if the agent cannot decide.
async fn ask(worker: &mut AgentWorker) -> Option<Vec<bool>> {
    let client = identity_of(&worker.shared, worker.agent.datacenter, "api").to_string();

    let mut decisions = Vec::new();
    for port in ASKED_PORTS {
        let body = Some(json!({ "Target": "web", "Port": port, "ClientCertURI": client }));
        let call = ApiRequest { method: "POST", path: "/v1/agent/connect/authorize", body, within: RESPONSE_TIMEOUT };

        let response = worker.client.call(&worker.agent.host, call).await.ok().filter(|response| response.is_success());
        worker.shared.count_operation("authorize a port", response.is_some());
        decisions.push(response?.json()["Authorized"] == true);
    }
    Some(decisions)
}
