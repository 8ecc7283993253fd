//! HTTP clients send requests through Envoy and `carrack proxy`, on new and on keep-alive connections, while the hosts
//! of their upstream vanish and return. A vanished host drops every packet, so it neither refuses nor resets anything.

use std::{
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, Weak},
    thread,
    time::Duration,
};

use carrack_tests::{
    cluster::Cluster,
    discovery::{Datacenter, Host},
    foreign::Python,
    ports::free_address,
    wait,
};

use super::faults::{launcher, sent_by, set_firewall};
use crate::{
    envoy::{
        catalog::{register_sidecar, start_envoy},
        keep_alive::{PooledClient, keep_alive_program},
    },
    isolation,
};

/// The number of instances that vanish together.
const CROWD_SIZE: usize = 10;
/// A request that was sent to a vanished host fails only after this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const REQUEST_PAUSE: Duration = Duration::from_millis(200);
/// The number of consecutive responses from which the test concludes that a client has moved.
const SETTLED_AFTER: usize = 25;
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);

/// The requests of one client since the last report.
#[derive(Default)]
struct Tally {
    /// The application that sent each response.
    responders: Vec<String>,
    failures: Vec<String>,
    slowest_response: Duration,
}

/// A thread that sends one request after another, until the client is dropped.
struct Client {
    name: String,
    tally: Arc<Mutex<Tally>>,
}

impl Client {
    fn start(sidecar: &str, address: SocketAddr, reuses_connections: bool) -> Self {
        let tally = Arc::default();
        let shared_tally = Arc::downgrade(&tally);
        thread::spawn(move || send_requests(address, reuses_connections, &shared_tally));

        let kind = if reuses_connections { "keep-alive" } else { "new" };
        Self { name: format!("{sidecar}, {kind} connections"), tally }
    }

    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().expect("a client panicked")
    }

    fn wait_to_reach(&self, application: &str) {
        wait::until_within(&format!("{} to reach {application}", self.name), SETTLE_TIMEOUT, || {
            let tally = self.tally();
            let streak = tally.responders.iter().rev().take_while(|responder| *responder == application).count();
            wait::holds(streak >= SETTLED_AFTER, || format!("{:?}; {:?}", tally.responders.last(), tally.failures))
        });
    }
}

fn send_requests(address: SocketAddr, reuses_connections: bool, shared_tally: &Weak<Mutex<Tally>>) {
    let mut client = PooledClient::new(address, REQUEST_TIMEOUT);

    while let Some(tally) = shared_tally.upgrade() {
        if !reuses_connections {
            client = PooledClient::new(address, REQUEST_TIMEOUT);
        }
        let started = wait::now();
        let result = client.get("/", "");

        let mut tally = tally.lock().expect("the test panicked");
        match result {
            Ok(response) if response.status == 200 => {
                tally.responders.push(response.body);
                tally.slowest_response = tally.slowest_response.max(started.elapsed());
            }
            failure => tally.failures.push(format!("{failure:?}")),
        }
        drop(tally);

        thread::sleep(REQUEST_PAUSE);
    }
}

/// Waits until every client reaches `application`, and reports the requests since the previous call.
#[expect(clippy::print_stdout, reason = "the report is part of the test's output")]
fn expect_move(clients: &[Client], event: &str, application: &str, failures_max: usize) {
    clients.iter().for_each(|client| client.wait_to_reach(application));

    println!("{event}:");
    let mut excess_failures = Vec::new();
    for client in clients {
        let Tally { responders, failures, slowest_response } = std::mem::take(&mut *client.tally());
        let total = responders.len() + failures.len();
        println!(
            "  {}: {} of {total} requests failed; slowest response: {slowest_response:.1?}",
            client.name,
            failures.len()
        );

        if failures.len() > failures_max {
            excess_failures.push((&client.name, failures));
        }
    }
    assert!(excess_failures.is_empty(), "{event}: {excess_failures:#?}");
}

/// Adds a host for `web`, and returns it with the firewall rule that cuts off its agent.
fn add_web_host(datacenter: &Datacenter, directory: &Path, number: usize) -> (Host, String) {
    let mut host = datacenter.add_host(&format!("web-{number}"), &["web"]);
    assert!(host.agent.stop());

    host.agent.program = Some(launcher(directory, number));
    host.agent.start(None);
    host.agent.wait_until_ready();
    (host, format!("{} drop; ", sent_by(number)))
}

/// Returns the firewall rules that cut off the sidecars at these addresses.
fn drop_rules(addresses: &[SocketAddr]) -> String {
    let ports = addresses.iter().map(SocketAddr::port);
    ports.map(|port| format!("tcp dport {port} drop; tcp sport {port} drop; ")).collect()
}

#[test]
#[ignore = "run by .ci/full chaos"]
fn clients_of_both_sidecars_lose_one_request_at_most_when_hosts_vanish() {
    Python::with_clients().expect("failed to install the third-party clients");
    isolation::on_loopback(run_scenario);
}

fn run_scenario() {
    let dc1 = Datacenter::form();
    let dc2 = Datacenter { cluster: Cluster::builder(1).secondary("dc2", &dc1.cluster).form() };
    let [remote_address, survivor_address, envoy_upstream, proxy_upstream] = [(); 4].map(|()| free_address());

    let remote_host = dc2.add_host("remote", &["web"]);
    let flags = format!("--listen {remote_address} --to {} --http-connection-age 2s", keep_alive_program("remote"));
    let _remote = start_envoy(&remote_host, "web", &flags);

    let (crowd_host, crowd_agent) = add_web_host(&dc1, &isolation::directory(), 0);
    let crowd_addresses = [(); CROWD_SIZE].map(|()| free_address());
    let program = keep_alive_program("crowd");
    let _crowd = crowd_addresses
        .map(|address| crowd_host.start_proxy("web", &format!("--listen {address} --to {program} --register")));
    dc1.wait_for_health("web", &["passing"; CROWD_SIZE]);

    let api_host = dc1.add_host("api", &["api"]);
    let upstream = |listen| format!("--upstream web={listen}@dc1/catalog@dc2/{remote_address}");
    let envoy_flags = |listen| format!("{} --http-addr {}", upstream(listen), api_host.agent.http);
    let _envoy = start_envoy(&api_host, "api", &envoy_flags(envoy_upstream));
    let _proxy = api_host.start_proxy("api", &upstream(proxy_upstream));

    let mut clients = Vec::new();
    for (sidecar, address) in [("Envoy", envoy_upstream), ("carrack proxy", proxy_upstream)] {
        wait::until("a local response", || wait::holds(crate::envoy::get(address)? == "crowd", String::new));
        clients.extend([false, true].map(|reuses_connections| Client::start(sidecar, address, reuses_connections)));
    }
    expect_move(&clients, "no fault", "crowd", 0);

    // The keep-alive clients are already connected, so they are on the host that vanishes first.
    let (survivor_host, survivor_agent) = add_web_host(&dc1, &isolation::directory(), 1);
    let program = keep_alive_program("survivor");
    let _survivor = start_envoy(&survivor_host, "web", &format!("--listen {survivor_address} --to {program}"));
    register_sidecar(&dc1, &survivor_host, survivor_address, program);
    dc1.wait_for_health("web", &["passing"; CROWD_SIZE + 1]);

    // A client loses the request that it has sent on an open connection.
    let crowd = drop_rules(&crowd_addresses) + &crowd_agent;
    set_firewall(&crowd);
    expect_move(&clients, "all but one local instance vanish", "survivor", 1);

    let local = format!("{crowd}{survivor_agent}{}", drop_rules(&[survivor_address]));
    set_firewall(&local);
    expect_move(&clients, "the last local instance vanishes", "remote", 1);

    // Like the configurations of earlier releases, this Envoy has only the catalog's health to avoid dead addresses.
    dc1.wait_for_health("web", &["unconfirmed"; CROWD_SIZE + 1]);
    let unchecked_upstream = free_address();
    let flags = envoy_flags(unchecked_upstream) + " --upstream-check-interval 0s";
    let unchecked = start_envoy(&api_host, "api", &flags);
    unchecked.wait_for_count("upstream_web@dc1.membership_degraded", CROWD_SIZE as u64 + 1);

    clients.push(Client::start("Envoy without health checks", unchecked_upstream, false));
    expect_move(&clients, "the local instances are unconfirmed", "remote", 0);
    clients.pop();
    assert_eq!(unchecked.count("upstream_web@dc1.upstream_cx_total"), Ok(0));

    set_firewall(&format!("{crowd}{survivor_agent}{}", drop_rules(&[remote_address])));
    expect_move(&clients, "dc2 vanishes, and an unconfirmed instance returns without its agent", "survivor", 1);

    set_firewall(&local);
    expect_move(&clients, "dc2 returns, and that instance vanishes", "remote", 1);

    set_firewall(&(survivor_agent + &drop_rules(&[survivor_address])));
    expect_move(&clients, "the first host returns", "crowd", 0);
}
