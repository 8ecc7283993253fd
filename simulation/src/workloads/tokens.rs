//! Creates, uses and deletes ACL tokens. A token must authorize nothing once its deletion has been acknowledged.

mod local;
mod logins;
mod namespaces;
pub(super) mod pods;
mod remote;
mod roles;

use std::time::Duration;

use carrack_authority::x509::pem;
use rand::RngExt;
use serde_json::json;
use tokio::time::sleep;

use super::{RESPONSE_TIMEOUT, Worker, issue::PendingLeafRequest};
use crate::{
    client::{ApiRequest, ApiResponse, Client},
    invariants::observations::{ClientEvent, Observation},
    trace::Kind,
    world::{PRIMARY, shared::RunContext},
};

pub(super) async fn run(mut worker: Worker) {
    let mut number = 0;
    let server_ca =
        worker.shared.server_ca(worker.datacenter).expect("the operator has not recorded the datacenter's server CA");
    let mut holder = Client::new(&worker.shared, &server_ca, None);
    let mut remote_clients = local::remote_clients(&worker);

    while worker.should_continue().await {
        number += 1;
        if number % 8 == 4 && worker.datacenter == PRIMARY && !remote_clients.is_empty() {
            remote::run_case(&mut worker, &mut holder).await;
            continue;
        }
        if worker.random.random_ratio(1, 4) && !remote_clients.is_empty() {
            local::run_case(&mut worker, &mut holder, &mut remote_clients, number).await;
            continue;
        }
        if worker.shared.scenario.has_logins() && worker.random.random_ratio(1, 5) {
            logins::run_case(&mut worker, &mut holder, number).await;
            continue;
        }
        if worker.shared.scenario.has_pods() && worker.random.random_ratio(1, 3) {
            pods::run_case(&mut worker, &mut holder, number).await;
            continue;
        }
        if worker.shared.scenario.has_namespaces() && worker.datacenter == PRIMARY && worker.random.random_ratio(1, 3) {
            namespaces::run_case(&mut worker, &mut holder, number).await;
            continue;
        }
        if worker.random.random_ratio(1, 5) && worker.datacenter == PRIMARY {
            roles::run_case(&mut worker, &mut holder, number).await;
            continue;
        }

        let service = format!("brief-{}-{number}", worker.host);
        if let Some((accessor, secret)) = create_token(&mut worker, &service).await {
            use_and_delete(&mut worker, &mut holder, &service, &accessor, &secret).await;
        }
        sleep(worker.shared.scenario.think * worker.random.random_range(0..4)).await;
    }
}

async fn create_token(worker: &mut Worker, service: &str) -> Option<(String, String)> {
    worker.client.set_token(worker.shared.operator_token());
    let body = json!({"Description": service, "ServiceIdentities": [{"ServiceName": service}]});
    let host = worker.any_server();
    let call = ApiRequest { method: "PUT", path: "/v1/acl/token", body: Some(body), within: RESPONSE_TIMEOUT };
    let response = worker.client.call(&host, call).await;

    let is_created = response.as_ref().is_ok_and(|response| response.is_success());
    worker.shared.count_operation("create token", is_created);

    let json = response.ok().filter(|response| response.is_success())?.json();
    let accessor = json["AccessorID"].as_str()?;
    let secret = json["SecretID"].as_str()?;
    worker.shared.observe(Observation::Client(ClientEvent::secret("a short-lived token", secret)));
    Some((accessor.to_owned(), secret.to_owned()))
}

/// Reads with the token, deletes it, and reads again if the deletion was acknowledged. Sometimes a leaf request races
/// with the deletion. That leaf must be recorded before the deletion or not at all.
async fn use_and_delete(worker: &mut Worker, holder: &mut Client, service: &str, accessor: &str, secret: &str) {
    let host = worker.any_server();
    holder.set_token(Some(secret.to_owned()));
    let read_self =
        |within: Duration| ApiRequest { method: "GET", path: "/v1/acl/token/self?consistent", body: None, within };
    let before = holder.call(&host, read_self(RESPONSE_TIMEOUT)).await;
    // A secondary may not have the new token yet, because it waits only briefly for replication before it responds.
    let is_primary = worker.datacenter == PRIMARY;
    if let Ok(response) = &before
        && response.status == 403
        && is_primary
    {
        worker.shared.violate(
            "no_lost_write",
            format!("token {accessor} was created, but a consistent read on {host} rejects it"),
        );
    }

    worker.client.set_token(worker.shared.operator_token());
    let path = format!("/v1/acl/token/{accessor}");
    let delete = ApiRequest { method: "DELETE", path: &path, body: None, within: RESPONSE_TIMEOUT };
    let deleted = if worker.random.random_ratio(1, 3) {
        let shared = worker.shared.clone();
        let delay = worker.shared.scenario.latency_max;
        let datacenter = worker.datacenter;
        let delay = delay.mul_f64(worker.random.random_range(0.0..3.0));
        let deleter = worker.any_server();
        let deleting = async {
            sleep(delay).await;
            worker.client.call(&deleter, delete).await
        };
        tokio::join!(deleting, request_leaf_from(&shared, datacenter, holder, &host, service)).0
    } else {
        worker.client.call(&host, delete).await
    };

    let is_deleted = deleted.as_ref().is_ok_and(|response| response.is_success());
    worker.shared.count_operation("delete token", is_deleted);
    if !is_deleted {
        return;
    }
    worker.shared.workload_record().deleted_tokens.push((service.to_owned(), secret.to_owned()));
    worker.shared.note(&worker.host, Kind::Client, format!("token {accessor} is deleted"));

    worker.client.set_token(Some(secret.to_owned()));
    let host = worker.any_server();
    if let Ok(response) = worker.client.call(&host, read_self(RESPONSE_TIMEOUT)).await
        && response.is_success()
        && is_primary
    {
        let text = format!("token {accessor} was deleted, but a consistent read on {host} accepts it");
        worker.shared.violate("no_issue_after_delete", text);
    }
}

/// Requests a leaf from `host` with the holder's token, which may be deleted before or during the request.
async fn request_leaf_from(shared: &RunContext, datacenter: usize, holder: &mut Client, host: &str, service: &str) {
    let pending = PendingLeafRequest::with_numbered_key(shared, datacenter, service, 0);
    let body = json!({"Csr": pem::encode(pem::CERTIFICATE_REQUEST, &pending.csr()), "Slot": service});
    let call = ApiRequest { method: "PUT", path: "/v1/carrack/sign", body: Some(body), within: RESPONSE_TIMEOUT };
    let response = holder.call(host, call).await.ok().filter(ApiResponse::is_success);
    shared.count_operation("issue while the token is deleted", response.is_some());

    if let Some(response) = response.filter(|_| !pending.spans_time_skip(shared)) {
        drop(pending.receive(shared, host, &response));
    }
}
