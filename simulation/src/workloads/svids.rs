//! Requests JWT-SVIDs from random servers in the datacenter. `jwt_key_is_published` checks that the signing key was
//! allowed to sign.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use super::{RESPONSE_TIMEOUT, Worker};
use crate::{
    client::{ApiRequest, ApiResponse},
    invariants::observations::{ClientEvent, Observation},
    trace::Kind,
};

/// The timeout of a JWT-SVID request, which may wait until the server's signing key is published in every datacenter.
const SIGNING_TIMEOUT: std::time::Duration = RESPONSE_TIMEOUT.saturating_mul(3);

pub(super) async fn run(mut worker: Worker) {
    while worker.should_continue().await {
        worker.client.set_token(worker.shared.operator_token());
        let host = worker.any_server();
        let path = "/v1/carrack/jwt-svid";
        let body = Some(json!({ "Service": "web", "Audience": ["somebody"] }));
        let response =
            worker.client.call(&host, ApiRequest { method: "PUT", path, body, within: SIGNING_TIMEOUT }).await;

        let is_done = response.as_ref().is_ok_and(ApiResponse::is_success);
        worker.shared.count_operation("JWT-SVID", is_done);
        let text = response.as_ref().map_or_else(ToString::to_string, |response| response.status.to_string());
        worker.shared.note(&worker.host, Kind::Client, format!("a JWT-SVID from {host}: {text}"));

        if let Some(key) = response.ok().filter(|_| is_done).and_then(|response| key_of(&response.json())) {
            worker.shared.observe(Observation::Client(ClientEvent::JwtSigned { key }));
        }
    }
}

/// Returns the key ID from the `kid` header of the JWT-SVID in a response.
fn key_of(response: &Value) -> Option<carrack_authority::id::KeyId> {
    let header = URL_SAFE_NO_PAD.decode(response["SVID"].as_str()?.split('.').next()?).ok()?;
    serde_json::from_slice::<Value>(&header).ok()?["kid"].as_str()?.parse().ok()
}
