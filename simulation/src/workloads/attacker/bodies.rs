//! Sends malformed request bodies: truncated, oversized, deeply nested, or with unknown fields. The simulated attacker
//! uses the operator's token, because these bodies must be rejected even with a valid token.
//!
//! A truncated body, an oversized one and one with an unknown field are valid except for that one defect. A server that
//! misses the defect therefore accepts the request.

use bytes::Bytes;
use rand::{RngExt, seq::IndexedRandom};
use serde_json::{Value, json};

use super::Attacker;
use crate::{client::ApiRequest, workloads::RESPONSE_TIMEOUT};

/// An API route to which the attacker sends malformed request bodies.
#[derive(Clone, Copy)]
enum Route {
    Policy,
    Token,
    Sign,
    JoinToken,
    Halt,
}

const ROUTES: [Route; 5] = [Route::Policy, Route::Token, Route::Sign, Route::JoinToken, Route::Halt];
/// The size of an oversized request body. It exceeds the limit of every route in `ROUTES`.
const HUGE_BYTES: usize = 200 * 1024;
/// A JSON nesting depth that exceeds any valid request, in a body that stays well below the size limit.
const DEPTH: usize = 10_000;

impl Attacker {
    pub(super) async fn send_body(&mut self) -> (&'static str, String) {
        let route = *ROUTES.choose(&mut self.worker.random).expect("the list of API routes is empty");
        let name = format!("attack-{}", self.worker.random.random_range(0..u32::MAX));
        let (path, valid) = self.valid_request(route, &name);

        let (what, body) = match self.worker.random.random_range(0..5) {
            0 => ("a truncated body", truncate(&valid)),
            1 => ("an oversized body", pad_with_spaces(&valid)),
            2 => ("a deeply nested body", "[".repeat(DEPTH).into_bytes()),
            3 => ("a body that is not UTF-8", vec![0xff; 100]),
            _ => ("a body with an unknown field", add_unknown_field(valid)),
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

    /// Returns the route's path, and a body that the route accepts from the operator.
    fn valid_request(&self, route: Route, name: &str) -> (&'static str, Value) {
        match route {
            Route::Policy => ("/v1/acl/policy", json!({ "Name": name, "Rules": "" })),
            Route::Token => ("/v1/acl/token", json!({ "Description": name })),
            Route::Sign => ("/v1/carrack/sign", self.sign_request(name)),
            Route::JoinToken => ("/v1/carrack/join-token", json!({ "NodeName": name })),
            Route::Halt => ("/v1/carrack/halt", json!({ "Halted": true })),
        }
    }
}

fn truncate(body: &Value) -> Vec<u8> {
    let mut bytes = body.to_string().into_bytes();
    bytes.pop();
    bytes
}

fn pad_with_spaces(body: &Value) -> Vec<u8> {
    format!("{body}{}", " ".repeat(HUGE_BYTES)).into_bytes()
}

fn add_unknown_field(mut body: Value) -> Vec<u8> {
    body["Surprise"] = json!(1);
    body.to_string().into_bytes()
}
