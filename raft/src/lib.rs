//! The Raft-replicated log and state of one datacenter, built on openraft and sled. The entry point is [`Replica`].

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
