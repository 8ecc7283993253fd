//! Tests datacenter-local tokens. A local token must be rejected in other datacenters (Consul's CVE-2020-13170). It
//! must keep working in its own datacenter, even if the primary creates a token with the same accessor ID or secret.

use carrack_client::error_reason::ErrorReason;
use rand::RngExt;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{RESPONSE_TIMEOUT, Worker, request_leaf_from};
use crate::{
    client::{ApiRequest, ApiResponse, Client},
    coverage::CoveragePoint,
    invariants::observations::{ClientEvent, Observation},
    trace::Kind,
    workloads::any_server,
    world::{PRIMARY, datacenter_name},
};

const SELF: &str = "/v1/acl/token/self?consistent";
const NAME: &str = "no_lost_write";

/// Returns a client for each of the other datacenters.
pub(super) fn remote_clients(worker: &Worker) -> Vec<(usize, Client)> {
    let others = (0..worker.shared.scenario.datacenters()).filter(|other| *other != worker.datacenter);
    let client = |other| Some((other, Client::new(&worker.shared, &worker.shared.server_ca(other)?, None)));
    others.filter_map(client).collect()
}

/// The field, if any, in which a new token in the primary collides with a local token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TokenCollision {
    Nothing,
    Id,
    Secret,
}

/// Creates a local token, uses it, presents it in the other datacenters, and deletes it. Sometimes the primary creates
/// a colliding token in the meantime.
pub(super) async fn run_case(
    worker: &mut Worker,
    holder: &mut Client,
    remote_clients: &mut [(usize, Client)],
    number: u32,
) {
    let service = format!("local-{}-{number}", worker.host);
    let accessor = uuid(worker);
    let secret = uuid(worker);
    worker.shared.observe(Observation::Client(ClientEvent::secret("a local token", &secret)));
    let collision = match worker.random.random_range(0..3) {
        _ if worker.datacenter == PRIMARY => TokenCollision::Nothing,
        0 => TokenCollision::Nothing,
        1 => TokenCollision::Id,
        _ => TokenCollision::Secret,
    };

    let body = json!({
        "AccessorID": accessor, "SecretID": secret, "Local": true, "ServiceIdentities": [{"ServiceName": service}],
    });
    let is_created = put(worker, body).await;
    worker.shared.count_operation("create a local token", is_created);
    if !is_created {
        return;
    }

    let other = if collision == TokenCollision::Nothing {
        None
    } else {
        create_colliding_token(worker, collision, &accessor, &secret).await
    };
    sleep(worker.shared.scenario.think * worker.random.random_range(0..6)).await;

    holder.set_token(Some(secret.clone()));
    let host = worker.any_server();
    if let Some(found) = read_self(holder, &host).await
        && found.as_deref() != Some(accessor.as_str())
    {
        let text = format!("expected the local token {accessor} on {host}, found {found:?} (collision: {collision:?})");
        worker.shared.violate(NAME, text);
    }
    request_leaf_from(&worker.shared.clone(), worker.datacenter, holder, &host, &service).await;

    if collision != TokenCollision::Secret {
        present_in_other_datacenters(worker, remote_clients, &accessor, &secret).await;
    }

    delete(worker, &accessor, "").await;
    if let Some(other) = other {
        delete(worker, &other, &format!("?dc={}", datacenter_name(PRIMARY))).await;
    }
}

pub(super) fn uuid(worker: &mut Worker) -> String {
    let mut bytes = [0; 16];
    worker.random.fill(&mut bytes);
    uuid::Builder::from_random_bytes(bytes).into_uuid().to_string()
}

async fn put(worker: &mut Worker, body: Value) -> bool {
    worker.client.set_token(worker.shared.operator_token());
    let host = worker.any_server();
    let call = ApiRequest { method: "PUT", path: "/v1/acl/token", body: Some(body), within: RESPONSE_TIMEOUT };
    worker.client.call(&host, call).await.is_ok_and(|response| response.is_success())
}

/// Creates a token in the primary with the local token's accessor ID or secret. Returns the new token's accessor ID if
/// the token may exist.
async fn create_colliding_token(
    worker: &mut Worker,
    collision: TokenCollision,
    accessor: &str,
    secret: &str,
) -> Option<String> {
    let (own_accessor, own_secret) = match collision {
        TokenCollision::Id => (accessor.to_owned(), uuid(worker)),
        TokenCollision::Secret | TokenCollision::Nothing => (uuid(worker), secret.to_owned()),
    };
    worker
        .shared
        .observe(Observation::Client(ClientEvent::secret("a token that collides with a local one", &own_secret)));

    worker.client.set_token(worker.shared.operator_token());
    let body = json!({"AccessorID": own_accessor, "SecretID": own_secret, "Description": "like a local one"});
    let host = worker.any_server();
    let path = format!("/v1/acl/token?dc={}", datacenter_name(PRIMARY));
    let call = ApiRequest { method: "PUT", path: &path, body: Some(body), within: RESPONSE_TIMEOUT };
    let response = worker.client.call(&host, call).await;

    let is_created = response.as_ref().is_ok_and(ApiResponse::is_success);
    worker.shared.count_operation("create a token like a local one", is_created);
    // The caller must also delete a token whose creation has an unknown outcome.
    Some(own_accessor).filter(|_| is_created || response.map_or(true, |response| response.is_unknown()))
}

/// Returns the accessor ID that a server reports for the holder's token. `Some(None)` means that the token was not
/// found, and `None` means that the request failed.
async fn read_self(holder: &mut Client, host: &str) -> Option<Option<String>> {
    let call = ApiRequest { method: "GET", path: SELF, body: None, within: RESPONSE_TIMEOUT };
    let response = holder.call(host, call).await.ok()?;
    match response.status {
        200 => Some(response.json()["AccessorID"].as_str().map(str::to_owned)),
        403 if response.reason == Some(ErrorReason::TokenNotFound) => Some(None),
        _ => None,
    }
}

async fn present_in_other_datacenters(
    worker: &mut Worker,
    remote_clients: &mut [(usize, Client)],
    accessor: &str,
    secret: &str,
) {
    for (other, client) in remote_clients {
        client.set_token(Some(secret.to_owned()));
        let host = any_server(&worker.shared, *other, &mut worker.random);
        match read_self(client, &host).await {
            Some(Some(_)) => {
                let text = format!("the local token {accessor} was accepted by {host} in another datacenter");
                worker.shared.violate("secondary_mirrors_primary", text);
            }
            Some(None) => worker.shared.mark(CoveragePoint::LocalTokenElsewhere),
            None => {}
        }
    }
}

async fn delete(worker: &mut Worker, accessor: &str, query: &str) {
    worker.client.set_token(worker.shared.operator_token());
    let host = worker.any_server();
    let path = format!("/v1/acl/token/{accessor}{query}");
    let call = ApiRequest { method: "DELETE", path: &path, body: None, within: RESPONSE_TIMEOUT };
    let is_deleted = worker.client.call(&host, call).await.is_ok_and(|response| response.is_success());
    worker.shared.note(&worker.host, Kind::Client, format!("deleted token {accessor}{query}: {is_deleted}"));
}
