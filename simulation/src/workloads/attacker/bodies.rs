//! Sends malformed request bodies: truncated, oversized, deeply nested, or with unknown fields. The simulated attacker
//! uses the operator's token, because these bodies must be rejected even with a valid token.

use bytes::Bytes;
use rand::{RngExt, seq::IndexedRandom};

use super::Attacker;
use crate::{client::ApiRequest, workloads::RESPONSE_TIMEOUT};

/// The API routes to which the attacker sends malformed request bodies.
const PATHS: [&str; 5] =
    ["/v1/acl/policy", "/v1/acl/token", "/v1/carrack/sign", "/v1/carrack/join-token", "/v1/carrack/halt"];
/// The size of an oversized request body. It exceeds the limit of every route in `PATHS`.
const HUGE_BYTES: usize = 200 * 1024;
/// A JSON nesting depth that exceeds any valid request, in a body that stays well below the size limit.
const DEPTH: usize = 10_000;

impl Attacker {
    pub(super) async fn send_body(&mut self) -> (&'static str, String) {
        let path = *PATHS.choose(&mut self.worker.random).expect("the list of API paths is empty");
        let name = format!("attack-{}", self.worker.random.random_range(0..u32::MAX));
        let (what, body) = match self.worker.random.random_range(0..5) {
            0 => ("a truncated body", format!("{{\"Name\":\"{name}\",\"Rules\":\"").into_bytes()),
            1 => ("an oversized body", huge(&name)),
            2 => ("a deeply nested body", "[".repeat(DEPTH).into_bytes()),
            3 => ("a body that is not UTF-8", vec![0xff; 100]),
            _ => ("a body with an unknown field", unknown_field(path, &name).into_bytes()),
        };
        self.worker.client.set_token(self.worker.shared.operator_token());
        let host = self.worker.any_server();
        let call = ApiRequest { method: "PUT", path, body: None, within: RESPONSE_TIMEOUT };
        let response = self.worker.client.call_with(&host, call, Bytes::from(body)).await;
        if let Ok(response) = &response
            && response.status == 500
        {
            let text = format!("{what} to {path} caused status 500: {}", response.text());
            self.worker.shared.violate("default_deny", text);
        }
        (what, self.must_be_refused("default_deny", &format!("{what} to {path}"), response))
    }
}

fn huge(name: &str) -> Vec<u8> {
    format!("{{\"Name\":\"{name}\",\"Rules\":\"{}\"}}", "#".repeat(HUGE_BYTES)).into_bytes()
}

/// Returns a request body for `path` with one unknown field.
fn unknown_field(path: &str, name: &str) -> String {
    match path {
        "/v1/acl/policy" => format!("{{\"Name\":\"{name}\",\"Rules\":\"\",\"Surprise\":1}}"),
        "/v1/acl/token" => format!("{{\"Description\":\"{name}\",\"Surprise\":1}}"),
        "/v1/carrack/join-token" => format!("{{\"NodeName\":\"{name}\",\"Surprise\":1}}"),
        "/v1/carrack/halt" => "{\"Halted\":true,\"Surprise\":1}".into(),
        _ => "{\"Csr\":\"\",\"Surprise\":1}".into(),
    }
}
