//! Tests tokens that get a service identity only through a role. They must lose that identity when the role is deleted,
//! which `no_issue_after_delete` checks.

use rand::RngExt;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{RESPONSE_TIMEOUT, Worker, request_leaf_from};
use crate::{
    client::{ApiRequest, ApiResponse, Client},
    coverage::CoveragePoint,
    invariants::observations::{ClientEvent, Observation},
};

/// Creates a role and a token with that role, uses the token, deletes the role, and then uses the token again.
pub(super) async fn run_case(worker: &mut Worker, holder: &mut Client, number: u32) {
    let service = format!("role-{}-{number}", worker.host);
    worker.client.set_token(worker.shared.operator_token());
    let role = json!({ "Name": service, "ServiceIdentities": [{ "ServiceName": service }] });
    let Some(role) = write(worker, "PUT", "/v1/acl/role", Some(role)).await else { return };

    let token = json!({ "Description": service, "Roles": [{ "Name": service }] });
    if let Some(token) = write(worker, "PUT", "/v1/acl/token", Some(token)).await
        && let Some(secret) = token["SecretID"].as_str()
    {
        worker.shared.observe(Observation::Client(ClientEvent::secret("a token with a role", secret)));
        holder.set_token(Some(secret.to_owned()));
        request_leaf(worker, holder, &service).await;

        let path = format!("/v1/acl/role/{}", role["ID"].as_str().unwrap_or_default());
        if write(worker, "DELETE", &path, None).await.is_some() {
            worker.shared.mark(CoveragePoint::RoleDeleted);
        }
        request_leaf(worker, holder, &service).await;

        let path = format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap_or_default());
        write(worker, "DELETE", &path, None).await;
    }

    sleep(worker.shared.scenario.think * worker.random.random_range(0..4)).await;
}

pub(super) async fn request_leaf(worker: &mut Worker, holder: &mut Client, service: &str) {
    let host = worker.any_server();
    request_leaf_from(&worker.shared.clone(), worker.datacenter, holder, &host, service).await;
}

pub(super) async fn write(worker: &mut Worker, method: &str, path: &str, body: Option<Value>) -> Option<Value> {
    let host = worker.any_server();
    let call = ApiRequest { method, path, body, within: RESPONSE_TIMEOUT };
    let response = worker.client.call(&host, call).await.ok().filter(ApiResponse::is_success);
    worker.shared.count_operation("write a role or login", response.is_some());
    response.map(|response| response.json())
}
