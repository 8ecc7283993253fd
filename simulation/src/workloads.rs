//! The simulated clients, each of which runs its workloads until the simulation run ends. The `progress` module detects
//! when the cluster has formed, has recovered from its faults, and has become idle.

mod agent;
mod attacker;
mod book;
mod configuration;
mod convergence;
mod generations;
mod handshake;
mod intentions;
mod issue;
mod large_records;
mod names;
mod operator;
mod prober;
mod progress;
pub(crate) mod proxies;
mod questions;
mod registers;
mod svids;
mod tokens;
mod upgrade;
mod watch;

use std::{sync::Arc, time::Duration};

use rand::{RngExt, seq::IndexedRandom};
use tokio::time::sleep;

#[cfg(test)]
pub(crate) use self::handshake::LeafKey;
pub(crate) use self::{
    agent::beside_agent, attacker::stolen::StolenMaterial, book::WorkloadRecord, convergence::what_differs,
    large_records::ENVELOPE_BYTES,
};
pub use self::{
    attacker::stolen::Credential,
    book::Leaf,
    progress::{check_at_rest, check_live, check_stands_alone, is_formed, standing},
};
use crate::{
    client::Client,
    random::Stream,
    world::{
        server::{Phase, Server},
        shared::{RunContext, Stage},
    },
};

/// How long a client waits for an answer.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// How often a client checks whether the world is ready for it.
const LOOK: Duration = Duration::from_millis(50);

const OPERATOR: &str = "operator";
const ATTACKER: &str = "attacker";

/// The hosts of the operator, the attacker and the clients.
pub fn client_hosts(shared: &RunContext) -> Vec<String> {
    let clients = (0..shared.scenario.clients).map(client_host);
    let attacker = (!shared.scenario.is_scripted()).then_some(ATTACKER);
    [OPERATOR].into_iter().chain(attacker).map(str::to_owned).chain(clients).collect()
}

fn client_host(number: usize) -> String {
    format!("client-{number}")
}

/// Adds the hosts of the operator, the attacker and every client.
pub fn hosts(sim: &mut turmoil::Sim<'static>, shared: &Arc<RunContext>) {
    let world = shared.clone();
    sim.host(OPERATOR, move || operator::run(world.clone()));
    if !shared.scenario.is_scripted() {
        let world = shared.clone();
        sim.host(ATTACKER, move || attacker::run(world.clone()));
    }
    for number in 0..shared.scenario.clients {
        let world = shared.clone();
        sim.host(client_host(number), move || run_client(world.clone(), number));
    }
}

async fn run_client(shared: Arc<RunContext>, number: usize) -> turmoil::Result {
    let (host, datacenter) = (client_host(number), shared.scenario.datacenter_of_client(number));
    let worker = |what| Worker::new(&shared, datacenter, &host, what);
    while !is_formed(&shared) {
        sleep(LOOK).await;
    }
    let works = [
        tokio::task::spawn_local(issue::run(worker("issue"))),
        tokio::task::spawn_local(registers::run(worker("registers"))),
        tokio::task::spawn_local(tokens::run(worker("tokens"))),
        tokio::task::spawn_local(prober::run(worker("prober"))),
        tokio::task::spawn_local(watch::run(worker("watch"))),
        tokio::task::spawn_local(configuration::run(worker("configuration"))),
        tokio::task::spawn_local(intentions::write(worker("intentions"))),
        tokio::task::spawn_local(intentions::watch(worker("watch intentions"))),
        tokio::task::spawn_local(questions::query_servers(worker("questions"))),
    ];
    let is_first = number < shared.scenario.datacenters();
    let upgrade =
        (is_first && shared.scenario.is_upgraded()).then(|| tokio::task::spawn_local(upgrade::run(worker("upgrade"))));
    let names = shared.scenario.has_dns_names().then(|| tokio::task::spawn_local(names::run(worker("names"))));
    let svids = shared.scenario.has_jwts().then(|| tokio::task::spawn_local(svids::run(worker("svids"))));
    let binds = is_first && shared.scenario.has_programs();
    let programs = binds.then(|| tokio::task::spawn_local(agent::programs::bind(worker("programs"))));
    let fills = number == 0 && shared.scenario.has_large_records();
    let large = fills.then(|| tokio::task::spawn_local(large_records::run(worker("large records"))));
    for work in works.into_iter().chain(upgrade).chain(names).chain(svids).chain(programs).chain(large) {
        work.await?;
    }
    Ok(())
}

/// The context of one client workload, with its own connections and random stream.
pub(crate) struct Worker {
    pub(crate) shared: Arc<RunContext>,
    pub(crate) datacenter: usize,
    pub(crate) host: String,
    pub(crate) random: Stream,
    pub(crate) client: Client,
}

impl Worker {
    fn new(shared: &Arc<RunContext>, datacenter: usize, host: &str, what: &str) -> Self {
        let random = shared.seed.stream(&format!("{what} of {host}"));
        let server_ca = shared.server_ca(datacenter).expect("a formed datacenter has told its server CA");
        let client = Client::new(shared, &server_ca, shared.operator_token());
        Self { shared: shared.clone(), datacenter, host: host.to_owned(), random, client }
    }

    /// Pauses as the scenario says, and returns whether the workload continues.
    pub(crate) async fn goes_on(&mut self) -> bool {
        let think = self.shared.scenario.think;
        sleep(think.mul_f64(self.random.random_range(0.2..2.0))).await;
        self.shared.stage() == Stage::Living
    }

    /// A running server; sometimes one that does not run.
    pub(crate) fn any_server(&mut self) -> String {
        any_server(&self.shared, self.datacenter, &mut self.random)
    }
}

pub(crate) fn any_server(shared: &RunContext, datacenter: usize, random: &mut Stream) -> String {
    let members = shared.members(datacenter);
    let up: Vec<Arc<Server>> = members.iter().filter(|server| server.phase() == Phase::Running).cloned().collect();
    let from = if up.is_empty() || random.random_ratio(1, 20) { members } else { up };
    from.choose(random).expect("a datacenter never loses its last member").host.clone()
}
