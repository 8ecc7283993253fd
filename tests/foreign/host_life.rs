//! The lifecycle of one host. Its agent always starts with the same command line, and its workloads continuously open
//! mTLS connections to each other.

use std::{process::Command, time::Duration};

use carrack_tests::{agent::Agent, cluster::Cluster, mesh::Mesh, wait};
use tempfile::TempDir;

use crate::clocks::Clock;

/// The number of mTLS handshakes that must succeed after each lifecycle event, such as a reboot.
const HANDSHAKES: u64 = 50;

struct Host {
    cluster: Cluster,
    agent: Agent,
    /// The join token in the agent's command line. A systemd unit would pass it at every start.
    token: String,
    workloads: Mesh,
    events: u32,
}

impl Host {
    /// Requests a leaf from the agent, as a new workload would.
    fn request_leaf(&self, service: &str) -> Result<(), String> {
        let client = self.agent.client().with_token(&self.cluster.token);
        let response = client.send("GET", &format!("/v1/agent/connect/ca/leaf/{service}"), None)?;
        wait::holds(response.status == 200, || format!("{} {}", response.status, response.body))
    }

    /// Checks that a new workload gets a leaf, and that no handshake of the existing workloads has failed.
    #[track_caller]
    fn expect_healthy_after(&mut self, event: &str) {
        self.events += 1;
        let service = format!("new-{}", self.events);
        wait::until(&format!("a leaf for a new workload after {event}"), || self.request_leaf(&service));
        self.workloads.expect_handshakes_after(event, HANDSHAKES);
    }

    #[track_caller]
    fn start_agent(&mut self) {
        self.agent.start(Some(&self.token));
        self.agent.wait_until_ready();
    }

    fn status(&self) -> Result<String, String> {
        self.cluster.carrack(&["status"]).output_or_reason()
    }

    #[track_caller]
    fn wait_for_status(&self, what: &str, is_good: impl Fn(&str) -> bool) {
        wait::until(what, || {
            let status = self.status()?;
            wait::holds(is_good(&status), || status.clone())
        });
    }

    fn reboot(&mut self) {
        self.agent.kill();
        self.start_agent();
    }

    /// Reimages the host, which gives it an empty disk and a new node name.
    fn rename(&mut self, node: &str, directory: &TempDir) {
        self.token = self.cluster.agent_token(node);
        self.reboot();
        let expected = format!("the join token in the command line is for `{node}`");
        assert!(self.agent.log().contains(&expected), "{}", self.agent.log());

        self.agent.kill();
        let mut renamed = Agent::new(node, directory.path());
        (renamed.http, renamed.program) = (self.agent.http, self.agent.program.take());
        self.agent = renamed;
        self.start_agent();
        self.cluster.carrack(&["agent", "remove", "web-1"]).expect_output();
    }

    /// Starts a second host from a copy of this host's disk, and then gives the clone its own identity.
    fn clone_disk(&mut self, directory: &TempDir) {
        self.agent.kill();
        let mut clone = Agent::new("clone", directory.path());
        let from = self.agent.data_directory();
        let to = clone.data_directory();
        std::fs::create_dir_all(to.parent().expect("the data directory has no parent"))
            .expect("failed to create a directory");
        assert!(Command::new("cp").arg("-a").arg(from).arg(&to).status().expect("failed to run cp").success());

        self.start_agent();
        clone.start(Some(&self.token));
        clone.wait_until_ready();
        self.wait_for_status("the status to report the cloned agent", |status| {
            status.contains("two processes run with")
        });

        assert!(clone.stop(), "the cloned agent did not exit cleanly");
        std::fs::remove_dir_all(&to).expect("failed to remove a directory");
        clone.start(Some(&self.cluster.agent_token("web-3")));
        clone.wait_until_ready();
        // Servers remember a disconnected agent for one minute, and report a cloned agent for one more minute.
        wait::until_within("the status to stop reporting the cloned agent", Duration::from_secs(180), || {
            let status = self.status()?;
            wait::holds(!status.contains("two processes run with"), || status.clone())
        });
    }

    fn set_clock_behind(&mut self, clock: &Clock) {
        clock.set("-90");
        wait::until("the agent to report the clock skew", || {
            let refused = self.request_leaf("late").err().unwrap_or_default();
            wait::holds(refused.contains("this host's clock is about"), || refused.clone())
        });
        let ready = self.agent.client().send("GET", "/readyz", None).expect("the HTTP request failed");
        assert!(ready.status == 503 && ready.body.contains("this host's clock is about"), "{ready:?}");

        clock.set_right();
        self.agent.wait_until_ready();
    }

    /// Replaces every server with a new one, one at a time.
    fn replace_servers(&mut self) {
        let token = self.cluster.token.clone();
        for (old, new) in [("a", "d"), ("b", "e"), ("c", "f")] {
            self.cluster.add(new);
            let last = self.cluster.servers.last().expect("the new server is missing from the cluster");

            // Removal by node ID can be retried after an election, and while the removal is in progress.
            let id = wait::until("the old server's node ID", || self.cluster.servers[0].status(&token))["NodeId"]
                .to_string();
            wait::until("the old server's removal", || {
                last.carrack(&token, &["members", "remove", &id]).output_or_reason()
            });
            self.cluster.server(old).kill();
            self.cluster.servers.retain(|server| server.name != old);
        }
        self.cluster.wait_until_all_issue();
    }
}

#[test]
#[ignore = "run by .ci/full slow"]
fn workloads_are_unaffected_by_reboots_clones_clock_skew_and_server_replacement() {
    let cluster = Cluster::form(3);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let clock = Clock::wrong_by("+0");
    let mut agent = Agent::new("web-1", directory.path());
    agent.program = Some(clock.program());
    let token = cluster.agent_token("web-1");
    agent.start(Some(&token));
    agent.wait_until_ready();
    let workloads = Mesh::start(&[agent.client().with_token(&cluster.token)], 2);
    let mut host = Host { cluster, agent, token, workloads, events: 0 };
    host.expect_healthy_after("the agent joined");

    host.reboot();
    host.expect_healthy_after("a reboot");
    host.rename("web-2", &directory);
    host.expect_healthy_after("the host was renamed");
    host.clone_disk(&directory);
    host.expect_healthy_after("the host's disk was cloned");
    host.set_clock_behind(&clock);
    host.expect_healthy_after("the host's clock was behind");
    host.replace_servers();
    host.expect_healthy_after("the servers were replaced");
    host.reboot();
    host.expect_healthy_after("a reboot with the new servers");
}
