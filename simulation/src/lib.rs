//! A deterministic simulator for multi-datacenter carrack deployments. It runs the production code of `node`, `raft`
//! and `authority` on simulated networks, disks and clocks. One seed determines the configuration, faults, workload,
//! keys and timers of a simulation run.
//!
//! Start reading at `scenario`, which derives a run's parameters from its seed, and `world`, which runs the hosts.
//! `workloads` contains the clients, and `faults` injects failures. `invariants` checks the servers and agents, while
//! `oracle` checks the responses that clients received.

pub mod coverage;

#[cfg(not(any(tokio_unstable, doc)))]
compile_error!(
    "the simulator needs `--cfg tokio_unstable` (set in .cargo/config.toml; the variable RUSTFLAGS replaces it)"
);

pub mod cli;
pub mod client;
pub mod crypto;
pub mod disk;
pub mod faults;
pub mod formation;
pub mod invariants;
pub mod oracle;
pub mod random;
pub mod scenario;
pub mod state_scenarios;
pub mod timeline;
pub mod trace;
pub mod workloads;
pub mod world;
