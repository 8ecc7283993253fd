//! Checks at the end of a run that every running agent has reconnected and converged. Each agent must serve the
//! primary's trust bundle, enforce the current intentions, and hold certificates with more than a third of their
//! lifetime left.

use carrack_authority::{
    State,
    root::{Ca, RootPhase},
    time::Timestamp,
};
use tokio::time::sleep;

use super::{AgentWorker, leaves};
use crate::{
    client::{ApiRequest, ApiResponse},
    invariants::decision::IntentionModel,
    trace::Kind,
    workloads::{LOOK, issue::identity_of},
    world::{
        PRIMARY,
        agent::AgentHost,
        shared::{RunContext, Stage},
    },
};

/// The services that are looked at: each is a leaf, and each pair a question.
const SERVICES_MAX: usize = 3;
/// The pause between two tries, in looks.
const PAUSE: u32 = 4;

pub(super) async fn run(mut beside: AgentWorker) {
    while beside.shared.stage() < Stage::Resting {
        sleep(LOOK).await;
    }
    loop {
        match tries(&mut beside).await {
            Ok(()) => {
                let (host, start) = (beside.agent.host.clone(), beside.agent.starts());
                beside.shared.note(&host, Kind::State, "has come to rest");
                beside.shared.book().rested_agents.insert((host, start));
                return;
            }
            Err(reason) => {
                let (host, start) = (beside.agent.host.clone(), beside.agent.starts());
                beside.shared.book().restless_agents.insert((host, start), reason);
            }
        }
        sleep(LOOK * PAUSE).await;
    }
}

/// Whether an agent follows a server and has the bundle of the primary.
pub(crate) fn has_come_back(shared: &RunContext, agent: &AgentHost) -> bool {
    let primary = state_of(shared, PRIMARY);
    let Some((knows, primary)) = agent.knows().zip(primary) else { return false };
    let bundle = knows.followed.bundle();
    let held = bundle.map(|bundle| bundle.roots().iter().map(|root| (root.made.id, root.phase)).collect::<Vec<_>>());
    let there: Vec<_> = primary.roots(Ca::Mesh).bundle().iter().map(|root| (root.made.id, root.phase)).collect();
    agent.connection().is_some() && held == Some(there)
}

fn state_of(shared: &RunContext, datacenter: usize) -> Option<State> {
    let running = shared.servers_of(datacenter).filter(|server| server.is_core()).find_map(|server| server.context());
    running.map(|context| context.replica.state().state.clone())
}

async fn tries(beside: &mut AgentWorker) -> Result<(), String> {
    let (shared, agent) = (beside.shared.clone(), beside.agent.clone());
    if !has_come_back(&shared, &agent) {
        let trouble = agent.knows().and_then(|knows| knows.followed.last_contact().trouble);
        return Err(format!("it has not the primary's bundle, or follows no server: {trouble:?}"));
    }
    let roots = beside.ask("/v1/agent/connect/ca/roots").await;
    let roots = expect(&roots)?.json();
    let state = state_of(&shared, PRIMARY).ok_or("nobody runs")?;
    let active = state.roots(Ca::Mesh).bundle().iter().filter(|root| root.phase == RootPhase::Active).count();
    let shown = roots["Roots"].as_array().map_or(0, |roots| roots.iter().filter(|root| root["Active"] == true).count());
    if shown != active {
        return Err(format!("it shows {shown} active roots"));
    }
    let services: Vec<(String, String)> = shared.book().service_tokens.clone().into_iter().take(SERVICES_MAX).collect();
    for (service, secret) in &services {
        beside.client.set_token(Some(secret.clone()));
        let asking = leaves::AgentLeafRequest::begin(&shared, &agent);
        let answer = beside.ask(&leaves::path(service)).await;
        let facts = asking.take(service, expect(&answer)?).ok_or("its leaf cannot be used")?;
        let now: Timestamp = shared.clock.now();
        // One that was signed while the clocks were behind begins earlier by the gap, which was no part of its life.
        let begins = shared.book().recorded_at.get(&facts.serial).copied().unwrap_or(facts.not_before);
        if facts.not_after.since(now) <= facts.not_after.since(begins) / 3 {
            return Err(format!("its leaf of {service} ends {}, and it is {now}", facts.not_after));
        }
    }
    for (source, _) in &services {
        for (destination, secret) in &services {
            check_decision(beside, source, destination, secret).await?;
        }
    }
    Ok(())
}

async fn check_decision(beside: &mut AgentWorker, source: &str, destination: &str, secret: &str) -> Result<(), String> {
    let (shared, agent) = (beside.shared.clone(), beside.agent.clone());
    let uri = identity_of(&shared, agent.datacenter, source).to_string();
    beside.client.set_token(Some(secret.to_owned()));
    let body = serde_json::json!({"Target": destination, "ClientCertURI": uri});
    let path = "/v1/agent/connect/authorize";
    let call = ApiRequest { method: "POST", path, body: Some(body), within: super::ANSWER_WITHIN };
    let answer = beside.client.call(&agent.host, call).await;
    let is_allowed = expect(&answer)?.json()["Authorized"] == true;
    let state = state_of(&shared, PRIMARY).ok_or("nobody runs")?;
    let expected =
        IntentionModel::from_state(&state).allows(source, destination, shared.scenario.mesh.allows_by_default);
    // While an issuer is revoked only the client's certificate shows that another one has issued it.
    let lacks_certificate = !is_allowed && state.revoked_issuers().count() > 0;
    match is_allowed == expected || lacks_certificate {
        true => Ok(()),
        false => Err(format!("it says {is_allowed} of {source} to {destination}")),
    }
}

fn expect(answer: &Result<ApiResponse, crate::client::RequestFailure>) -> Result<&ApiResponse, String> {
    match answer {
        Ok(answer) if answer.is_success() => Ok(answer),
        Ok(answer) => Err(format!("it answers {} {}", answer.status, answer.text())),
        Err(lost) => Err(lost.to_string()),
    }
}
