//! `cargo run --release -p carrack-tests --bin bench -- <what>`: real server processes under a closed-loop client,
//! beside the raw limits of the same machine in the same run. It prints figures and judges none.

mod agents;
mod authorize;
mod backup;
mod client;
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
mod post_quantum;
mod process;
mod proxy;
mod restart;
mod rotation;
mod scale;
mod tokens;
mod ui;

use clap::{Parser, Subcommand};

/// Measures carrack.
#[derive(Parser)]
#[command(name = "bench")]
struct Arguments {
    #[command(subcommand)]
    what: What,
}

/// What is measured.
#[derive(Subcommand)]
enum What {
    /// Issuing rate, latency, CPU and memory of carrack and of the Vault, OpenBao and Consul programs on PATH
    Peers(peers::PeersArguments),
    /// Issuing rate, handshake time and chain size with ML-DSA-65, next to P-256
    PostQuantum(post_quantum::PostQuantumArguments),
    /// Latency during snapshots, memory, and the time to fail over and restart, with many certificates
    Restart(restart::RestartArguments),
    /// Issuing, reads, replication, restart and rotation in three datacenters, at several sizes
    Scale(scale::ScaleArguments),
    /// Committed leaves per second on three servers, and the CPU each costs
    Leaves(leaves::LeavesArguments),
    /// How fast secondaries take over the primary's tokens, and how soon a deleted one ends there
    Tokens(tokens::TokensArguments),
    /// Decisions on connections: alone, and over HTTP on an agent and on a server
    Authorize(authorize::AuthorizeArguments),
    /// Logins by what a platform has signed: `jwt` and `kubernetes`
    Logins(logins::LoginsArguments),
    /// Writes of intentions on three servers, and whom they wake
    Intentions(intentions::IntentionsArguments),
    /// Many agents' streams on one server: what they cost, and how soon a change has come in all
    Agents(agents::AgentsArguments),
    /// Rotations of the root under the leaves of an agent: until it is active, and until all are under it
    Rotation(rotation::RotationArguments),
    /// Bytes through the proxy of a service, beside HAProxy and nginx, and decisions at the agent's socket
    Proxy(proxy::ProxyArguments),
    /// What an agent keeps for a cached service, and a server for a blocked query
    Memory(memory::MemoryArguments),
    /// Time to save, restore and recover a large datacenter, and the latency of issuing during a save
    Backup(backup::BackupArguments),
    /// Time to render each view of the web UI in a large datacenter
    Ui(ui::UiArguments),
}

fn main() -> anyhow::Result<()> {
    match Arguments::parse().what {
        What::Peers(arguments) => peers::run(&arguments),
        What::PostQuantum(arguments) => post_quantum::run(&arguments),
        What::Restart(arguments) => restart::run(&arguments),
        What::Scale(arguments) => scale::run(&arguments),
        What::Leaves(arguments) => leaves::run(&arguments),
        What::Tokens(arguments) => tokens::run(&arguments),
        What::Authorize(arguments) => authorize::run(&arguments),
        What::Logins(arguments) => logins::run(&arguments),
        What::Intentions(arguments) => intentions::run(&arguments),
        What::Agents(arguments) => agents::run(&arguments),
        What::Rotation(arguments) => rotation::run(&arguments),
        What::Proxy(arguments) => proxy::run(&arguments),
        What::Backup(arguments) => backup::run(&arguments),
        What::Ui(arguments) => ui::run(&arguments),
        What::Memory(arguments) => memory::run(&arguments),
    }
}
