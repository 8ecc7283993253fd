//! Creates ACL tokens. Each function panics if the server refuses the token.

use serde_json::{Value, json};

use crate::{
    cluster::Cluster,
    http::{Http, put},
    json::text,
};

/// Creates a token through the HTTP API, and returns it.
#[track_caller]
pub fn create(client: &Http, body: &Value) -> Value {
    put(client, "/v1/acl/token", body).json()
}

/// Creates a token that has only the identity of `service`.
#[track_caller]
pub fn create_for_service(client: &Http, service: &str) -> Value {
    create(client, &json!({ "ServiceIdentities": [{ "ServiceName": service }] }))
}

/// Creates a policy with these rules, and a token that has only this policy.
#[track_caller]
pub fn create_with_rules(client: &Http, policy: &str, rules: &str) -> Value {
    put(client, "/v1/acl/policy", &json!({ "Name": policy, "Rules": rules }));
    create(client, &json!({ "Policies": [{ "Name": policy }] }))
}

/// Runs `carrack acl token create` with `flags`, and returns the token.
#[track_caller]
pub fn create_with_cli(cluster: &Cluster, flags: &[&str]) -> Value {
    cluster.carrack(&[&["acl", "token", "create", "--format", "json"], flags].concat()).expect_json()
}

/// Returns the secret of a token.
#[track_caller]
pub fn secret(token: &Value) -> &str {
    text(&token["SecretID"])
}

/// Creates the namespace `team`, and returns a client of its administrator.
pub fn team_administrator(operator: &Http) -> Http {
    put(operator, "/v1/namespace", &json!({ "Name": "team" }));
    let rules = r#"acl = "write" service_prefix "" { policy = "write" intentions = "write" }"#;
    put(operator, "/v1/acl/policy?ns=team", &json!({ "Name": "admin", "Rules": rules }));
    let token = put(operator, "/v1/acl/token?ns=team", &json!({ "Policies": [{ "Name": "admin" }] })).json();
    operator.with_token(secret(&token))
}
