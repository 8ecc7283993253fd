//! Deploys datacenters as the servers guide does, and checks their health after a runbook.

use std::time::Duration;

use carrack_tests::{http::Http, key_encryption::assert_no_key, mesh::Mesh, needles::Needles, wait};

use super::{
    machine::{Machine, WRAPPING_KEY},
    runbook::printed_token,
};

const WORKLOADS_PER_AGENT: usize = 2;
/// A higher handshake rate would starve unoptimized servers.
const HANDSHAKE_PAUSE: Duration = Duration::from_millis(250);
const FINAL_HANDSHAKES: u64 = 100;

/// The datacenter `dcN`. Its servers start at 10.0.(N-1).1, and its agent is named `web-N`.
pub(super) struct Datacenter {
    pub(super) name: String,
    pub(super) servers: Vec<Machine>,
    pub(super) agent: Machine,
    /// The secret of the management token.
    token: String,
}

impl Datacenter {
    /// Forms `dc1`. Its `recovery.key` is on the first server.
    pub(super) fn form_primary(size: usize) -> Self {
        let servers = configure_servers(1, size, "");
        let token = servers[0].run("cat /etc/carrack/management-token");
        Self::start(1, servers, token.trim())
    }

    pub(super) fn form_secondary(number: usize, size: usize, primary: &Self) -> Self {
        let servers = configure_servers(number, size, "--secondary");

        let output = primary.first().run_until_success(&format!("carrack federation token --datacenter dc{number}"));
        for server in &servers {
            server
                .run(&format!("echo CARRACK_JOIN_PRIMARY_TOKEN={} > /etc/carrack/server.env", printed_token(&output)));
        }

        Self::start(number, servers, &primary.token)
    }

    fn start(number: usize, servers: Vec<Machine>, token: &str) -> Self {
        for server in &servers {
            server.export("CARRACK_TOKEN", token);
            server.run("systemctl enable --now carrack-server");
        }
        servers.iter().for_each(Machine::wait_until_ready);

        let agent = Machine::for_agent(&format!("web-{number}"));
        let output = servers[0].run_until_success(&format!("carrack token agent --node {}", agent.name));
        agent.export("CARRACK_TOKEN", token);
        agent.run(&format!("echo CARRACK_AGENT_TOKEN={} > /etc/carrack/agent.env", printed_token(&output)));
        agent.run("systemctl enable --now carrack-agent");
        agent.wait_until_ready();

        let datacenter = Self { name: format!("dc{number}"), servers, agent, token: token.into() };
        datacenter.wait_for_encrypted_voters();
        datacenter
    }

    pub(super) fn first(&self) -> &Machine {
        &self.servers[0]
    }

    /// Adds machines that have no configuration yet.
    pub(super) fn add_machines(&mut self, addresses: &[&str]) {
        for address in addresses {
            let machine = Machine::for_server(address);
            machine.export("CARRACK_TOKEN", &self.token);
            self.servers.push(machine);
        }
    }

    /// Returns the ID of the active root.
    pub(super) fn active_root(&self) -> String {
        let roots = self.first().query("ca roots");
        roots["ActiveRootID"].as_str().expect("no root is active").into()
    }

    /// Waits until the servers are the only members, and all of them are voters with key encryption.
    #[track_caller]
    pub(super) fn wait_for_encrypted_voters(&self) {
        wait::until("every server to be a voter with key encryption", || {
            let status = self.first().query("status");
            let members = status["Members"].as_array().ok_or("the status has no `Members`")?;
            let are_ready = members.iter().all(|member| member["Voter"] == true && member["KeyEncryption"] == "file");
            wait::holds(are_ready && members.len() == self.servers.len(), || format!("{members:?}"))
        });
    }

    pub(super) fn agent_client(&self) -> Http {
        Http::new(self.agent.http).with_token(&self.token)
    }
}

fn configure_servers(number: usize, size: usize, flags: &str) -> Vec<Machine> {
    let addresses: Vec<_> = (1..=size).map(|host| format!("10.0.{}.{host}", number - 1)).collect();
    let servers: Vec<_> = addresses.iter().map(|address| Machine::for_server(address)).collect();

    servers[0].run(&format!(
        "carrack config init --datacenter dc{number} --server-address {} --bootstrap-expect {size} \
         --wrapping-key file:{WRAPPING_KEY} {flags}",
        addresses.join(",")
    ));
    copy_configuration(&servers[0], &servers[1..]);
    servers
}

pub(super) fn copy_configuration(source: &Machine, targets: &[Machine]) {
    for target in targets {
        source.copy_to(target, "/etc/carrack");
    }
}

/// Starts continuous handshakes between the workloads of all datacenters.
pub(super) fn start_handshakes(datacenters: &[&Datacenter]) -> Mesh {
    let agents: Vec<_> = datacenters.iter().map(|datacenter| datacenter.agent_client()).collect();
    Mesh::start_with_pause(&agents, WORKLOADS_PER_AGENT, HANDSHAKE_PAUSE)
}

/// Asserts that the data directory of a stopped server has only encrypted keys.
#[track_caller]
pub(super) fn assert_keys_are_encrypted(server: &Machine) {
    assert_no_key(&server.path("/var/lib/carrack"), &Needles::of_any_key());
}

/// Checks that the datacenters replicate and issue, that no handshake has failed, and that no server has stored a
/// plaintext key. The last check stops the servers.
#[track_caller]
#[expect(clippy::print_stdout, reason = "the count belongs to the test's output")]
pub(super) fn verify_and_stop(datacenters: &[&Datacenter], mesh: &Mesh) {
    datacenters[0].first().run("carrack intention create --allow recovered db");
    for datacenter in datacenters {
        datacenter.wait_for_encrypted_voters();
        datacenter.first().run_until_success("carrack intention list | grep recovered");

        let agent = datacenter.agent_client();
        wait::until("a new certificate", || agent.read("/v1/agent/connect/ca/leaf/recovered"));
    }

    mesh.expect_handshakes_after("the runbook", FINAL_HANDSHAKES);
    println!("{} handshakes succeeded, and none failed", mesh.handshakes());

    for server in datacenters.iter().flat_map(|datacenter| &datacenter.servers) {
        server.run("systemctl kill --signal KILL carrack-server");
        assert_keys_are_encrypted(server);
    }
}
