//! Forms a datacenter of real server processes with the commands from the README.

mod builder;

use std::time::Duration;

use carrack_authority::federation::Table;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

pub use self::builder::ClusterBuilder;
use crate::{
    command::CommandResult,
    http::Http,
    issuance::IssuanceLog,
    server::{Server, Start},
    wait,
    wan::Wan,
};

/// The error codes with which a request can fail during an election.
const ELECTION_CODES: [&str; 2] = ["no_leader", "outcome_unknown"];

/// A datacenter of real servers.
pub struct Cluster {
    /// The servers, in the order in which they joined.
    pub servers: Vec<Server>,
    /// The secret of the management token.
    pub token: String,
    /// The join tokens that the servers after the first one used.
    pub join_tokens: Vec<String>,
    wan: Option<Wan>,
    /// The simulated network between this cluster's servers. With `None`, they connect directly.
    links: Option<Wan>,
    directory: TempDir,
}

impl Cluster {
    /// Forms a datacenter of `size` voters, and waits until all of them can issue certificates.
    ///
    /// # Panics
    /// Panics if the cluster does not form in time.
    #[track_caller]
    pub fn form(size: usize) -> Self {
        Self::builder(size).form()
    }

    /// Returns a builder for a datacenter of `size` voters.
    pub fn builder<'a>(size: usize) -> ClusterBuilder<'a> {
        ClusterBuilder::new(size)
    }

    /// Waits until every running server has replicated the ACL token.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn wait_until_known(&self, token: &str) {
        for server in self.servers.iter().filter(|server| server.is_running()) {
            let client = server.client().with_token(token);
            wait::until(&format!("{} to replicate the token", server.name), || client.read("/v1/acl/token/self?stale"));
        }
    }

    /// Waits until every replication stream on this secondary's leader is open, has no lag and reports no error. Each
    /// stream reconnects with its own backoff, so a record in one table proves nothing about another table.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn wait_until_replicating(&self) {
        wait::until("every replication stream to catch up", || {
            let client = self.leader_server().client().with_token(&self.token);
            let federation = client.read("/v1/carrack/federation?stale")?;
            let streams = federation["Secondary"]["Streams"].as_array().ok_or("the response lists no streams")?;

            let is_open = |stream: &Value| stream["Open"] == true && stream["Lag"] == 0 && stream["Trouble"].is_null();
            wait::holds(streams.len() == Table::ALL.len() && streams.iter().all(is_open), || format!("{streams:?}"))
        });
    }

    /// Creates a federation token for `datacenter`.
    ///
    /// # Panics
    /// Panics if the token cannot be created.
    #[track_caller]
    pub fn federation_token(&self, datacenter: &str) -> String {
        let arguments = ["federation", "token", "--datacenter", datacenter, "--format", "json"];
        let output =
            wait::until("a federation token", || self.any().carrack(&self.token, &arguments).output_or_reason());

        let output: Value = serde_json::from_str(&output).expect("the federation token output is not JSON");
        output["Token"].as_str().expect("the federation token output has no `Token` field").to_owned()
    }

    /// Adds a server, and waits until it is a voter.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn add(&mut self, name: &str) -> &mut Server {
        self.start_joining(name);
        self.wait_until_voting(name);
        self.servers.last_mut().expect("the new server is missing from the cluster")
    }

    /// Starts a new server with a new join token, without waiting for it to join.
    ///
    /// # Panics
    /// Panics if the token cannot be created.
    #[track_caller]
    pub fn start_joining(&mut self, name: &str) {
        let token = self.join_token(name);
        self.start_joining_with(name, token);
    }

    /// Like [`Self::start_joining`], with an existing join token.
    #[track_caller]
    pub fn start_joining_with(&mut self, name: &str, token: String) {
        let mut server = Server::new(name, self.directory.path());
        server.advertised_wan = self.wan.as_ref().map(|wan| wan.proxy_for(server.wan));
        server.advertised_raft_and_grpc =
            self.links.as_ref().map(|links| (links.proxy_for(server.raft), links.proxy_for(server.grpc)));
        server.has_default_timing = self.links.is_some();
        server.flags = self.servers[0].flags.clone();
        server.program = self.servers[0].program.clone();

        server.start(Start::Join(&token));
        self.join_tokens.push(token);
        self.servers.push(server);
    }

    /// Creates a join token for the server `name`.
    ///
    /// # Panics
    /// Panics if the token cannot be created.
    #[track_caller]
    pub fn join_token(&self, name: &str) -> String {
        let output = wait::until("a join token", || {
            self.any().carrack(&self.token, &["token", "join", "--node", name, "--format", "json"]).output_or_reason()
        });

        let output: Value = serde_json::from_str(&output).expect("the join token output is not JSON");
        output["Token"].as_str().expect("the join token output has no `Token` field").to_owned()
    }

    /// Creates a join token for the agent `node`.
    ///
    /// # Panics
    /// Panics if the token cannot be created.
    #[track_caller]
    pub fn agent_token(&self, node: &str) -> String {
        let output = self.carrack(&["token", "agent", "--node", node, "--format", "json"]).expect_json();
        output["Token"].as_str().expect("the agent token output has no `Token` field").to_owned()
    }

    /// Runs a command with the management token, and retries if it fails because of an election. A stalled machine can
    /// cause an election at any time. Other failures are returned. The first attempt may have taken effect, so the
    /// retry of a command that is not idempotent can fail.
    ///
    /// # Panics
    /// Panics if no leader is elected in time.
    #[track_caller]
    pub fn carrack(&self, arguments: &[&str]) -> CommandResult {
        wait::until("the leader to respond", || {
            let result = self.any().carrack(&self.token, arguments);
            let hit_election = result.error_code().is_some_and(|code| ELECTION_CODES.contains(&code.as_str()));
            // A single server never loses leadership, so there an election error indicates a bug and is not retried.
            if hit_election && self.servers.len() > 1 { Err(format!("{result:?}")) } else { Ok(result) }
        })
    }

    /// Returns the first running server.
    ///
    /// # Panics
    /// Panics if no server is running.
    pub fn any(&self) -> &Server {
        self.servers.iter().find(|server| server.is_running()).expect("no server is running")
    }

    /// Returns a client of the first running server, with the management token.
    ///
    /// # Panics
    /// Panics if no server is running.
    pub fn client(&self) -> Http {
        self.any().client().with_token(&self.token)
    }

    /// Returns the server named `name`.
    ///
    /// # Panics
    /// Panics if there is no such server.
    pub fn server(&mut self, name: &str) -> &mut Server {
        self.servers.iter_mut().find(|server| server.name == name).expect("the cluster has no server with this name")
    }

    /// Waits until all running servers agree on the leader, and returns its name.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn leader(&self) -> String {
        wait::until("all servers to agree on the leader", || {
            let mut leaders = Vec::new();
            for server in self.servers.iter().filter(|server| server.is_running()) {
                let status = server.status(&self.token)?;
                let mut problems = status["ProblemDetails"].as_array().into_iter().flatten();
                // A removed server keeps running, but never learns of another leader.
                if problems.any(|problem| problem["Code"] == "server_removed") {
                    continue;
                }

                let leader = status["Leader"]["NodeName"].as_str();
                leaders.push(leader.ok_or_else(|| format!("{} reports no leader", server.name))?.to_owned());
            }

            leaders.dedup();
            match leaders.as_slice() {
                [leader] => self.check_running(leader).map(|()| leader.clone()),
                _ => Err(format!("{leaders:?}")),
            }
        })
    }

    /// Waits until all running servers agree on the leader, and returns that server.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn leader_server(&self) -> &Server {
        let leader = self.leader();
        self.servers.iter().find(|server| server.name == leader).expect("the leader is not in this cluster")
    }

    fn check_running(&self, name: &str) -> Result<(), String> {
        let is_running = self.servers.iter().any(|server| server.name == name && server.is_running());
        wait::holds(is_running, || format!("the reported leader {name} is not running"))
    }

    /// Returns the names of the running followers.
    ///
    /// # Panics
    /// Panics if there is no leader.
    #[track_caller]
    pub fn followers(&self) -> Vec<String> {
        let leader = self.leader();
        let followers = self.servers.iter().filter(|server| server.is_running() && server.name != leader);
        followers.map(|server| server.name.clone()).collect()
    }

    /// Waits until the server `name` is a voter.
    ///
    /// # Panics
    /// Panics on timeout, or if the server exits.
    #[track_caller]
    pub fn wait_until_voting(&mut self, name: &str) {
        let change_index = wait::until(&format!("{name} to become a voter"), || {
            if let Some(status) = self.server(name).exit_status() {
                panic!("{name} exited with {status}\n{}", self.server(name).log_tail());
            }

            let status = self.servers[0].status(&self.token)?;
            let members = status["Members"].as_array().ok_or("the status has no `Members`")?;
            let is_voting = members.iter().any(|member| member["NodeName"] == name && member["Voter"] == true);
            wait::holds(is_voting, || format!("{members:?}"))?;
            Ok(status["LastLogIndex"].as_u64().expect("the log index is not a number"))
        });

        // Until Raft commits the joint configuration, it needs a majority of the previous voters. Wait for the commit
        // before the test can stop a server.
        wait::until("the membership change to be committed", || {
            let committed = self.servers[0].status(&self.token)?["CommittedIndex"].as_u64().unwrap_or_default();
            wait::holds(committed >= change_index, || format!("commit index {committed}, expected {change_index}"))
        });
    }

    /// Waits until each running server reports in its status that it has an issuer (its intermediate CA).
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn wait_until_all_issue(&self) {
        for server in self.servers.iter().filter(|server| server.is_running()) {
            wait::until(&format!("{} to have an issuer", server.name), || {
                let status = server.status(&self.token)?;
                let issuers = status["Ca"]["Issuers"].as_array().ok_or("the status has no `Ca.Issuers`")?;
                let has_issuer = issuers
                    .iter()
                    .any(|issuer| issuer["NodeName"] == server.name.as_str() && issuer["Phase"] == "live");
                wait::holds(has_issuer, || status["Ca"].to_string())
            });
        }
    }

    /// Waits until every running server has applied what the leader had committed when the call began.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn wait_until_caught_up(&self) {
        let leader_server = self.leader_server();
        let committed = wait::until("the leader's status", || leader_server.status(&self.token));
        let committed = committed["CommittedIndex"].as_u64().expect("the log index is not a number");

        for server in self.servers.iter().filter(|server| server.is_running()) {
            wait::until(&format!("{} to catch up", server.name), || {
                let applied = server.status(&self.token)?["AppliedIndex"].as_u64().unwrap_or_default();
                wait::holds(applied >= committed, || format!("applied index {applied}, expected {committed}"))
            });
        }
    }

    /// Kills all servers simultaneously, which simulates a power failure.
    pub fn kill_all(&mut self) {
        for server in self.servers.iter().filter(|server| server.is_started()) {
            server.signal(Signal::KILL);
        }
        for server in &mut self.servers {
            server.kill();
        }
    }

    /// Returns the issuance log of each server, and asserts that the logs are identical.
    ///
    /// # Panics
    /// Panics if two servers that have applied the same entries hold different logs.
    #[track_caller]
    pub fn issuance_logs(&self) -> Vec<IssuanceLog> {
        self.wait_until_caught_up();
        self.wait_until_equal();

        let logs: Vec<IssuanceLog> = self.servers.iter().map(|server| IssuanceLog::of(server, &self.token)).collect();
        for (log, server) in logs.iter().zip(&self.servers) {
            assert!(*log == logs[0], "{} and {} hold different issuance logs", server.name, self.servers[0].name);
        }
        logs
    }

    /// Waits until all servers have the same applied index, and asserts that their issuance log heads match.
    #[track_caller]
    fn wait_until_equal(&self) {
        let heads = wait::until("every server to have applied the same entry", || {
            let statuses: Result<Vec<Value>, String> =
                self.servers.iter().map(|server| server.status(&self.token)).collect();
            let statuses = statuses?;

            let indexes: Vec<&Value> = statuses.iter().map(|status| &status["AppliedIndex"]).collect();
            let are_equal = indexes.iter().all(|index| *index == indexes[0]);
            wait::holds(are_equal, || format!("{indexes:?}"))?;

            let head = |status: &Value| (status["IssuanceHead"].clone(), status["IssuanceCount"].clone());
            Ok(statuses.iter().map(head).collect::<Vec<_>>())
        });

        assert!(
            heads.iter().all(|head| *head == heads[0]),
            "the servers' issuance log hashes differ at the same applied index: {heads:?}"
        );
    }

    /// Measures how long it takes until the cluster issues a certificate for `service`.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn time_until_issuing(&self, service: &str) -> Duration {
        let start = wait::now();
        let path = format!("/v1/agent/connect/ca/leaf/{service}");
        wait::until("a certificate", || self.any().client().with_token(&self.token).read(&path));
        start.elapsed()
    }
}
