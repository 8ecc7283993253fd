//! The data directories of released agents, with their revocations, registrations and maintenance.

use std::{fs, path::Path, sync::Arc};

use carrack_agent::{data_directory::AgentDirectory, state_cache::OwnPod};
use carrack_authority::access::acl::token::secret_digest;
use carrack_base::data_directory::{LocalDirectory, OpenStorageBackend};
use carrack_tests::{
    agent::Agent,
    http::Http,
    json::elements,
    server::{Server, Start},
    wait,
};
use serde_json::{Value, json};

use super::Fixture;

/// The types of checks whose results change: the agent runs its probes again, and their targets do not exist. An alias
/// copies their status.
const PROBES: [&str; 4] = ["tcp", "http", "grpc", "alias"];

/// Starts the stored primary and its agent. Returns them with a client of the agent that has the management token.
fn start(primary: &Fixture, fixture: &Fixture, flags: &[String]) -> (Server, Agent, Http) {
    let mut server = primary.encrypted_server();
    server.start(Start::Again);
    server.wait_until_ready();

    let mut agent = Agent::new("host-1", fixture.0.path());
    fs::create_dir(fixture.path("host-1")).expect("failed to create the directory");
    fs::rename(fixture.path("data"), agent.data_directory()).expect("failed to move the data directory");
    agent.flags.push(format!("--server-address={}", server.grpc));
    agent.flags.extend_from_slice(flags);
    agent.start(None);
    agent.wait_until_ready();

    let client = agent.client().with_token(&primary.read("token"));
    wait::until("a certificate", || client.read("/v1/agent/connect/ca/leaf/web"));
    (server, agent, client)
}

/// Checks that the agent lists the services and checks in `expected`, which has the release's responses.
fn compare_registrations(expected: &Value, client: &Http) {
    for (path, records) in expected.as_object().expect("responses.json is not a JSON object") {
        let records = records.as_object().expect("the stored response is not a JSON object");
        let found = client.read(path).expect("failed to read a list route");
        assert_eq!(found.as_object().map(|found| found.len()), Some(records.len()), "{path}: {found}");

        for (id, record) in records {
            let depends_on_probe = PROBES.iter().any(|kind| record["Type"] == *kind);
            let results: &[&str] = if depends_on_probe { &["Status", "Output"] } else { &[] };

            // A later release may add fields.
            let fields = record.as_object().expect("the record is not a JSON object");
            for (name, value) in fields.iter().filter(|(name, _)| !results.contains(&name.as_str())) {
                assert_eq!(found[id][name], *value, "{name} of {id}");
            }
        }
    }
}

/// Checks that the server accepts the agent's reports about the stored instances.
fn check_reports(client: &Http) {
    let response = client.send("PUT", "/v1/agent/check/warn/web-ttl", None).expect("the agent did not respond");
    assert_eq!(response.status, 200, "{}", response.body);

    wait::until("the catalog to have the new status", || {
        let checks = client.read("/v1/health/checks/web")?;
        let mut listed = checks.as_array().into_iter().flatten();
        let is_updated = listed.any(|check| check["CheckID"] == "web-ttl" && check["Status"] == "warning");
        wait::holds(is_updated, || checks.to_string())
    });
}

#[test]
fn an_agent_from_feature_level_5_reconnects_and_keeps_its_registrations() {
    let [primary, fixture] = ["format-5.tar.gz", "format-5-agent.tar.gz"].map(Fixture::unpack);
    let (_server, _agent, client) = start(&primary, &fixture, &[]);

    compare_registrations(&fixture.json("responses.json"), &client);
    check_reports(&client);
}

#[test]
fn an_agent_from_feature_level_6_keeps_its_definitions_and_maintenance_and_receives_its_settings() {
    let [primary, fixture] = ["format-6.tar.gz", "format-6-agent.tar.gz"].map(Fixture::unpack);

    // An empty file keeps the registrations that it has defined, so `web-1` can come only from the data directory.
    fs::create_dir(fixture.path("services")).unwrap();
    fs::write(fixture.path("services/web.hcl"), "").unwrap();
    let (server, _agent, client) = start(&primary, &fixture, &[format!("--services-dir={}", fixture.path("services"))]);

    // The TTL has expired while the agent was down.
    let mut expected = fixture.json("responses.json");
    let ttl_check = expected["/v1/agent/checks"]["web-ttl"].as_object_mut().unwrap();
    assert_eq!(ttl_check.insert("Status".into(), json!("critical")), Some(json!("passing")));
    ttl_check.remove("Output");
    compare_registrations(&expected, &client);
    check_reports(&client);

    let operator = server.client().with_token(&primary.read("token"));
    wait::until("the agent to use the stored settings", || {
        let settings = operator.read("/v1/carrack/agent-settings/host-1")?;
        let uses = |name: &str, value: &str| {
            elements(&settings).iter().any(|setting| setting["Name"] == name && setting["Value"] == value)
        };
        wait::holds(uses("staleness_max", "4h") && uses("leaf_key_type", "ec-p384"), || settings.to_string())
    });
}

/// The test reads the files itself, because a running agent cannot resume a login that has expired.
#[test]
fn a_pod_agent_from_feature_level_6_keeps_its_login_and_the_state_of_its_pod() {
    let fixture = Fixture::unpack("format-6-pod-agent.tar.gz");
    let open_storage: OpenStorageBackend = Arc::new(|root| Ok(Arc::new(LocalDirectory::open(root)?)));
    let directory = AgentDirectory::open(Path::new(&fixture.path("data")), &open_storage).unwrap();
    let (identity, _) = directory.joined().unwrap().unwrap();
    assert_eq!(identity.node.to_string(), "pod-e92b0d2a-9698-50bb-ba3a-f2e4ff82afa3");

    let secret = directory.login_file().read(&fixture.read("pod-token")).unwrap();
    let state = Fixture::unpack("backup-6.tar.gz").backup_state();
    assert!(state.access().acl().token_by_secret(&secret_digest(&secret), state.now()).is_some());

    // The Service `cart` selects only the other pod.
    let pod = OwnPod::default();
    directory.pod_state_file().restore(&pod);
    let restored = pod.watch().borrow().clone().unwrap();
    assert_eq!((restored.is_ready, restored.is_selected, restored.service.as_deref()), (true, false, Some("cart")));
    assert_eq!((restored.pod_version, restored.services_version), (12, 11));
}
