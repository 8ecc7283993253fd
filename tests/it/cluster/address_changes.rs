//! Servers restart at new addresses, even all at once. They report the addresses that they try, and one
//! `--server-address` reconnects them.

use carrack_raft::engine::{Engine as _, SledEngine, Slot};
use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    ports::free_address,
    server::{Server, Start},
    status::wait_for_problem_on,
    tokens, wait,
};
use tempfile::TempDir;

/// Assigns new ports to a stopped server.
fn assign_new_ports(server: &mut Server) {
    (server.raft, server.grpc, server.wan) = (free_address(), free_address(), free_address());
}

fn add_server_address(server: &mut Server, other: &str) {
    server.flags.extend(["--server-address".to_owned(), other.to_owned()]);
}

/// Opens the Raft log of a stopped server.
fn log_of(server: &Server) -> SledEngine {
    SledEngine::open(&server.data_directory().join("log")).expect("failed to open the Raft log")
}

fn start_all(cluster: &mut Cluster) {
    cluster.servers.iter_mut().for_each(|server| server.start(Start::Again));
}

fn wait_until_recorded(cluster: &Cluster) {
    for observer in &cluster.servers {
        wait::until(&format!("{} to record every server's new address", observer.name), || {
            let members = observer.client().with_token(&cluster.token).read("/v1/carrack/members?stale")?;
            let is_recorded = |server: &Server| {
                let raft = server.raft.to_string();
                let grpc = server.grpc.to_string();
                let mut members = members.as_array().into_iter().flatten();
                members.any(|member| member["RaftAddress"] == raft.as_str() && member["GrpcAddress"] == grpc.as_str())
            };
            wait::holds(cluster.servers.iter().all(is_recorded), || members.to_string())
        });
    }
}

#[test]
fn servers_that_all_moved_report_it_and_reconnect_through_server_address() {
    let mut cluster = Cluster::form(3);
    let token = cluster.token.clone();
    let raft = cluster.servers[0].raft;
    let grpc = cluster.servers[1].grpc;

    for server in &mut cluster.servers {
        server.stop();
        assign_new_ports(server);
    }
    start_all(&mut cluster);

    let reported = wait_for_problem_on(&cluster.servers[0], &token, "task_failing", "this server knows no leader");
    let own = format!("This server is recorded at {raft}, and configured to be at {}.", cluster.servers[0].raft);
    let other = format!("b is recorded at {grpc}, but does not respond there");
    for words in [own.as_str(), other.as_str(), "`--server-address HOST[:8503]`", "Keep every data directory"] {
        assert!(reported.contains(words), "expected `{words}` in the reported problem: {reported}");
    }

    wait::until("the log to report the unreachable address", || {
        wait::holds(cluster.servers[0].log().contains(&other), || cluster.servers[0].log_tail())
    });
    for server in &cluster.servers {
        let log = server.log();
        assert!(!log.contains("empty data directory") && !log.contains("rejoin"), "{}", server.log_tail());
    }

    // Two servers get the first server's new address. The first server gets no address.
    let first = cluster.servers[0].grpc.to_string();
    cluster.kill_all();
    let committed = |server| {
        log_of(server)
            .get(Slot::Committed)
            .expect("failed to read the Raft log")
            .expect("the Raft log has no commit index")
    };
    let committed: Vec<Vec<u8>> = cluster.servers.iter().map(committed).collect();

    cluster.servers[1..].iter_mut().for_each(|server| add_server_address(server, &first));
    start_all(&mut cluster);
    cluster.servers.iter_mut().for_each(Server::wait_until_ready);
    wait_until_recorded(&cluster);

    // The new addresses are now in the Raft log, so `--server-address` is no longer needed, even after a crash that
    // loses the latest commit index.
    cluster.kill_all();
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("failed to start the Tokio runtime");
    for (server, committed) in cluster.servers.iter().zip(committed) {
        let mut log = log_of(server);
        log.put(Slot::Committed, &committed).expect("failed to write to the Raft log");
        runtime.block_on(log.sync()).expect("failed to sync the Raft log");
    }
    cluster.servers[1..].iter_mut().for_each(|server| server.flags.clear());
    start_all(&mut cluster);
    cluster.servers.iter_mut().for_each(Server::wait_until_ready);
    cluster.issuance_logs();
}

#[test]
fn two_moved_servers_find_each_other_through_the_third() {
    let mut cluster = Cluster::form(3);
    for server in &mut cluster.servers {
        server.stop();
    }
    cluster.servers[1..].iter_mut().for_each(assign_new_ports);
    start_all(&mut cluster);

    cluster.servers.iter_mut().for_each(Server::wait_until_ready);
    wait_until_recorded(&cluster);
    cluster.issuance_logs();
}

#[test]
fn a_server_removed_while_down_learns_of_its_removal_from_a_peer() {
    let mut cluster = Cluster::form(3);
    let token = cluster.token.clone();

    cluster.server("c").stop();
    cluster.server("a").carrack(&token, &["members", "remove", "c"]).expect_output();
    cluster.server("c").start(Start::Again);

    let reported =
        wait_for_problem_on(cluster.server("c"), &token, "server_removed", "reports that this server was removed at");
    assert!(
        reported.contains("`carrack token join --node <name>`") && reported.contains("an empty data directory"),
        "{reported}"
    );
}

#[test]
fn a_secondary_and_an_agent_find_a_fully_replaced_primary_through_server_address() {
    let mut primary = Cluster::form(1);
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut agent = Agent::new("n1", directory.path());
    agent.start(Some(&primary.agent_token("n1")));
    agent.wait_until_ready();

    assert!(agent.stop(), "the agent did not exit cleanly");
    secondary.servers[0].stop();
    let token = primary.token.clone();
    primary.add("b");
    primary.server("b").carrack(&token, &["members", "remove", "a"]).expect_output();
    primary.servers.remove(0).stop();
    primary.wait_until_all_issue();
    let new_address = primary.servers[0].grpc.to_string();

    agent.start(None);
    let client = agent.client();
    wait::until("the agent to suggest --server-address", || {
        let ready = client.send("GET", "/readyz", None)?;
        let has_advice = ready.status == 503 && ready.body.contains("--server-address HOST[:8503]");
        wait::holds(has_advice, || format!("{} {}", ready.status, ready.body))
    });

    agent.kill();
    agent.flags = vec!["--server-address".into(), new_address.clone()];
    agent.start(None);
    agent.wait_until_ready();

    add_server_address(&mut secondary.servers[0], &new_address);
    secondary.servers[0].start(Start::Again);
    secondary.wait_until_known(&new_token(&primary));

    // Before the next restart, the secondary and the agent must receive the servers' new addresses, which are
    // replicated separately from the tokens.
    wait::until("the secondary to store the primary's new address", || {
        let known = secondary.any().client().with_token(&token).read("/v1/carrack/federation")?.to_string();
        wait::holds(known.contains(&primary.servers[0].wan.to_string()), || known)
    });
    secondary.servers[0].stop();
    secondary.servers[0].flags.truncate(2);
    secondary.servers[0].start(Start::Again);
    secondary.wait_until_known(&new_token(&primary));

    assert!(agent.stop(), "the agent did not exit cleanly");
    agent.flags.clear();
    agent.start(None);
    agent.wait_until_ready();
}

/// Creates a token and returns its secret.
fn new_token(primary: &Cluster) -> String {
    let created = tokens::create_with_cli(primary, &["--description", "new"]);
    tokens::secret(&created).to_owned()
}
