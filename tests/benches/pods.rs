//! Logs in many pods concurrently through emulated node agents, and counts the requests at a real Kubernetes API server.

use std::{
    fs,
    io::{self, Write},
};

use anyhow::anyhow;
use carrack_base::tls::client::ServerRoots;
use carrack_proto::agent::{PodCaller, agents_client::AgentsClient};
use carrack_tests::{
    cluster::Cluster,
    grpc::{connect_agent, join_agent},
    http::runtime,
    node_pods::{METHOD, PodCluster},
};
use clap::Args;
use comfy_table::Table;
use futures::future::try_join_all;
use tokio::time::Instant;

/// Options of the `pods` benchmark.
#[derive(Args)]
pub(crate) struct PodsArguments {
    /// Number of pods
    #[arg(long, default_value_t = 1_000)]
    pods: usize,
    /// Number of nodes, each with one agent
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=100))]
    nodes: u8,
}

pub(crate) fn run(arguments: &PodsArguments) -> anyhow::Result<()> {
    let cluster = Cluster::form(3);
    let kubernetes = PodCluster::start(&cluster)?;

    let mut agents = Vec::new();
    for (number, server) in (0..arguments.nodes).zip(cluster.servers.iter().cycle()) {
        let node = format!("n{number}");
        let address = server.grpc.to_string();
        let token = kubernetes.log_in_agent(&cluster, &node, "agent", &node)?.parse()?;
        let roots = ServerRoots::from_pem(&fs::read_to_string(server.data_directory().join("server-ca.pem"))?)?;
        let credential = runtime().block_on(join_agent(&address, &token))?;
        agents.push((node, AgentsClient::new(runtime().block_on(connect_agent(&address, roots, &credential))?)));
    }

    let mut logins = Vec::new();
    for (number, (node, client)) in (0..arguments.pods).zip(agents.iter().cycle()) {
        let pod_uid = kubernetes.create_pod(&format!("web-{number}"), "web", node)?;
        let mut client = client.clone();
        logins.push(async move { client.log_in_pod(PodCaller { auth_method: METHOD.into(), pod_uid }).await });
    }

    let before = pod_requests(&kubernetes)?;
    let started = Instant::now();
    let count = runtime().block_on(try_join_all(logins))?.len();
    let seconds = started.elapsed().as_secs_f64();
    let after = pod_requests(&kubernetes)?;

    let mut table = Table::new();
    table.set_header(["logins", "nodes", "seconds for all", "lists of pods", "reads of one pod"]);
    let [lists, reads] = [0, 1].map(|verb| (after[verb] - before[verb]).to_string());
    table.add_row([count.to_string(), arguments.nodes.to_string(), format!("{seconds:.2}"), lists, reads]);
    Ok(writeln!(io::stdout(), "{table}")?)
}

/// Returns the API server's own counts of LIST and GET requests for pods.
fn pod_requests(kubernetes: &PodCluster) -> anyhow::Result<[u64; 2]> {
    let metrics = kubernetes.administrator.send("GET", "/metrics", None).map_err(|error| anyhow!(error))?.body;
    let counters = metrics
        .lines()
        .filter(|line| line.starts_with("apiserver_request_total{") && line.contains("resource=\"pods\""));
    let sum = |verb: &str| {
        let lines = counters.clone().filter(|line| line.contains(&format!("verb=\"{verb}\"")));
        lines.map(|line| line.rsplit(' ').next().unwrap_or_default().parse::<u64>()).sum::<Result<u64, _>>()
    };
    Ok([sum("LIST")?, sum("GET")?])
}
