//! Servers come back at other addresses, all of them at once too: they say where they look for whom, and one address
//! brings them together.

use carrack_raft::engine::{Engine as _, SledEngine, Slot};
use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    ports::free_address,
    server::{Server, Start},
    wait,
};
use tempfile::TempDir;

/// Gives a stopped server ports that nobody knows.
fn move_away(server: &mut Server) {
    (server.raft, server.grpc, server.wan) = (free_address(), free_address(), free_address());
}

fn name_server(server: &mut Server, other: &str) {
    server.flags.extend(["--server-address".to_owned(), other.to_owned()]);
}

/// The log of a stopped server.
fn log_of(server: &Server) -> SledEngine {
    SledEngine::open(&server.data_directory().join("log")).expect("the log opens")
}

fn start_all(cluster: &mut Cluster) {
    cluster.servers.iter_mut().for_each(|server| server.start(Start::Again));
}

fn wait_until_recorded(cluster: &Cluster) {
    for asked in &cluster.servers {
        wait::until(&format!("{} to have every address", asked.name), || {
            let members = asked.client().with_token(&cluster.token).read("/v1/carrack/members?stale")?;
            let is_recorded = |server: &Server| {
                let (raft, grpc) = (server.raft.to_string(), server.grpc.to_string());
                let mut members = members.as_array().into_iter().flatten();
                members.any(|member| member["RaftAddress"] == raft.as_str() && member["GrpcAddress"] == grpc.as_str())
            };
            wait::holds(cluster.servers.iter().all(is_recorded), || members.to_string())
        });
    }
}

/// What the status of a server says is wrong, once that has these words.
fn problem_with(server: &Server, token: &str, words: &str) -> String {
    wait::until(&format!("{} to say `{words}`", server.name), || {
        let status = server.status(token)?;
        let problems = status["Problems"].as_array().ok_or("no problems are shown")?;
        let found = problems.iter().filter_map(|problem| problem.as_str()).find(|problem| problem.contains(words));
        found.map(str::to_owned).ok_or_else(|| format!("{problems:?}"))
    })
}

#[test]
fn servers_that_have_all_moved_say_where_they_look_and_meet_where_one_of_them_is_named() {
    let mut cluster = Cluster::form(3);
    let token = cluster.token.clone();
    let (raft, grpc) = (cluster.servers[0].raft, cluster.servers[1].grpc);
    for server in &mut cluster.servers {
        server.stop();
        move_away(server);
    }
    start_all(&mut cluster);
    let told = problem_with(&cluster.servers[0], &token, "this server knows no leader");
    let own = format!("This server is recorded at {raft}, and configured to be at {}.", cluster.servers[0].raft);
    let other = format!("b is recorded at {grpc}, but does not respond there");
    for words in [own.as_str(), other.as_str(), "`--server-address HOST[:8503]`", "Keep every data directory"] {
        assert!(told.contains(words), "{words} is not in: {told}");
    }
    wait::until("the log to say it too", || {
        wait::holds(cluster.servers[0].log().contains(&other), || cluster.servers[0].log_tail())
    });
    for server in &cluster.servers {
        let log = server.log();
        assert!(!log.contains("empty data directory") && !log.contains("rejoin"), "{}", server.log_tail());
    }

    // Two of them are told where the first one is; that one is told nothing.
    let first = cluster.servers[0].grpc.to_string();
    cluster.kill_all();
    let committed = |server| log_of(server).get(Slot::Committed).expect("the log is sound").expect("it has committed");
    let committed: Vec<Vec<u8>> = cluster.servers.iter().map(committed).collect();
    cluster.servers[1..].iter_mut().for_each(|server| name_server(server, &first));
    start_all(&mut cluster);
    cluster.servers.iter_mut().for_each(Server::wait_until_ready);
    wait_until_recorded(&cluster);

    // Now it is recorded, and the setting has done its work: also after a crash that loses how far the log was
    // committed.
    cluster.kill_all();
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime can be made");
    for (server, committed) in cluster.servers.iter().zip(committed) {
        let mut log = log_of(server);
        log.put(Slot::Committed, &committed).expect("the log can be written");
        runtime.block_on(log.sync()).expect("the log can be synced");
    }
    cluster.servers[1..].iter_mut().for_each(|server| server.flags.clear());
    start_all(&mut cluster);
    cluster.servers.iter_mut().for_each(Server::wait_until_ready);
    cluster.issuance_logs();
}

#[test]
fn two_of_three_on_new_ports_at_once_find_each_other_by_the_third() {
    let mut cluster = Cluster::form(3);
    for server in &mut cluster.servers {
        server.stop();
    }
    cluster.servers[1..].iter_mut().for_each(move_away);
    start_all(&mut cluster);
    cluster.servers.iter_mut().for_each(Server::wait_until_ready);
    wait_until_recorded(&cluster);
    cluster.issuance_logs();
}

#[test]
fn a_server_that_was_removed_while_it_was_off_hears_it_from_another_one() {
    let mut cluster = Cluster::form(3);
    let token = cluster.token.clone();
    cluster.server("c").stop();
    cluster.server("a").carrack(&token, &["members", "remove", "c"]).expect_output();
    cluster.server("c").start(Start::Again);
    let told = problem_with(cluster.server("c"), &token, "reports that this server was removed at");
    assert!(told.contains("`carrack token join --node <name>`") && told.contains("an empty data directory"), "{told}");
}

#[test]
fn a_secondary_and_an_agent_that_were_away_while_every_server_of_the_primary_was_replaced_find_it_where_it_is_named() {
    let mut primary = Cluster::form(1);
    let mut secondary = Cluster::form_secondary(1, "dc2", &primary);
    let directory = TempDir::new().expect("a temporary directory");
    let mut agent = Agent::new("n1", directory.path());
    agent.start(Some(&primary.agent_token("n1")));
    agent.wait_until_ready();
    assert!(agent.stop(), "it ends well");
    secondary.servers[0].stop();
    let token = primary.token.clone();
    primary.add("b");
    primary.server("b").carrack(&token, &["members", "remove", "a"]).expect_output();
    primary.servers.remove(0).stop();
    primary.wait_until_all_issue();
    let here = primary.servers[0].grpc.to_string();

    agent.start(None);
    let client = agent.client();
    wait::until("the agent to say which setting helps", || {
        let ready = client.send("GET", "/readyz", None)?;
        let is_told = ready.status == 503 && ready.body.contains("--server-address HOST[:8503]");
        wait::holds(is_told, || format!("{} {}", ready.status, ready.body))
    });
    agent.kill();
    agent.flags = vec!["--server-address".into(), here.clone()];
    agent.start(None);
    agent.wait_until_ready();

    name_server(&mut secondary.servers[0], &here);
    secondary.servers[0].start(Start::Again);
    secondary.wait_until_known(&new_token(&primary));

    // Both have received the servers' new addresses, which are replicated separately from the tokens.
    wait::until("the secondary to store the primary's new address", || {
        let known = secondary.any().client().with_token(&token).read("/v1/carrack/federation")?.to_string();
        wait::holds(known.contains(&primary.servers[0].wan.to_string()), || known)
    });
    secondary.servers[0].stop();
    secondary.servers[0].flags.truncate(2);
    secondary.servers[0].start(Start::Again);
    secondary.wait_until_known(&new_token(&primary));
    assert!(agent.stop(), "it ends well");
    agent.flags.clear();
    agent.start(None);
    agent.wait_until_ready();
}

/// The secret of a token that nobody knew before.
fn new_token(primary: &Cluster) -> String {
    let arguments = ["acl", "token", "create", "--description", "new", "--format", "json"];
    let made = primary.carrack(&arguments).expect_json();
    made["SecretID"].as_str().expect("a secret").to_owned()
}
