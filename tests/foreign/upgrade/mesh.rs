//! Agents and proxies of both releases carry traffic, and enforce each change, with servers of both releases.

use std::{fs, net::SocketAddr, path::Path};

use carrack_tests::{
    agent::Agent,
    binary,
    cluster::Cluster,
    command::Carrack,
    discovery::{Datacenter, Host},
    http::Http,
    openssl::openssl,
    ports::free_address,
    proxy::{EchoClient, Proxy, start_echo_server},
    released,
    revocation::{EnforcingAgent, revoke_new_leaf},
    roots,
    rotation::{rotate, wait_until_over},
    steady::SteadyLoad,
    wait,
};
use rustix::process::Signal;
use serde_json::json;

use super::{finish, install, install_everywhere, wait_until_healthy, wait_until_rejected};
use crate::envoy::http_program;

const SERVICES: [&str; 4] = ["api", "batch", "shop", "web"];
/// The number of connections that shows that a load keeps running.
const CONNECTIONS_PER_STEP: u64 = 20;

#[test]
#[ignore = "run by .ci/full upgrade"]
fn agents_and_proxies_lose_no_connection_and_enforce_changes_throughout_an_upgrade() {
    let released = released::carrack();
    let mut datacenter = form(3, &released);
    let mut hosts = ["n1", "n2"].map(|node| datacenter.add_host_running(Some(&released), node, &SERVICES));
    let mut sidecars = hosts.each_ref().map(|host| Sidecars::start(host, Some(&released)));

    install_everywhere(&mut datacenter.cluster, None);
    check_changes(&datacenter, &sidecars);

    finish(&datacenter.cluster);
    check_changes(&datacenter, &sidecars);

    // One host gets new proxies with its old agent, and the other a new agent with its old proxies.
    sidecars[0].upgrade(&hosts[0]);
    upgrade_agent(&datacenter, &mut hosts[1], &mut sidecars);
    check_changes(&datacenter, &sidecars);

    upgrade_agent(&datacenter, &mut hosts[0], &mut sidecars);
    sidecars[1].upgrade(&hosts[1]);
    check_intentions(&datacenter, &sidecars[0]);

    wait_until_healthy(&datacenter.cluster);
    sidecars.iter_mut().for_each(Sidecars::stop_load);
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn an_upgraded_agent_and_its_proxies_enforce_changes_from_servers_of_the_previous_release() {
    let datacenter = form(1, &released::carrack());
    let host = datacenter.add_host("n1", &SERVICES);
    let mut sidecars = [Sidecars::start(&host, None)];

    check_changes(&datacenter, &sidecars);

    wait_until_healthy(&datacenter.cluster);
    sidecars[0].stop_load();
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn agents_of_both_releases_receive_deltas_of_the_revocation_lists_throughout_an_upgrade() {
    let released = released::carrack();
    let mut cluster = Cluster::builder(1).program(&released).form();
    let agents =
        [EnforcingAgent::start(&cluster, "old", Some(&released)), EnforcingAgent::start(&cluster, "new", None)];

    // The first revocation of each step may arrive in a complete list.
    let mut revoked = Vec::new();
    let mut revoke_twice = |cluster: &Cluster| {
        for _ in 0..2 {
            revoked.push(revoke_new_leaf(cluster, &format!("stolen-{}", revoked.len())));
            for agent in &agents {
                for leaf in revoked.iter().rev() {
                    agent.wait_until_revoked(leaf);
                }
            }
        }
    };

    revoke_twice(&cluster);
    install(cluster.server("a"), None);
    revoke_twice(&cluster);

    // Both streams stay open while the level rises.
    finish(&cluster);
    revoke_twice(&cluster);

    for counts in agents.each_ref().map(EnforcingAgent::delta_counts) {
        assert!(matches!(counts, [(3..), (3..), 0]), "expected deltas of both lists and no fallback: {counts:?}");
    }
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn an_agent_keeps_its_registrations_and_revocations_through_an_upgrade_and_a_downgrade() {
    let released = released::carrack();
    let mut cluster = Cluster::builder(1).program(&released).form();
    install(cluster.server("a"), None);

    let directory = tempfile::tempdir().unwrap();
    let mut agent = Agent::new("host", directory.path());
    let join_token = cluster.agent_token("host");
    let client = agent.client().with_token(&cluster.token);
    let mut registered = Vec::new();
    let mut revoked = Vec::new();

    for (id, program) in [("web-1", Some(&released)), ("web-2", None), ("web-3", Some(&released))] {
        agent.program = program.cloned();
        agent.start(Some(&join_token));
        agent.wait_until_ready();

        let service = json!({ "ID": id, "Name": "web", "Port": 8080, "Check": { "TTL": "1h" } });
        wait::until("the registration", || {
            let response = client.send("PUT", "/v1/agent/service/register", Some(&service))?;
            wait::holds(response.status == 200, || response.body)
        });
        registered.push(id);

        // Each report replaces all instances of the agent, so the catalog would lose an unreadable registration.
        wait::until("the catalog to list every instance", || {
            let instances = client.read("/v1/catalog/service/web")?;
            let ids = instances.as_array().into_iter().flatten().map(|instance| &instance["ServiceID"]);
            wait::holds(ids.eq(&registered), || instances.to_string())
        });

        revoked.push(revoke_new_leaf(&cluster, id));
        for leaf in &revoked {
            wait_until_rejected(&client, leaf);
        }
        assert!(agent.stop(), "{}", agent.log());
    }
}

/// Forms a datacenter in which `api` may connect to `web`, also through the prepared query `blue`.
fn form(size: usize, program: &Path) -> Datacenter {
    let datacenter = Datacenter { cluster: Cluster::builder(size).program(program).form() };
    datacenter.run("intention create --allow api web");

    let query = json!({ "Name": "blue", "Service": { "Service": "web", "Tags": ["blue"] } });
    let response = datacenter.cluster.client().send("POST", "/v1/query", Some(&query)).expect("no response");
    assert_eq!(response.status, 200, "{}", response.body);
    datacenter
}

/// The proxies of one host. `api` keeps connecting to the instances of `web` on all hosts. `batch` connects only to this
/// host's `web` and `shop`, and is the subject of the changes.
struct Sidecars {
    load: Option<SteadyLoad>,
    /// The upstreams of `api`: `web` by name, and through the query.
    api_upstreams: [SocketAddr; 2],
    proxies: [Proxy; 4],
    /// The application's port, which an intention can name.
    web_port: u16,
    web_listener: SocketAddr,
    batch_to_web: SocketAddr,
    batch_to_shop: SocketAddr,
}

impl Sidecars {
    fn start(host: &Host, program: Option<&Path>) -> Self {
        let start = |service: &str, flags: String| {
            let arguments = ["proxy", "--service", service].into_iter().chain(flags.split_whitespace());
            let command = Carrack::of(program.unwrap_or_else(|| binary::carrack()), arguments);

            let proxy = Proxy::start_command(command, service, &host.socket);
            proxy.wait_for_log("proxy of");
            proxy
        };

        let web = start_echo_server();
        let shop = http_program(free_address(), "hello");
        let [web_listener, shop_listener, by_name, by_query, batch_to_web, batch_to_shop] =
            [(); 6].map(|()| free_address());
        let proxies = [
            start("web", format!("--listen {web_listener} --to {web} --register --tag blue")),
            start("shop", format!("--listen {shop_listener} --to {shop} --http-port {}", shop.port())),
            start("api", format!("--upstream web={by_name} --upstream query:blue={by_query}")),
            start(
                "batch",
                format!("--upstream web={batch_to_web}@{web_listener} --upstream shop={batch_to_shop}@{shop_listener}"),
            ),
        ];

        let api_upstreams = [by_name, by_query];
        let mut sidecars = Self {
            load: None,
            api_upstreams,
            proxies,
            web_port: web.port(),
            web_listener,
            batch_to_web,
            batch_to_shop,
        };
        sidecars.start_load();
        sidecars
    }

    fn start_load(&mut self) {
        let upstreams = self.api_upstreams;
        let connect = move || upstreams.into_iter().try_for_each(|upstream| EchoClient::connect(upstream).map(drop));

        wait::until("the first connections", connect);
        self.load = Some(SteadyLoad::start(connect));
    }

    /// Asserts that no connection has failed.
    fn stop_load(&mut self) {
        self.load.take().expect("the load is not running").expect_no_failure();
    }

    /// Starts the proxies of the build under test, and then stops the previous ones.
    fn upgrade(&mut self, host: &Host) {
        let mut previous = std::mem::replace(self, Self::start(host, None));
        previous.stop_load();

        for mut proxy in previous.proxies {
            proxy.signal(Signal::TERM);
            proxy.wait_for_successful_exit();
        }
    }

    fn wait_for_connection(&self) -> EchoClient {
        wait::until("batch to reach web", || EchoClient::connect(self.batch_to_web))
    }
}

/// The load pauses meanwhile, because a proxy rejects the connections that await a decision when its agent stops.
fn upgrade_agent(datacenter: &Datacenter, host: &mut Host, all_sidecars: &mut [Sidecars]) {
    all_sidecars.iter_mut().for_each(Sidecars::stop_load);

    host.agent.program = None;
    host.restart_agent(&[]);
    datacenter.wait_for_health("web", &["passing", "passing"]);

    all_sidecars.iter_mut().for_each(Sidecars::start_load);
}

fn check_changes(datacenter: &Datacenter, all_sidecars: &[Sidecars]) {
    for sidecars in all_sidecars {
        check_intentions(datacenter, sidecars);
    }
    check_revocation(datacenter, all_sidecars);
    check_rotation(datacenter, all_sidecars);

    for sidecars in all_sidecars {
        sidecars.load.as_ref().expect("the load is not running").wait_for(CONNECTIONS_PER_STEP);
    }
}

/// Checks an intention for a service, one for a port, and one with HTTP rules.
fn check_intentions(datacenter: &Datacenter, sidecars: &Sidecars) {
    datacenter.run("intention create --allow batch web");
    let open = sidecars.wait_for_connection();

    datacenter.run(&format!("intention create --deny batch web:{}", sidecars.web_port));
    expect_reset(open);
    assert!(EchoClient::connect(sidecars.batch_to_web).is_err(), "the proxy allows the denied port");

    datacenter.run(&format!("intention delete batch web:{}", sidecars.web_port));
    let open = sidecars.wait_for_connection();
    datacenter.run("intention create --deny batch web");
    expect_reset(open);

    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let rules_file = directory.path().join("rules.json");
    for (allowed, denied) in [("/a", "/b"), ("/b", "/a")] {
        let rules = json!([{ "Action": "allow", "HTTP": { "PathPrefix": allowed } }]);
        fs::write(&rules_file, rules.to_string()).expect("failed to write the rules");
        datacenter.run(&format!("intention create --permissions {} batch shop", rules_file.display()));

        wait::until(&format!("the proxy to allow only {allowed}"), || {
            let status = |path| Http::new(sidecars.batch_to_shop).send("GET", path, None).map(|reply| reply.status);
            let statuses = [status(allowed)?, status(denied)?];
            wait::holds(statuses == [200, 403], || format!("{statuses:?}"))
        });
    }
}

/// A revocation resets the open connections, and the agents then replace the certificates.
fn check_revocation(datacenter: &Datacenter, all_sidecars: &[Sidecars]) {
    datacenter.run("intention create --allow batch web");
    let connections: Vec<_> = all_sidecars.iter().map(Sidecars::wait_for_connection).collect();

    let trust_domain = datacenter.run("ca roots --field TrustDomain");
    datacenter.run(&format!("leaf revoke --spiffe-id spiffe://{}/ns/default/dc/dc1/svc/batch", trust_domain.trim()));

    for (open, sidecars) in connections.into_iter().zip(all_sidecars) {
        expect_reset(open);
        sidecars.wait_for_connection();
    }
}

/// After a rotation, each proxy of `web` presents a certificate that OpenSSL verifies with only the new root.
fn check_rotation(datacenter: &Datacenter, all_sidecars: &[Sidecars]) {
    let cluster = &datacenter.cluster;
    let previous_root = roots::active_id(cluster);
    assert_eq!(wait_until_over(cluster, rotate(cluster, &[])), "finished");
    assert_ne!(roots::active_id(cluster), previous_root);

    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let root_file = directory.path().join("root.pem").display().to_string();
    fs::write(&root_file, roots::active_pem(&cluster.client())).expect("failed to write the root");

    for sidecars in all_sidecars {
        let address = sidecars.web_listener.to_string();
        wait::until("a certificate under the new root", || {
            let (_, output) = openssl(&["s_client", "-brief", "-CAfile", &root_file, "-connect", &address]);
            wait::holds(output.contains("Verification: OK"), || output)
        });
    }
}

#[track_caller]
fn expect_reset(mut open: EchoClient) {
    let result = open.receive_line();
    assert!(result.as_ref().is_err_and(|error| error.contains("reset")), "{result:?}");
}
