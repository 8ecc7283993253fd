//! The web UI in Chromium. `CARRACK_SCREENSHOTS=DIR` saves a screenshot of every view, at two window widths and in the
//! light and dark themes.

use std::{collections::BTreeMap, fs, net::SocketAddr, time::Duration};

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    discovery::{Datacenter, Host},
    foreign::Node,
    load::csr,
    oidc::NpmProvider,
    ports::free_address,
    proxy::Proxy,
    round_robin::RoundRobinProxy,
    tokens::team_administrator,
    wan::Wan,
};
use serde_json::{Value, json};

use crate::isolation;

/// Runs a script from its file, so that it can load `browser.js`. Cargo runs tests in the package's directory.
fn run_scenario(node: &Node, script: &str, setup: &Value) {
    let path = fs::canonicalize(format!("foreign/web_ui/{script}")).expect("failed to find the script");
    node.run(&format!("require({})", json!(path)), &[&setup.to_string()]).unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
#[ignore = "run by .ci/full slow"]
fn an_operator_works_with_every_view_in_chromium() {
    let node = Node::with_clients().expect("failed to install the third-party clients");
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let wan = Wan::new(Duration::ZERO);
    let primary = Cluster::builder(3).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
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
    run_scenario(&node, "operator.js", &setup);
}

#[test]
#[ignore = "run by .ci/full slow"]
fn a_person_signs_in_behind_a_load_balancer_and_allows_a_denied_connection_in_chromium() {
    let node = Node::with_clients().expect("failed to install the third-party clients");

    isolation::on_loopback(|| {
        let cluster = Cluster::form(3);
        let mut agent = Agent::new("host-1", &isolation::directory());
        agent.start(Some(&cluster.agent_token("host-1")));
        agent.wait_until_ready();

        let proxy = RoundRobinProxy::start(&cluster.servers);
        let proxy_url = format!("http://{}", proxy.address);
        let groups = json!({ "alice": ["shop", "lab"] });
        let provider = NpmProvider::start(&node, &format!("{proxy_url}/ui/oidc/callback"), &groups)
            .expect("failed to start oidc-provider");

        let servers = cluster.servers.iter().map(|server| json!({ "url": format!("http://{}", server.http) }));
        let setup = json!({
            "servers": Vec::from_iter(servers),
            "proxy": proxy_url,
            "agent": format!("http://{}", agent.http),
            "token": cluster.token,
            "issuer": provider.issuer,
            "method": provider.method("sso"),
        });
        run_scenario(&node, "self_service.js", &setup);
    });
}

#[test]
#[ignore = "run by .ci/full slow"]
fn a_responder_is_warned_of_hidden_data_and_of_an_ending_session_in_chromium() {
    let node = Node::with_clients().expect("failed to install the third-party clients");
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let cluster = Cluster::form(1);
    let agent = Agent::join(&cluster, "host-1", directory.path());

    let setup = json!({
        "servers": [{ "url": format!("http://{}", cluster.any().http) }],
        "agent": format!("http://{}", agent.http),
        "token": cluster.token,
    });
    run_scenario(&node, "limited_session.js", &setup);
}

/// The protocol of a service's application, if it has one.
#[derive(Clone, Copy, PartialEq)]
enum Serves {
    Nothing,
    Tcp,
    Http,
}

/// Proxies whose applications and clients run in the scenario's script.
#[derive(Default)]
struct Mesh {
    proxies: Vec<Proxy>,
    /// The address on which each service's application has to listen.
    applications: BTreeMap<String, SocketAddr>,
    /// The plaintext listener of each pair, by `SOURCE>DESTINATION`.
    upstreams: BTreeMap<String, SocketAddr>,
}

impl Mesh {
    fn start_proxy(&mut self, host: &Host, service: &str, serves: Serves, upstreams: &[&str]) {
        let mut flags = String::new();
        if serves != Serves::Nothing {
            let application = free_address();
            flags += &format!("--listen {} --to {application} --register", free_address());
            if serves == Serves::Http {
                flags += &format!(" --http-port {}", application.port());
            }
            self.applications.insert(service.into(), application);
        }

        for upstream in upstreams {
            let listener = free_address();
            flags += &format!(" --upstream {upstream}={listener}");
            self.upstreams.insert(format!("{service}>{upstream}"), listener);
        }

        self.proxies.push(host.start_proxy(service, &flags));
    }
}

#[test]
#[ignore = "run by .ci/full slow"]
fn the_topology_shows_live_traffic_and_leads_to_the_cause_of_a_failure_in_chromium() {
    let node = Node::with_clients().expect("failed to install the third-party clients");
    let datacenter = Datacenter { cluster: Cluster::form(1) };
    let team = team_administrator(&datacenter.cluster.client());

    // With `inventory`, these make 100 upstreams. They have no instances.
    let backends = Vec::from_iter((1..100).map(|number| format!("backend-{number:02}")));
    let many_upstreams = Vec::from_iter(backends.iter().map(String::as_str).chain(["inventory"]));
    let services: [(&str, Serves, &[&str]); 8] = [
        ("storefront", Serves::Nothing, &["checkout"]),
        ("mobile-api", Serves::Nothing, &["checkout"]),
        ("reports", Serves::Nothing, &["checkout"]),
        ("checkout", Serves::Http, &["payments", "inventory", "orders-db"]),
        ("payments", Serves::Http, &[]),
        ("inventory", Serves::Http, &[]),
        ("orders-db", Serves::Tcp, &[]),
        ("aggregator", Serves::Nothing, &many_upstreams),
    ];

    let host = datacenter.add_host("host-1", &services.map(|(service, ..)| service));
    let mut mesh = Mesh::default();
    for (service, serves, upstreams) in services {
        mesh.start_proxy(&host, service, serves, upstreams);
    }

    // One login cannot have the services of two namespaces.
    let team_host = datacenter.add_host("host-2", &["team/billing", "team/ledger"]);
    mesh.start_proxy(&team_host, "team/billing", Serves::Nothing, &["team/ledger"]);
    mesh.start_proxy(&team_host, "team/ledger", Serves::Http, &[]);

    let setup = json!({
        "servers": [{ "url": format!("http://{}", datacenter.cluster.any().http) }],
        "agent": format!("http://{}", host.agent.http),
        "token": datacenter.cluster.token,
        "administrator": team.token(),
        "applications": mesh.applications,
        "upstreams": mesh.upstreams,
    });
    run_scenario(&node, "live_traffic.js", &setup);
}
