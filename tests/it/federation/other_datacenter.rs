//! `?dc=` as in Consul: any server or agent sends the request to the named datacenter, which forwards global writes to
//! the primary.

use std::time::Duration;

use carrack_tests::{agent::Agent, cluster::Cluster, http::Http, tokens, wait, wan::Wan};
use serde_json::{Value, json};
use tempfile::TempDir;

#[track_caller]
fn send(client: &Http, method: &str, path: &str, body: &Value, status: u16) -> Value {
    let response =
        client.send(method, path, Some(body).filter(|body| !body.is_null())).expect("the server did not respond");
    assert_eq!(response.status, status, "{method} {path}: {}", response.body);
    serde_json::from_str(&response.body).unwrap_or(Value::String(response.body))
}

#[test]
fn a_request_with_dc_reaches_the_secondary_and_global_writes_reach_the_primary() {
    let wan = Wan::new(Duration::ZERO);
    let primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let dc1 = primary.client();
    let dc2 = secondary.any().client().with_token(&primary.token);
    wait::until("dc1 to reach dc2", || dc1.read("/v1/acl/policies?dc=dc2"));

    let operator = json!({ "Name": "operator", "Rules": "operator = \"write\"" });
    send(&dc1, "PUT", "/v1/acl/policy?dc=dc2", &operator, 200);
    let token = send(&dc1, "PUT", "/v1/acl/token?dc=dc2", &json!({}), 200);
    let intention = "/v1/connect/intentions/exact?source=a&destination=b";
    send(&dc1, "PUT", &format!("{intention}&dc=dc2"), &json!({ "Action": "allow" }), 200);

    let token = format!("/v1/acl/token/{}", token["AccessorID"].as_str().expect("the token has no AccessorID"));
    for path in ["/v1/acl/policy/name/operator", &token, intention] {
        send(&dc1, "GET", path, &Value::Null, 200);
        wait::until("dc2 to replicate the write", || dc2.read(path));
    }

    let plan = send(&dc1, "GET", "/v1/carrack/ca/rotation", &Value::Null, 200);
    assert_eq!(send(&dc1, "GET", "/v1/carrack/ca/rotation?dc=dc2", &Value::Null, 200), plan);

    let directory = TempDir::new().expect("failed to create a temporary directory");
    let agent = Agent::join(&primary, "n1", directory.path());
    let roots = send(&agent.client(), "GET", "/v1/connect/ca/roots?dc=dc2", &Value::Null, 200);
    assert_eq!(roots, send(&dc2, "GET", "/v1/connect/ca/roots", &Value::Null, 200));
    send(&agent.client(), "GET", "/v1/connect/ca/roots?dc=dc9", &Value::Null, 500);

    // A server checks the token before it parses the request body, even on routes where it inspects the body before
    // forwarding the request to another datacenter.
    let local = |policies: Value| {
        let created = send(&dc1, "PUT", "/v1/acl/token", &json!({ "Local": true, "Policies": policies }), 200);
        secondary.any().client().with_token(tokens::secret(&created))
    };
    let unprivileged = local(json!([]));
    let operator = local(json!([{ "Name": "operator" }]));
    let unknown = secondary.any().client().with_token("99999999-8888-7777-6666-555555555555");
    let malformed = json!(["not an object"]);

    for path in ["/v1/connect/ca/configuration?dc=dc1", "/v1/carrack/ca/root-request?dc=dc1"] {
        for client in [&secondary.any().client(), &unknown, &unprivileged] {
            send(client, "PUT", path, &malformed, 403);
        }
        send(&operator, "PUT", path, &malformed, 400);
    }

    let configuration = json!({ "Provider": "consul", "Config": { "LeafCertTTL": "48h" } });
    send(&operator, "PUT", "/v1/connect/ca/configuration?dc=dc1", &configuration, 200);
    send(&agent.client(), "POST", "/v1/agent/connect/authorize?ns=default", &malformed, 403);
}
