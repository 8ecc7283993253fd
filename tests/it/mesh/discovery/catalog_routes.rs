//! Consul's catalog and health routes work through an agent, and never return an empty list because of an outage.

use carrack_tests::{cluster::Cluster, discovery::Datacenter, http::Http, server::Start, wait};

/// The request that Consul's built-in proxy sends for each upstream connection.
const UPSTREAM: &str = "/v1/health/connect/web?connect=true&passing=1&stale=";

fn wait_for_status(client: &Http) -> u16 {
    wait::until("a response", || client.send("GET", UPSTREAM, None)).status
}

#[test]
fn a_read_during_an_outage_is_stale_or_unavailable() {
    let mut datacenter = Datacenter { cluster: Cluster::form(2) };
    let host = datacenter.add_host("n1", &["web"]);
    let instance = host.start_instance("web", "one");
    datacenter.wait_for_health("web", &["passing"]);
    datacenter.cluster.wait_until_caught_up();

    let cluster = &mut datacenter.cluster;
    let agent = host.agent.client().with_token(&cluster.token);
    let server = cluster.servers[0].client().with_token(&cluster.token);
    let read_port = |client: &Http| client.read(UPSTREAM).expect("the read failed")[0]["Service"]["Port"].clone();
    assert_eq!(read_port(&agent), instance.address.port());
    assert_eq!(read_port(&server), instance.address.port());

    cluster.servers[1].kill();
    assert_eq!(read_port(&server), instance.address.port(), "a server without a quorum serves its last state");

    cluster.servers[0].kill();
    assert_eq!(wait_for_status(&agent), 503);

    cluster.servers[0].start(Start::Again);
    wait::until("the server to start", || server.read("/v1/carrack/openapi.json"));
    assert_eq!(wait_for_status(&server), 503, "a restarted server must catch up first");
}
