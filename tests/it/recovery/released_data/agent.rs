//! The data directory of an agent of release 0.5.0, with its revocations and the services that were registered over
//! HTTP.

use std::fs;

use carrack_tests::{agent::Agent, http::Http, server::Start, wait};
use serde_json::Value;

use super::{Fixture, level_5::stored_primary};

/// Checks that the agent lists the services and checks that the release listed.
fn compare_registrations(fixture: &Fixture, client: &Http) {
    let expected: Value =
        serde_json::from_str(&fixture.read("responses.json")).expect("responses.json is not valid JSON");

    for (path, records) in expected.as_object().expect("responses.json is not a JSON object") {
        let records = records.as_object().expect("the stored response is not a JSON object");
        let found = client.read(path).expect("failed to read a list route");
        assert_eq!(found.as_object().map(|found| found.len()), Some(records.len()), "{path}: {found}");

        for (id, record) in records {
            // The agent runs its probes again, and their targets no longer exist. An alias copies their status.
            let depends_on_probe = matches!(record["Type"].as_str(), Some("tcp" | "http" | "alias"));
            let results: &[&str] = if depends_on_probe { &["Status", "Output"] } else { &[] };

            // A later release may add fields.
            let fields = record.as_object().expect("the record is not a JSON object");
            for (name, value) in fields.iter().filter(|(name, _)| !results.contains(&name.as_str())) {
                assert_eq!(found[id][name], *value, "{name} of {id}");
            }
        }
    }
}

#[test]
fn an_agent_from_feature_level_5_reconnects_and_keeps_its_registrations() {
    let (server_fixture, mut server) = stored_primary();
    let token = server_fixture.read("token");
    server.start(Start::Again);
    server.wait_until_ready();

    let fixture = Fixture::unpack("format-5-agent.tar.gz");
    let mut agent = Agent::new("host-1", fixture.0.path());
    fs::create_dir(fixture.path("host-1")).unwrap();
    fs::rename(fixture.path("data"), agent.data_directory()).unwrap();
    agent.flags.push(format!("--server-address={}", server.grpc));
    agent.start(None);
    agent.wait_until_ready();

    let client = agent.client().with_token(&token);
    wait::until("a certificate", || client.read("/v1/agent/connect/ca/leaf/web"));
    compare_registrations(&fixture, &client);

    // The server accepts the agent's reports about the stored instances.
    let response = client.send("PUT", "/v1/agent/check/warn/web-ttl", None).unwrap();
    assert_eq!(response.status, 200, "{}", response.body);
    wait::until("the catalog to have the new status", || {
        let checks = client.read("/v1/health/checks/web")?;
        let mut listed = checks.as_array().into_iter().flatten();
        let is_updated = listed.any(|check| check["CheckID"] == "web-ttl" && check["Status"] == "warning");
        wait::holds(is_updated, || checks.to_string())
    });
}
