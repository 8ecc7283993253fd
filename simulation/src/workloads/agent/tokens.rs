//! Deletes tokens while an agent's workloads are using them. The agent must end open blocking queries with an error and
//! reject all later requests with the token.

use std::time::Duration;

use carrack_authority::access::acl::AccessorId;
use rand::RngExt;
use serde_json::json;
use tokio::time::sleep;

use super::{AgentWorker, get, leaves};
use crate::{
    client::{ApiRequest, ApiResponse, Client},
    coverage::CoveragePoint,
    invariants::observations::{ClientEvent, Observation},
    trace::Kind,
    workloads::{RESPONSE_TIMEOUT, any_server},
};

/// How long the workload keeps sending requests with a deleted token.
const RETRY_DELETED_FOR: Duration = Duration::from_secs(6);

pub(super) async fn run(mut worker: AgentWorker) {
    let server_ca = worker
        .shared
        .server_ca(worker.agent.datacenter)
        .expect("the operator has not recorded the datacenter's server CA");
    let mut servers = Client::new(&worker.shared, &server_ca, worker.shared.operator_token());

    let mut number = 0;
    while worker.should_continue().await {
        number += 1;
        let service = format!("brief-{}-{}-{number}", worker.agent.host, worker.agent.starts());
        if let Some((accessor, secret)) = create_token(&mut worker, &mut servers, &service).await {
            run_case(&mut worker, &mut servers, &service, accessor, secret).await;
        }
    }
}

async fn create_token(worker: &mut AgentWorker, servers: &mut Client, service: &str) -> Option<(AccessorId, String)> {
    let host = any_server(&worker.shared, worker.agent.datacenter, &mut worker.random);
    let body = json!({"Description": service, "ServiceIdentities": [{"ServiceName": service}]});
    let call = ApiRequest { method: "PUT", path: "/v1/acl/token", body: Some(body), within: RESPONSE_TIMEOUT };
    let json = servers.call(&host, call).await.ok().filter(ApiResponse::is_success)?.json();

    let accessor = json["AccessorID"].as_str()?;
    let secret = json["SecretID"].as_str()?;
    worker.shared.observe(Observation::Client(ClientEvent::secret("a short-lived token", secret)));
    Some((AccessorId(accessor.parse().ok()?), secret.to_owned()))
}

/// Uses the token, deletes it while a blocking query is waiting, and then keeps sending requests with it.
async fn run_case(worker: &mut AgentWorker, servers: &mut Client, service: &str, accessor: AccessorId, secret: String) {
    let shared = worker.shared.clone();
    let agent = worker.agent.clone();
    let mut holder = Client::for_agent(&shared, Some(secret));
    let first = request_leaf(worker, &mut holder, service, accessor, "").await;
    let index = first.and_then(|response| response.index).unwrap_or(0);

    let host = any_server(&shared, agent.datacenter, &mut worker.random);
    let path = format!("/v1/acl/token/{accessor}");
    let delay = shared.scenario.latency_max.mul_f64(worker.random.random_range(1.0..10.0));
    let deleting = async {
        sleep(delay).await;
        let delete = ApiRequest { method: "DELETE", path: &path, body: None, within: RESPONSE_TIMEOUT };
        servers.call(&host, delete).await.is_ok_and(|response| response.is_success())
    };

    let query = format!("?index={index}&wait=8s");
    let is_deleted = if index > 0 {
        let (is_deleted, waited) = tokio::join!(deleting, request_leaf(worker, &mut holder, service, accessor, &query));
        if is_deleted && waited.is_some_and(|response| response.status == 403) {
            shared.mark(CoveragePoint::DeletedTokenAtAgent);
        }
        is_deleted
    } else {
        deleting.await
    };
    shared.note(&agent.host, Kind::Client, format!("deleted token {accessor} of {service}: {is_deleted}"));

    let tries = RETRY_DELETED_FOR.as_millis() / shared.scenario.think.as_millis().max(1) / 2;
    for _ in 0..tries.min(10) {
        if !is_deleted || !worker.should_continue().await {
            return;
        }
        drop(request_leaf(worker, &mut holder, service, accessor, "").await);
    }
}

async fn request_leaf(
    worker: &AgentWorker,
    holder: &mut Client,
    service: &str,
    token: AccessorId,
    query: &str,
) -> Option<ApiResponse> {
    let pending = leaves::AgentLeafRequest::begin(&worker.shared, &worker.agent);
    let response = get(holder, &worker.agent, &format!("{}{query}", leaves::path(service))).await;
    let is_success = response.as_ref().is_ok_and(ApiResponse::is_success);
    worker.shared.count_operation("leaf of a brief token", is_success);

    let response = response.ok()?;
    if is_success {
        worker.report_served(&format!("a leaf of {service}"), Some(token), pending.requested_at);
        pending.take(service, &response);
    }
    Some(response)
}
