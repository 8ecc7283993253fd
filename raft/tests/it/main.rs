//! Whole replicas in one process over loopback connections: elections, forwarding, snapshots, crashes, clocks.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod clocks;
mod cluster;
mod copies;
mod crashes;
mod differing;
mod failover;
mod forwarding;
mod network;
mod probe;
mod slow_links;
mod slow_stream;
mod snapshots;
mod survivor;
