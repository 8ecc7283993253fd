//! Servers of one datacenter with latency between them, and the default Raft timeouts.

use std::time::Duration;

use carrack_tests::{cluster::Cluster, leaf::leaf_path, server::Start, wait, wan::Wan};

/// Waits until every running server has issued a new certificate, and has served a linearizable read.
fn expect_working(cluster: &Cluster, service: &str) {
    for server in cluster.servers.iter().filter(|server| server.is_running()) {
        let client = server.client().with_token(&cluster.token);
        wait::until(&format!("a certificate from {}", server.name), || client.read(&leaf_path(service)));
        wait::until(&format!("a read at {}", server.name), || client.read("/v1/acl/policies?consistent"));
    }
}

#[test]
fn servers_join_issue_and_fail_over_with_a_round_trip_of_200_ms() {
    let mut cluster = Cluster::builder(3).links(&Wan::new(Duration::from_millis(100))).form();
    expect_working(&cluster, "web");

    let leader = cluster.leader();
    cluster.server(&leader).kill();
    expect_working(&cluster, "db");

    // After a restart of all servers, the first election must also open new peer connections over the slow links.
    cluster.kill_all();
    cluster.servers.iter_mut().for_each(|server| server.start(Start::Again));
    expect_working(&cluster, "api");
}

#[test]
#[ignore = "run by .ci/full slow"]
fn status_reports_latency_without_a_leader_and_its_advice_works() {
    let links = Wan::new(Duration::ZERO);
    let mut cluster = Cluster::builder(2).links(&links).form();

    links.set_delay(Duration::from_millis(600));
    let problem = wait::until("status to report the latency", || {
        let status = cluster.any().status(&cluster.token)?;
        wait::holds(status["Leader"].is_null(), || "there is still a leader".into())?;
        let mut problems = status["Problems"].as_array().into_iter().flatten().filter_map(|problem| problem.as_str());
        problems.find(|problem| problem.contains("latency")).map(str::to_owned).ok_or_else(|| status.to_string())
    });

    let word_after = |text: &str| {
        let (_, rest) =
            problem.split_once(text).unwrap_or_else(|| panic!("`{text}` is missing from the problem: {problem}"));
        rest.split(' ').next().expect("`split` returned no item").to_owned()
    };
    assert!(
        word_after("round-trip time is ").parse::<u32>().expect("the round-trip time is not a number of milliseconds")
            > 250,
        "{problem}"
    );
    assert!(problem.contains("ms to server b"), "{problem}");

    cluster.kill_all();
    for server in &mut cluster.servers {
        server.flags.extend(["--raft-election-timeout-min".into(), word_after("raft.election_timeout_min to ")]);
        server.flags.extend(["--raft-election-timeout-max".into(), word_after("raft.election_timeout_max to ")]);
        server.start(Start::Again);
    }
    expect_working(&cluster, "web");
}
