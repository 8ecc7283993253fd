//! Measures the same operations at several datacenter sizes, to show which operations scale poorly. The primary
//! datacenter has five servers, and each of the two secondaries has one.

pub(crate) mod fleet;

use std::{
    sync::{Arc, atomic::AtomicUsize},
    thread,
    time::Duration,
};

use anyhow::{Error, ensure};
use carrack_tests::{
    cluster::Cluster,
    http::{Http, runtime},
    server::Server,
    wait,
};
use clap::{Args, value_parser};
use futures::future::try_join_all;
use serde_json::json;

use self::fleet::Fleet;
use crate::{
    comparison::{Build, Comparison},
    figures::{Figures, progress},
    issuing::{CLIENTS, Workload, put},
    process::{disk_mib, mean_cpu_percent, mean_memory},
    restart::{fill, restart},
    tokens::create_service_tokens,
    ui::create_intentions,
};

const CERTIFICATES: usize = 100_000;
const INTENTIONS: usize = 10_000;
const TOKENS: usize = 10_000;
const AGENTS: usize = 1_000;
const READS: [&str; 12] = [
    "/v1/carrack/status",
    "/v1/carrack/ca",
    "/metrics",
    "/v1/carrack/activity",
    "/v1/carrack/leaves",
    "/v1/carrack/leaves?service=workload-1",
    "/v1/carrack/issuance",
    "/v1/connect/intentions/match?by=destination&name=service-1",
    "/v1/connect/intentions",
    "/v1/acl/tokens",
    "/v1/carrack/agents",
    "/v1/carrack/federation",
];
const REQUESTS_PER_READ: usize = 5;
/// The length of the measurement of issuing while the agents are connected.
const ISSUING_WITH_AGENTS: Duration = Duration::from_secs(10);

/// The sizes to measure.
#[derive(Args)]
pub(crate) struct ScaleArguments {
    /// Multiples of 100,000 certificates, 10,000 intentions, 10,000 tokens and 1,000 agents
    #[arg(long, value_delimiter = ',', default_value = "1,10", value_parser = value_parser!(u8).range(1..=10))]
    factors: Vec<u8>,
    /// Length of the idle measurement, and of the pause before each reading of memory, in seconds; periodic checks run
    /// once a minute, and the log is compacted after 30 s
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(1..))]
    idle_seconds: u64,
    #[command(flatten)]
    comparison: Comparison,
    /// Print every sample as JSON instead of a table
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(arguments: &ScaleArguments) -> anyhow::Result<()> {
    let idle = Duration::from_secs(arguments.idle_seconds);
    let mut figures = Figures::default();

    let result = arguments.comparison.for_each_build(|build| {
        arguments.factors.iter().try_for_each(|factor| {
            let column = build.column(&format!("{factor} x"));
            measure(build, usize::from(*factor), idle, &mut |row, value| figures.add(&column, row, value))
        })
    });

    // Print the partial results even if the benchmark failed, because they took minutes to measure.
    figures.print(arguments.json)?;
    result
}

fn measure(build: &Build, factor: usize, idle: Duration, add: &mut dyn FnMut(&str, f64)) -> anyhow::Result<()> {
    let mut primary = Cluster::builder(5).program(&build.program).form();
    let operator = primary.leader_server().client().with_token(&primary.token);
    let processes = Vec::from_iter(primary.servers.iter().map(Server::process_id));
    let mut growth = MemoryGrowth::new(&processes, idle)?;

    progress(&format!("{factor} x: creating tokens and intentions"));
    let next = Arc::new(AtomicUsize::new(0));
    let clients = (0..CLIENTS).map(|_| create_service_tokens(operator.clone(), next.clone(), TOKENS * factor));
    runtime().block_on(try_join_all(clients))?;
    create_intentions(&operator, INTENTIONS * factor)?;
    add("anonymous memory per token and intention together, KiB", growth.kib_per_item(TOKENS * factor)?);

    progress("joining secondaries");
    let _secondaries = ["dc2", "dc3"].map(|name| {
        let started = wait::now();
        let secondary = Cluster::builder(1).secondary(name, &primary).program(&build.program).form();
        wait_until_replicated(&secondary);
        add("catch-up of a new secondary, s", started.elapsed().as_secs_f64());
        secondary
    });

    // The agents connect later, so that their cost is not mistaken for that of a larger state.
    let workload = Workload::for_cluster(&primary)?;
    let issued = fill(&primary, &workload, CERTIFICATES * factor, add)?;
    add("anonymous memory per certificate, KiB", growth.kib_per_item(issued)?);

    progress("joining agents");
    let started = wait::now();
    let fleet = Fleet::connect(&primary, AGENTS * factor, Arc::default())?;
    add("agents joined and connected/s", (AGENTS * factor) as f64 / started.elapsed().as_secs_f64());
    add("anonymous memory per agent connection, KiB", growth.kib_per_item(AGENTS * factor / processes.len())?);

    progress("measuring the idle cost and reads");
    add("idle CPU per server, %", mean_cpu_percent(&processes, idle)?);
    let memory = mean_memory(&processes)?;
    add("memory per server, MiB", memory.resident_mib);
    add("anonymous memory per server, MiB", memory.anonymous_mib);
    add("data directory, MiB", disk_mib(&primary.any().data_directory())?);
    READS.iter().try_for_each(|path| time_reads(&operator, path, "", add))?;

    let round = workload.run(CLIENTS, ISSUING_WITH_AGENTS)?.require_success()?;
    add("certificates/s while the agents are connected", round.rate());

    progress("rotating the root");
    let started = wait::now();
    let rotation = put(&operator, "/v1/carrack/ca/rotation", &json!({}))?;
    wait::until("the new root to be active", || {
        let status = operator.read("/v1/carrack/ca")?;
        let is_active = status["Rotation"]["ActivatedAt"].is_string() || status["LastRotation"]["ID"] == rotation["ID"];
        wait::holds(is_active, || status.to_string())
    });
    add("rotation until the new root is active, s", started.elapsed().as_secs_f64());
    READS[..2].iter().try_for_each(|path| time_reads(&operator, path, " while the old root drains", add))?;
    fleet.disconnect()?;

    let follower = primary.followers().remove(0);
    primary.server(&follower).kill();
    add("restart, s", restart(&mut primary, &follower));
    Ok(())
}

/// Attributes the growth of the servers' anonymous memory to the items that were added in the meantime.
struct MemoryGrowth<'a> {
    processes: &'a [u32],
    pause: Duration,
    last_mib: f64,
}

impl<'a> MemoryGrowth<'a> {
    fn new(processes: &'a [u32], pause: Duration) -> anyhow::Result<Self> {
        Ok(Self { processes, pause, last_mib: mean_memory(processes)?.anonymous_mib })
    }

    /// Waits until the servers have compacted their logs, and divides one server's growth by `items`.
    fn kib_per_item(&mut self, items: usize) -> anyhow::Result<f64> {
        thread::sleep(self.pause);

        let before_mib = self.last_mib;
        self.last_mib = mean_memory(self.processes)?.anonymous_mib;
        Ok((self.last_mib - before_mib) * 1024.0 / items as f64)
    }
}

fn time_reads(client: &Http, path: &str, condition: &str, add: &mut dyn FnMut(&str, f64)) -> anyhow::Result<()> {
    for _ in 0..REQUESTS_PER_READ {
        let started = wait::now();
        let response = client.send("GET", path, None).map_err(Error::msg)?;
        ensure!(response.status == 200, "GET {path}: {} {}", response.status, response.body);
        add(&format!("`{path}`{condition}, ms"), started.elapsed().as_secs_f64() * 1e3);
    }
    Ok(())
}

fn wait_until_replicated(secondary: &Cluster) {
    let client = secondary.client();
    wait::until("the tokens and intentions to be replicated", || {
        let federation = client.read("/v1/carrack/federation?stale")?;
        let streams = federation["Secondary"]["Streams"].as_array().ok_or("no streams are listed")?;
        let is_complete = |table: &str| {
            streams.iter().any(|stream| {
                stream["Table"] == table && stream["Reading"] == false && stream["Revision"].as_u64() > Some(0)
            })
        };
        wait::holds(is_complete("tokens") && is_complete("intentions"), || federation.to_string())
    });
}
