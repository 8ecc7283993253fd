//! An agent forwards many blocking queries, without delaying other tokens or certificate requests.

use std::{
    io::{ErrorKind, Read, Write},
    net::TcpStream,
};

use carrack_tests::{agent::Agent, cluster::Cluster, http, released, tokens, wait};
use serde_json::json;
use tempfile::TempDir;

/// One token gets three quarters of the limit, which is more than the 256 streams of one connection.
const LIMIT: usize = 400;
const ADMITTED: usize = 300;
const SURPLUS: usize = 5;
const HEALTH: &str = "/v1/health/service/web";

fn send_blocking_query(agent: &Agent, token: &str, index: &str) -> TcpStream {
    let mut stream = TcpStream::connect(agent.http).expect("failed to connect to the agent");
    let head = format!("GET {HEALTH}?index={index} HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: {token}\r\n\r\n");

    stream.write_all(head.as_bytes()).expect("failed to send the request");
    stream.set_nonblocking(true).expect("failed to configure the socket");
    stream
}

/// Waits until `count` of the queries have a response, which must have `status`, and removes them.
#[track_caller]
fn wait_for_responses(queries: &mut Vec<TcpStream>, count: usize, status: u16) {
    let remaining = queries.len() - count;
    let is_pending = |stream: &mut TcpStream| {
        let mut start = [0; 12];
        if stream.read(&mut start).is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            return true;
        }

        assert_eq!(String::from_utf8_lossy(&start), format!("HTTP/1.1 {status}"));
        false
    };

    wait::until("the responses", || {
        queries.retain_mut(is_pending);
        wait::holds(queries.len() == remaining, || format!("{} queries are pending", queries.len()))
    });
}

fn check_blocking_queries(cluster: &Cluster) {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut agent = Agent::new("n1", directory.path());
    agent.flags = vec!["--blocking-queries-max".into(), LIMIT.to_string()];
    agent.start(Some(&cluster.agent_token("n1")));
    agent.wait_until_ready();

    let client = agent.client().with_token(&cluster.token);
    let other = http::put(&client, "/v1/acl/token", &json!({ "ServiceIdentities": [{ "ServiceName": "api" }] })).json();
    let current = http::get(&client, HEALTH);
    let index = current.header("x-consul-index").expect("the response has no index");

    let mut queries =
        Vec::from_iter((0..ADMITTED + SURPLUS).map(|_| send_blocking_query(&agent, &cluster.token, index)));
    wait_for_responses(&mut queries, SURPLUS, 429);
    queries.push(send_blocking_query(&agent, tokens::secret(&other), index));

    // The queries wait for the registration, so these requests would fail if they needed one of their streams.
    assert_eq!(http::get(&client, "/v1/agent/connect/ca/leaf/web").status, 200);
    assert_eq!(http::get(&client, HEALTH).status, 200);

    assert_eq!(http::put(&client, "/v1/agent/service/register", &json!({ "Name": "web" })).status, 200);
    wait_for_responses(&mut queries, ADMITTED + 1, 200);
}

#[test]
fn one_token_cannot_use_all_blocking_queries_or_delay_a_certificate() {
    check_blocking_queries(&Cluster::form(1));
}

#[test]
#[ignore = "run by .ci/full slow"]
fn blocking_queries_delay_no_certificate_with_the_servers_of_the_last_release() {
    check_blocking_queries(&Cluster::builder(1).program(&released::carrack()).form());
}
