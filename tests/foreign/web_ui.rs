//! The web UI in Chromium. `CARRACK_SCREENSHOTS=DIR` saves a screenshot of every view, at two window widths and in the
//! light and dark themes.

use std::time::Duration;

use carrack_tests::{agent::Agent, cluster::Cluster, foreign::Node, load::csr, wan::Wan};
use serde_json::json;

#[test]
#[ignore = "run by .ci/full slow"]
fn an_operator_works_with_every_view_in_chromium() {
    let node = Node::with_clients().expect("failed to install the third-party clients");
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let wan = Wan::new(Duration::ZERO);
    let primary = Cluster::form_primary(3, &wan);
    let secondary = Cluster::form_secondary(1, "dc2", &primary);
    let mut agent = Agent::new("host-1", directory.path());
    agent.start(Some(&primary.agent_token("host-1")));
    agent.wait_until_ready();

    let servers = primary.servers.iter().map(
        |server| json!({ "name": server.name, "url": format!("http://{}", server.http), "pid": server.process_id() }),
    );
    let setup = json!({
        "servers": Vec::from_iter(servers),
        "secondary": format!("http://{}", secondary.any().http),
        "agent": format!("http://{}", agent.http),
        "token": primary.token,
        "csr": csr(&primary, "batch"),
    });
    node.run(include_str!("web_ui.js"), &[&setup.to_string()]).unwrap_or_else(|error| panic!("{error:#}"));
}
