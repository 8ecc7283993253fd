//! Benchmarks that drive real server processes with closed-loop clients, and measure the machine's hardware limits in
//! the same run. They print results, and only `soak` enforces thresholds. Run one with `cargo run --release -p
//! carrack-benches -- <benchmark>`.

mod acknowledgements;
mod acme;
mod agents;
mod authorize;
mod backup;
mod catalog;
mod client;
mod comparison;
mod crls;
mod figures;
mod follower;
mod http_load;
mod intentions;
mod issuing;
mod latencies;
mod leaves;
mod limits;
mod logins;
mod memory;
mod namespaces;
mod peers;
mod pod_watch;
mod pods;
mod post_quantum;
mod process;
mod proxy;
mod restart;
mod rotation;
mod scale;
mod soak;
mod tokens;
mod traffic;
mod ui;

use clap::{Parser, Subcommand};

/// Measures carrack.
#[derive(Parser)]
#[command(name = "bench")]
struct Arguments {
    #[command(subcommand)]
    benchmark: Benchmark,
}

/// The available benchmarks.
#[derive(Subcommand)]
enum Benchmark {
    /// Issuing rate, latency, CPU and memory of carrack and of Vault, OpenBao, Consul, SPIRE and step-ca, if on PATH
    Peers(peers::PeersArguments),
    /// Issuing rate, handshake time and chain size with ML-DSA-65, next to P-256
    PostQuantum(post_quantum::PostQuantumArguments),
    /// Latency during snapshots, memory, and the time to fail over and restart, with many certificates
    Restart(restart::RestartArguments),
    /// Issuing, reads, replication, restart and rotation in three datacenters, at several sizes
    Scale(scale::ScaleArguments),
    /// Committed leaves per second on three servers, and the CPU each costs
    Leaves(leaves::LeavesArguments),
    /// Token replication rate to secondaries, and the time until a secondary rejects a deleted token
    Tokens(tokens::TokensArguments),
    /// Authorization decisions in process, and over HTTP on an agent and on a server
    Authorize(authorize::AuthorizeArguments),
    /// Login rate with the `jwt` and `kubernetes` auth methods
    Logins(logins::LoginsArguments),
    /// ACME orders per second on three servers, and the records that remain after the orders expire
    Acme(acme::AcmeArguments),
    /// Logins of many pods through their nodes' agents, and the requests that they cause at a real API server
    Pods(pods::PodsArguments),
    /// A server's memory and CPU time while it watches many pods of a real API server
    PodWatch(pod_watch::PodWatchArguments),
    /// Intention writes on three servers, and the blocking queries that they wake
    Intentions(intentions::IntentionsArguments),
    /// Cost of many agent streams on one server, and the time for a change to reach all of them
    Agents(agents::AgentsArguments),
    /// Raft entries and the issuing rate while many agents acknowledge a new root
    Acknowledgements(acknowledgements::AcknowledgementsArguments),
    /// The issuing rate and the servers' memory while many agents report their live traffic, and while they do not
    Traffic(traffic::TrafficArguments),
    /// Time until many agents have received and acknowledged a new CRL
    Crls(crls::CrlsArguments),
    /// Time until a new root is active, and until the agents of several datacenters have renewed their leaves
    Rotation(rotation::RotationArguments),
    /// Throughput of `carrack proxy`, HAProxy and nginx, and the authorization rate at the agent's socket
    Proxy(proxy::ProxyArguments),
    /// Time until a proxy follows a registration, beside Consul; issuing during health changes; memory per instance
    Catalog(catalog::CatalogArguments),
    /// Agent memory per cached service, and server memory per blocking query
    Memory(memory::MemoryArguments),
    /// Time to save, restore and recover a large datacenter, and the latency of issuing during a save
    Backup(backup::BackupArguments),
    /// Time to render each view of the web UI in a large datacenter
    Ui(ui::UiArguments),
    /// Tables, memory, disk use and open files under an hour of churn; fails unless all of them level off
    Soak(soak::SoakArguments),
}

fn main() -> anyhow::Result<()> {
    match Arguments::parse().benchmark {
        Benchmark::Peers(arguments) => peers::run(&arguments),
        Benchmark::PostQuantum(arguments) => post_quantum::run(&arguments),
        Benchmark::Restart(arguments) => restart::run(&arguments),
        Benchmark::Scale(arguments) => scale::run(&arguments),
        Benchmark::Leaves(arguments) => leaves::run(&arguments),
        Benchmark::Tokens(arguments) => tokens::run(&arguments),
        Benchmark::Authorize(arguments) => authorize::run(&arguments),
        Benchmark::Logins(arguments) => logins::run(&arguments),
        Benchmark::Acme(arguments) => acme::run(&arguments),
        Benchmark::Pods(arguments) => pods::run(&arguments),
        Benchmark::PodWatch(arguments) => pod_watch::run(&arguments),
        Benchmark::Intentions(arguments) => intentions::run(&arguments),
        Benchmark::Agents(arguments) => agents::run(&arguments),
        Benchmark::Acknowledgements(arguments) => acknowledgements::run(&arguments),
        Benchmark::Traffic(arguments) => traffic::run(&arguments),
        Benchmark::Crls(arguments) => crls::run(&arguments),
        Benchmark::Rotation(arguments) => rotation::run(&arguments),
        Benchmark::Proxy(arguments) => proxy::run(&arguments),
        Benchmark::Catalog(arguments) => catalog::run(&arguments),
        Benchmark::Backup(arguments) => backup::run(&arguments),
        Benchmark::Ui(arguments) => ui::run(&arguments),
        Benchmark::Memory(arguments) => memory::run(&arguments),
        Benchmark::Soak(arguments) => soak::run(&arguments),
    }
}
