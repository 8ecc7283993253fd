//! An agent's lifecycle: configuration reloads, shutdown with pending queries, cloned hosts and connection limits.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
};

use carrack_tests::{
    agent::Agent, cluster::Cluster, directory::copy_directory, http::get, leaf::expect_leaf, ports::free_address,
    proxy::Proxy, roots::ROOTS, wait,
};
use tempfile::TempDir;

#[test]
fn a_reload_applies_log_settings_and_keeps_the_agent_running() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let configuration = directory.path().join("agent.toml");
    fs::write(&configuration, "[log]\nlevel = \"warn\"\n").expect("failed to write the configuration file");
    let mut agent = Agent::new("n1", directory.path());
    agent.flags = vec!["--config".into(), configuration.display().to_string()];
    agent.start(Some(&cluster.agent_token("n1")));
    agent.wait_until_ready();

    for (text, message) in [
        ("[log]\nlevel = \"info\"\n", "SIGHUP: reloaded the configuration"),
        ("[log]\nlevel = \"info\"\nformat = \"json\"\n", "\"log.format\""),
        ("[log]\nlevel = \"=,,[\"\n", "keeping the current settings"),
    ] {
        fs::write(&configuration, text).expect("failed to write the configuration file");
        agent.send_sighup();
        wait::until("the reload to be logged", || wait::holds(agent.log().contains(message), || agent.log()));
    }

    expect_leaf(&agent.client().with_token(&cluster.token), "web");
    assert!(agent.stop(), "the agent did not exit successfully");
}

#[test]
fn a_blocking_query_gets_a_response_when_the_agent_stops() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut agent = Agent::join(&cluster, "n1", directory.path());
    let client = agent.client().with_token(&cluster.token);
    expect_leaf(&client, "web");

    // The agent starts a pipelined request as soon as it has responded to the previous one. The first response
    // therefore shows that the blocking query behind it is pending.
    let request = |path: &str| {
        format!("GET {path} HTTP/1.1\r\nHost: {}\r\nX-Consul-Token: {}\r\n\r\n", agent.http, cluster.token)
    };
    let requests = request(ROOTS) + &request(&format!("{ROOTS}?index=999999&wait=5m"));
    let mut connection = TcpStream::connect(agent.http).expect("failed to connect to the agent");
    connection.write_all(requests.as_bytes()).expect("failed to send the requests");
    connection.peek(&mut [0]).expect("failed to receive the first response");

    assert!(agent.stop(), "the agent did not exit successfully");

    let mut responses = String::new();
    connection.read_to_string(&mut responses).expect("failed to read the agent's responses");
    assert!(responses.starts_with("HTTP/1.1 200 "), "{responses}");
    assert!(responses.contains("HTTP/1.1 503 ") && responses.contains("is shutting down; retry"), "{responses}");
}

#[test]
fn an_agent_reports_that_another_host_joined_with_its_name() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let first = Agent::join(&cluster, "ubuntu", directory.path());

    let output = cluster.carrack(&["token", "agent", "--node", "ubuntu"]).expect_output();
    assert!(output.contains("Warning: an agent named `ubuntu` already joined at"), "{output}");
    let mut second = Agent::new("second", directory.path());
    second.start(Some(&cluster.agent_token("ubuntu")));
    second.wait_until_ready();

    let named = "another host has joined as `ubuntu` at";
    wait::until("the first agent to report the duplicate name", || {
        let response = first.client().send("GET", "/readyz", None)?;
        wait::holds(response.status == 503 && response.body.contains(named), || response.body.clone())
    });
    let is_error = |line: &str| line.contains("ERROR") && line.contains(named);
    wait::until("the error to be logged", || wait::holds(first.log().lines().any(is_error), || first.log()));

    let server = cluster.any().log();
    assert!(server.contains("an agent has joined under the name of a running agent"), "{}", cluster.any().log_tail());
}

#[test]
fn the_leaves_of_a_host_and_of_its_clone_both_count() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut first = Agent::join(&cluster, "web-1", directory.path());
    first.kill();
    let mut clone = Agent::new("clone", directory.path());
    copy_directory(&first.data_directory(), &clone.data_directory());
    for agent in [&mut first, &mut clone] {
        agent.start(None);
        agent.wait_until_ready();
    }

    let current =
        || cluster.any().status(&cluster.token).expect("failed to read the server's status")["CurrentLeaves"].as_u64();
    let before = current().expect("the status has no CurrentLeaves count");
    for agent in [&first, &clone] {
        expect_leaf(&agent.client().with_token(&cluster.token), "web");
    }
    assert_eq!(current(), Some(before + 2), "expected one current leaf for each of the two agents");
}

#[test]
fn a_port_at_its_connection_limit_serves_health_checks_and_logs_the_limit() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut agent = Agent::new("n1", directory.path());
    agent.flags = vec!["--http-connections".into(), "16".into()];
    agent.start(Some(&cluster.agent_token("n1")));
    agent.wait_until_ready();

    // Each connection presents a token, because the agent evicts unauthenticated connections at the limit.
    let request =
        format!("GET /v1/agent/self HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: {}\r\n\r\n", cluster.token);
    let connect = || {
        let mut connection = TcpStream::connect(agent.http).expect("failed to connect to the agent");
        connection.write_all(request.as_bytes()).expect("failed to send the request");
        let bytes_read = connection.read(&mut [0; 64]).expect("failed to read the agent's response");
        assert!(bytes_read > 0, "the agent closed the connection without a response");
        connection
    };
    let mut idle: Vec<TcpStream> = (0..16).map(|_| connect()).collect();

    let fresh = wait::until("the port to reach its connection limit", || {
        // The readiness check's connection may still count against the connection limit, so keep adding connections.
        idle.push(connect());
        let fresh = agent.client();
        let response = fresh.send("GET", ROOTS, None)?;
        let is_full = response.status == 503 && response.body.contains("has reached its connection limit");
        wait::holds(is_full, || format!("{} {}", response.status, response.body)).map(|()| fresh)
    });

    assert_eq!(get(&fresh, "/livez").status, 200);
    assert_eq!(get(&fresh, "/readyz").status, 200);
    let message = "the port rejects new connections until some close";
    assert!(agent.log().lines().any(|line| line.contains(message) && line.contains("16")), "{}", agent.log());

    drop(idle);
    wait::until("the port to accept requests again", || {
        let response = fresh.send("GET", ROOTS, None)?;
        wait::holds(response.status == 200, || format!("{} {}", response.status, response.body))
    });
}

#[test]
fn a_leaving_agent_ends_only_its_own_logins_and_certificates() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let selector = format!("--selector=unix.uid == {}", rustix::process::getuid().as_raw());
    let rule = ["acl", "binding-rule", "create", "--method=unix", "--bind-type=service", "--bind-name=web", &selector];
    cluster.carrack(&rule).expect_output();

    let [(mut leaving, _first_proxy), _staying] = ["n1", "n2"].map(|node| {
        let socket = directory.path().join(format!("{node}.sock"));
        let mut agent = Agent::new(node, directory.path());
        agent.flags = vec!["--leave-on-stop".into(), format!("--listen-socket={}", socket.display())];
        agent.start(Some(&cluster.agent_token(node)));
        agent.wait_until_ready();

        let flags = ["--listen", &free_address().to_string(), "--to", &free_address().to_string()];
        (agent, Proxy::start("web", &socket, &flags))
    });

    let client = cluster.client();
    let expect_count = |path: &str, text: &str, count: usize| {
        wait::until(&format!("{count} times {text}"), || {
            let listed = client.read(path)?.to_string();
            wait::holds(listed.matches(text).count() == count, || listed)
        });
    };
    let in_use = "/v1/carrack/leaves?usage=in-use";
    expect_count(in_use, "/svc/web", 2);

    // A restart does not end the use of the first certificate.
    leaving.kill();
    leaving.start(None);
    leaving.wait_until_ready();
    expect_count(in_use, "/svc/web", 3);
    expect_leaf(&leaving.client().with_token(&cluster.token), "db");

    assert!(leaving.stop(), "the agent did not exit successfully");
    expect_count(in_use, "agent n1 slot", 0);
    expect_count(in_use, "agent n2 slot", 2);
    expect_count("/v1/acl/tokens", r#""AuthMethod":"unix""#, 1);
    assert!(cluster.carrack(&["leaf", "list", "--service=db"]).expect_output().contains("released"));
}
