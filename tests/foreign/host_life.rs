//! The years of one host: its agent is started by one command line, and workloads beside it open connections to each
//! other all the time.

use std::{process::Command, time::Duration};

use carrack_tests::{agent::Agent, cluster::Cluster, mesh::Mesh, wait};
use tempfile::TempDir;

use crate::clocks::Clock;

/// How many handshakes prove that the workloads still talk to each other.
const HANDSHAKES: u64 = 50;

struct Host {
    cluster: Cluster,
    agent: Agent,
    /// The token in the agent's command line, which its unit gives at each start.
    token: String,
    workloads: Mesh,
    events: u32,
}

impl Host {
    /// What a workload that has just come is told: `Ok` if it gets a leaf.
    fn ask_for_leaf(&self, service: &str) -> Result<(), String> {
        let client = self.agent.client().with_token(&self.cluster.token);
        let answer = client.send("GET", &format!("/v1/agent/connect/ca/leaf/{service}"), None)?;
        wait::holds(answer.status == 200, || format!("{} {}", answer.status, answer.body))
    }

    /// The workloads that there were never failed, and one that has just come gets its leaf.
    #[track_caller]
    fn expect_well_after(&mut self, event: &str) {
        self.events += 1;
        let service = format!("new-{}", self.events);
        wait::until(&format!("a leaf for a new workload after {event}"), || self.ask_for_leaf(&service));
        let before = self.workloads.shaken();
        wait::until(&format!("the workloads to talk after {event}"), || {
            let shaken = self.workloads.shaken() - before;
            wait::holds(shaken >= HANDSHAKES, || format!("{shaken} handshakes, {:?}", self.workloads.failures()))
        });
        assert_eq!(self.workloads.failures(), Vec::<String>::new(), "after {event}");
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

    /// A new image for the same host: nothing of its disk is left, and it is called otherwise.
    fn rename(&mut self, node: &str, directory: &TempDir) {
        self.token = self.cluster.agent_token(node);
        self.reboot();
        let said = format!("the join token in the command line is for `{node}`");
        assert!(self.agent.log().contains(&said), "{}", self.agent.log());
        self.agent.kill();
        let mut renamed = Agent::new(node, directory.path());
        (renamed.http, renamed.program) = (self.agent.http, self.agent.program.take());
        self.agent = renamed;
        self.start_agent();
        self.cluster.carrack(&["agent", "remove", "web-1"]).expect_output();
    }

    /// Another host is started from a copy of this one's disk, and made one of its own.
    fn clone_disk(&mut self, directory: &TempDir) {
        self.agent.kill();
        let mut clone = Agent::new("clone", directory.path());
        let (from, to) = (self.agent.data_directory(), clone.data_directory());
        std::fs::create_dir_all(to.parent().expect("it is in a directory")).expect("a directory can be made");
        assert!(Command::new("cp").arg("-a").arg(from).arg(&to).status().expect("cp runs").success());
        self.start_agent();
        clone.start(Some(&self.token));
        clone.wait_until_ready();
        self.wait_for_status("the status to name both", |status| status.contains("two processes run with"));
        assert!(clone.stop(), "the copy ends well");
        std::fs::remove_dir_all(&to).expect("a directory can be removed");
        clone.start(Some(&self.cluster.agent_token("web-3")));
        clone.wait_until_ready();
        // The servers remember for a minute who has left them, and of which agents two processes ran for another one.
        wait::until_within("the status to name none", Duration::from_secs(180), || {
            let status = self.status()?;
            wait::holds(!status.contains("two processes run with"), || status.clone())
        });
    }

    fn fall_behind(&mut self, clock: &Clock) {
        clock.set("-90");
        wait::until("the agent to name its host's clock", || {
            let refused = self.ask_for_leaf("late").err().unwrap_or_default();
            wait::holds(refused.contains("this host's clock is about"), || refused.clone())
        });
        let ready = self.agent.client().send("GET", "/readyz", None).expect("an answer");
        assert!(ready.status == 503 && ready.body.contains("this host's clock is about"), "{ready:?}");
        clock.set_right();
        self.agent.wait_until_ready();
    }

    /// Every server is replaced by a new one, one after the other.
    fn replace_servers(&mut self) {
        let token = self.cluster.token.clone();
        for (former, new) in [("a", "d"), ("b", "e"), ("c", "f")] {
            self.cluster.add(new);
            let last = self.cluster.servers.last().expect("it was just added");
            // By its id, it can be asked for again after an election, and while the removal is under way.
            let id = wait::until("its id", || self.cluster.servers[0].status(&token))["NodeId"].to_string();
            wait::until("its removal", || last.carrack(&token, &["members", "remove", &id]).output_or_reason());
            self.cluster.server(former).kill();
            self.cluster.servers.retain(|server| server.name != former);
        }
        self.cluster.wait_until_all_issue();
    }
}

#[test]
#[ignore = "run by .ci/full slow"]
fn the_workloads_of_a_host_notice_nothing_of_what_befalls_its_agent_and_its_servers() {
    let cluster = Cluster::form(3);
    let directory = TempDir::new().expect("a temporary directory");
    let clock = Clock::wrong_by("+0");
    let mut agent = Agent::new("web-1", directory.path());
    agent.program = Some(clock.program());
    let token = cluster.agent_token("web-1");
    agent.start(Some(&token));
    agent.wait_until_ready();
    let workloads = Mesh::start(&[agent.client().with_token(&cluster.token)], 2);
    let mut host = Host { cluster, agent, token, workloads, events: 0 };
    host.expect_well_after("it has joined");

    host.reboot();
    host.expect_well_after("a reboot");
    host.rename("web-2", &directory);
    host.expect_well_after("it got another name");
    host.clone_disk(&directory);
    host.expect_well_after("its disk was copied");
    host.fall_behind(&clock);
    host.expect_well_after("its clock was behind");
    host.replace_servers();
    host.expect_well_after("its servers were replaced");
    host.reboot();
    host.expect_well_after("a reboot among new servers");
}
