//! Upstreams whose addresses Envoy gets from the catalog, through the agent's endpoint discovery service (EDS).

use std::{collections::BTreeSet, net::SocketAddr};

use carrack_tests::{
    discovery::{Application, Datacenter, Host, federation::Federation, read_name},
    ports::free_address,
    server::Start,
    wait,
};
use serde_json::json;

use super::Envoy;

/// The number of consecutive connections from which a test concludes which instances Envoy uses.
const SAMPLE_SIZE: usize = 8;

#[track_caller]
pub(crate) fn start_envoy(host: &Host, service: &str, flags: &str) -> Envoy {
    Envoy::start(&host.socket, service, &Vec::from_iter(flags.split_whitespace()), |_| {})
}

/// Returns the applications that several connections reach. Fails if any connection fails.
fn sample(upstream: SocketAddr) -> Result<BTreeSet<String>, String> {
    (0..SAMPLE_SIZE).map(|_| read_name(upstream)).collect()
}

#[track_caller]
fn wait_to_reach(envoy: &Envoy, upstream: SocketAddr, expected: &[&str]) {
    wait::until(&format!("connections to reach {expected:?}"), || {
        let reached = sample(upstream).map_err(|error| format!("{error}\n{}", envoy.log()))?;
        wait::holds(reached.iter().eq(expected), || format!("{reached:?}\n{}", envoy.log()))
    });
}

/// Starts an Envoy for `web` in front of `application`, and registers both through Consul's agent route.
fn start_registered_envoy(datacenter: &Datacenter, host: &Host, application: &Application) -> Envoy {
    let listen = free_address();
    // The application sends its name without waiting for the client.
    let flags = format!("--listen {listen} --to {} --protocol tcp --insecure-server-first", application.address);
    let envoy = start_envoy(host, "web", &flags);

    register_sidecar(datacenter, host, listen, application.address);
    envoy
}

/// Registers an application as `web`, with a sidecar at `listen`.
pub(crate) fn register_sidecar(datacenter: &Datacenter, host: &Host, listen: SocketAddr, application: SocketAddr) {
    let service = json!({
        "Name": "web",
        "Address": listen.ip().to_string(),
        "Port": application.port(),
        "Connect": { "SidecarService": { "Port": listen.port() } },
    });
    let client = host.agent.client().with_token(&datacenter.cluster.token);
    let response = client.send("PUT", "/v1/agent/service/register", Some(&service)).expect("no response");
    assert_eq!(response.status, 200, "{}", response.body);
}

#[test]
fn envoy_follows_instances_and_keeps_them_during_an_outage() {
    let mut datacenter = Datacenter::form();
    let web_host = datacenter.add_host("n1", &["web"]);
    let mut api_host = datacenter.add_host("n2", &["api"]);
    let upstream = free_address();
    let api = start_envoy(&api_host, "api", &format!("--upstream web={upstream}"));

    let application = Application::start("envoy");
    let web = start_registered_envoy(&datacenter, &web_host, &application);
    wait_to_reach(&api, upstream, &["envoy"]);
    let _second = web_host.start_instance("web", "proxy");
    wait_to_reach(&api, upstream, &["envoy", "proxy"]);

    datacenter.cluster.kill_all();
    sample(upstream).expect("a connection failed while all servers were down");

    let agent_requests = "cluster.carrack_agent.upstream_rq_total";
    api_host.agent.kill();
    sample(upstream).expect("a connection failed while the agent was down");
    let requests_before = api.count(agent_requests).unwrap();
    api_host.agent.start(None);
    // Envoy has two SDS streams and one EDS stream.
    api.wait_for_count(agent_requests, requests_before + 3);
    sample(upstream).expect("a connection failed after the agent restarted");

    datacenter.cluster.servers[0].start(Start::Again);
    drop(web);
    // Retries hide a dead address, so only the cluster's size shows that Envoy has subscribed again.
    wait::until("Envoy to remove the killed instance", || {
        let addresses = api.count("cluster.upstream_web.membership_total")?;
        assert_ne!(addresses, 0, "the outage emptied Envoy's list");
        wait::holds(addresses == 1, || api.log())
    });
    wait_to_reach(&api, upstream, &["proxy"]);
    assert_eq!(api.count("update_rejected"), Ok(0));
}

#[test]
#[ignore = "run by .ci/full slow"]
fn envoy_fails_over_through_registered_gateways_despite_a_refused_upstream() {
    let federation = Federation::form(&["api", "web"]);
    let mut local = federation.dc1.host.start_instance("web", "local");
    let _remote = federation.dc2.host.start_instance("web", "remote");

    let [failover, only_dc2, refused] = [(); 3].map(|()| free_address());
    let flags = format!(
        "--upstream web={failover}@dc1,dc2/catalog --upstream web={only_dc2}@dc2/catalog --upstream shop/db={refused} \
         --trust-domain {}",
        federation.trust_domain
    );
    let api = start_envoy(&federation.dc1.host, "api", &flags);
    wait_to_reach(&api, only_dc2, &["remote"]);
    wait_to_reach(&api, failover, &["local"]);
    wait::until("Envoy to log the missing policy", || wait::holds(api.log().contains("service:read"), || api.log()));

    local.application.stop();
    wait_to_reach(&api, failover, &["remote"]);
    local.application.listen();
    wait_to_reach(&api, failover, &["local"]);

    drop(local);
    wait_to_reach(&api, failover, &["remote"]);
}
