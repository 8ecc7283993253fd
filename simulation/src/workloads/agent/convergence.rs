//! Checks at the end of a run that every running agent has reconnected and converged. Each agent must serve the
//! primary's trust bundle, enforce the current intentions, and hold certificates with more than a third of their
//! lifetime left.

use carrack_authority::{State, roots::root::RootPhase, time::Timestamp};
use tokio::time::sleep;

use super::{AgentWorker, leaves};
use crate::{
    client::{ApiRequest, ApiResponse},
    invariants::intention_model::IntentionModel,
    trace::Kind,
    workloads::{POLL_INTERVAL, issue::identity_of},
    world::{
        PRIMARY,
        agent::AgentHost,
        shared::{RunContext, Stage},
    },
};

/// The number of services to check. Each needs one leaf request, and each pair needs one authorization request.
const SERVICES_MAX: usize = 3;
/// The delay between two attempts, in multiples of `POLL_INTERVAL`.
const RETRY_POLLS: u32 = 4;

pub(super) async fn run(mut worker: AgentWorker) {
    while worker.shared.stage() < Stage::Resting {
        sleep(POLL_INTERVAL).await;
    }

    loop {
        match check_converged(&mut worker).await {
            Ok(()) => {
                let host = worker.agent.host.clone();
                let incarnation = worker.agent.starts();
                worker.shared.note(&host, Kind::State, "has converged");
                worker.shared.workload_record().converged_agents.insert((host, incarnation));
                return;
            }
            Err(reason) => {
                let host = worker.agent.host.clone();
                let incarnation = worker.agent.starts();
                worker.shared.workload_record().agent_convergence_errors.insert((host, incarnation), reason);
            }
        }
        sleep(POLL_INTERVAL * RETRY_POLLS).await;
    }
}

/// Returns whether an agent is connected to a server and has the primary's trust bundle.
pub(crate) fn has_reconnected(shared: &RunContext, agent: &AgentHost) -> bool {
    let primary = state_of(shared, PRIMARY);
    let Some((caches, primary)) = agent.caches().zip(primary) else { return false };

    let bundle = caches.followed.bundle();
    let in_agent =
        bundle.map(|bundle| bundle.roots().iter().map(|root| (root.material.id, root.phase)).collect::<Vec<_>>());
    let in_primary: Vec<_> =
        primary.roots().mesh().bundle().iter().map(|root| (root.material.id, root.phase)).collect();

    agent.connection().is_some() && in_agent == Some(in_primary)
}

fn state_of(shared: &RunContext, datacenter: usize) -> Option<State> {
    let running = shared.servers_of(datacenter).filter(|server| server.is_core()).find_map(|server| server.context());
    running.map(|context| context.replica.state().state.clone())
}

async fn check_converged(worker: &mut AgentWorker) -> Result<(), String> {
    let shared = worker.shared.clone();
    let agent = worker.agent.clone();
    if !has_reconnected(&shared, &agent) {
        let error = agent.caches().and_then(|caches| caches.followed.last_contact().last_error);
        return Err(format!("the agent is disconnected or lacks the primary's trust bundle: {error:?}"));
    }

    let roots = worker.fetch("/v1/agent/connect/ca/roots").await;
    let roots = require_success(&roots)?.json();
    let state = state_of(&shared, PRIMARY).ok_or("no server of the primary is running")?;
    let active = state.roots().mesh().bundle().iter().filter(|root| root.phase == RootPhase::Active).count();
    let reported =
        roots["Roots"].as_array().map_or(0, |roots| roots.iter().filter(|root| root["Active"] == true).count());
    if reported != active {
        return Err(format!("the agent reports {reported} active roots; expected {active}"));
    }

    let services: Vec<(String, String)> =
        shared.workload_record().service_tokens.clone().into_iter().take(SERVICES_MAX).collect();
    for (service, secret) in &services {
        worker.client.set_token(Some(secret.clone()));
        let pending = leaves::AgentLeafRequest::begin(&shared, &agent);
        let response = worker.fetch(&leaves::path(service)).await;
        let facts = pending.take(service, require_success(&response)?).ok_or("the agent's leaf is invalid")?;

        let now: Timestamp = shared.clock.now();
        // A leaf that was signed while the servers' clocks were behind is backdated by the skew. Measure its lifetime
        // from the true time of signing instead.
        let valid_from = shared.workload_record().recorded_at.get(&facts.serial).copied().unwrap_or(facts.not_before);
        if facts.not_after.since(now) <= facts.not_after.since(valid_from) / 3 {
            return Err(format!("the leaf of {service} is not renewed at {now}; it expires {}", facts.not_after));
        }
    }

    for (source, _) in &services {
        for (destination, secret) in &services {
            check_decision(worker, source, destination, secret).await?;
        }
    }

    Ok(())
}

async fn check_decision(worker: &mut AgentWorker, source: &str, destination: &str, secret: &str) -> Result<(), String> {
    let shared = worker.shared.clone();
    let agent = worker.agent.clone();

    let uri = identity_of(&shared, agent.datacenter, source).to_string();
    worker.client.set_token(Some(secret.to_owned()));
    let body = serde_json::json!({"Target": destination, "ClientCertURI": uri});
    let path = "/v1/agent/connect/authorize";
    let call = ApiRequest { method: "POST", path, body: Some(body), within: super::RESPONSE_TIMEOUT };
    let response = worker.client.call(&agent.host, call).await;
    let is_allowed = require_success(&response)?.json()["Authorized"] == true;

    let state = state_of(&shared, PRIMARY).ok_or("no server of the primary is running")?;
    let expected =
        IntentionModel::from_state(&state).allows(source, destination, shared.scenario.mesh.allows_by_default);
    // While any issuer is revoked, the agent may deny a request without a client certificate, because it cannot tell
    // which issuer signed that certificate.
    let lacks_certificate = !is_allowed && state.revocation().revoked_issuers().count() > 0;
    if is_allowed != expected && !lacks_certificate {
        return Err(format!("authorizing {source} to {destination} returned {is_allowed}; expected {expected}"));
    }
    Ok(())
}

fn require_success(response: &Result<ApiResponse, crate::client::RequestFailure>) -> Result<&ApiResponse, String> {
    match response {
        Ok(response) if response.is_success() => Ok(response),
        Ok(response) => Err(format!("the agent returned {} {}", response.status, response.text())),
        Err(failure) => Err(failure.to_string()),
    }
}
