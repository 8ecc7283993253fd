//! Requests JWT-SVIDs from random servers in the datacenter. `jwt_key_is_published` checks that the signing key was
//! allowed to sign.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use super::{ANSWER_WITHIN, Worker};
use crate::{
    client::{ApiRequest, ApiResponse},
    invariants::observations::{ClientEvent, Observation},
    trace::Kind,
};

/// A request may have to wait until the server's key is published in every datacenter.
const SIGNED_WITHIN: std::time::Duration = ANSWER_WITHIN.saturating_mul(3);

pub(super) async fn run(mut worker: Worker) {
    while worker.goes_on().await {
        worker.client.set_token(worker.shared.operator_token());
        let (host, path) = (worker.any_server(), "/v1/carrack/jwt-svid");
        let body = Some(json!({ "Service": "web", "Audience": ["somebody"] }));
        let answer = worker.client.call(&host, ApiRequest { method: "PUT", path, body, within: SIGNED_WITHIN }).await;
        let is_done = answer.as_ref().is_ok_and(ApiResponse::is_success);
        worker.shared.count_operation("JWT-SVID", is_done);
        let text = answer.as_ref().map_or_else(ToString::to_string, |answer| answer.status.to_string());
        worker.shared.note(&worker.host, Kind::Client, format!("a JWT-SVID of {host}: {text}"));
        if let Some(key) = answer.ok().filter(|_| is_done).and_then(|answer| key_of(&answer.json())) {
            worker.shared.saw(Observation::Told(ClientEvent::JwtSigned { key }));
        }
    }
}

/// The key that a token names.
fn key_of(answer: &Value) -> Option<carrack_authority::id::KeyId> {
    let header = URL_SAFE_NO_PAD.decode(answer["SVID"].as_str()?.split('.').next()?).ok()?;
    serde_json::from_slice::<Value>(&header).ok()?["kid"].as_str()?.parse().ok()
}
