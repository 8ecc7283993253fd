//! Executes the shell blocks of `docs/runbooks` unchanged, on machines that are made of Linux namespaces. The servers
//! encrypt their keys, and workloads in all datacenters keep performing mTLS handshakes. The tests need root.
//!
//! `starting_path` uses the same machines to execute `docs/start`.

mod all_servers_lost;
mod deployment;
mod lost_primary;
mod lost_quorum;
mod machine;
mod retire_lost_servers;
mod runbook;
mod start_page;
mod starting_path;
mod switchover;
