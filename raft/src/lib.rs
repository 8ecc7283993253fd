//! The Raft-replicated log and state of one datacenter, built on openraft and sled. The entry point is [`Replica`].
//!
//! # The path of a write
//!
//! 1. `proposer` batches commands. A follower forwards each batch to the leader.
//! 2. The leader timestamps the batch with `leader_clock`, and submits it to openraft as one log entry.
//! 3. openraft replicates the entry over `network`. On each server, `log_store` writes it to an [`engine`].
//! 4. `state_machine` applies the committed entry, and publishes a new [`AppliedState`].
//!
//! Readers load the latest [`AppliedState`]. For a linearizable read, `reads` first gets a read index from the leader.
//!
//! # Detecting lost data
//!
//! Raft assumes that a server never loses what it has acknowledged. `high_water` detects a truncated log,
//! `incarnations` detects a server that runs from an old copy of its data directory, and `state_digests` detects
//! replicas whose states have diverged.
//!
//! Start with `replica.rs` for the API, and `replica/open.rs` for how the parts are connected.

mod agent_registry;
mod applied;
mod changes;
mod disk_reserve;
pub mod engine;
mod failover;
mod heartbeat;
mod high_water;
mod incarnations;
mod latency;
mod leader_clock;
mod log_store;
mod membership;
mod network;
pub mod ports;
mod proposer;
mod reachability;
mod reads;
mod replica;
pub mod runtime;
mod snapshot;
mod state_digests;
mod state_machine;
mod status;
#[cfg(test)]
mod tests;
mod tuning;
mod type_config;
mod watch;

pub use agent_registry::AgentRegistry;
pub use applied::AppliedState;
pub use changes::{ChangeSubscription, StateChange};
pub use high_water::{HighWaterError, rejoin_instructions};
pub use incarnations::IncarnationsFileError;
pub use latency::SlowLinks;
pub use leader_clock::{ClockStatus, VoterClocks};
pub use log_store::{LogError, OpenEngine};
pub use membership::MembershipError;
pub use network::{PeerServer, RpcService, Transfer};
pub use proposer::{ProposalResult, ProposeError};
pub use reads::ReadError;
pub use replica::{
    InitializeError, OpenError, Replica, ReplicaOptions, ReplicaPorts, SurvivorError,
    import::{ImportError, StoreImport},
};
pub use snapshot::{RECORDS_MAX, SnapshotError, write_in_batches};
pub use status::{Leadership, MembershipId, MembershipView, Replication, Role, Status};
pub use tuning::Tuning;
pub use watch::{TooManyWatchers, WATCHERS_MAX};
