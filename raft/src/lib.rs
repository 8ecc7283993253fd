//! The replicated log of one datacenter: openraft on sled behind one handle, [`Replica`].

mod agents;
mod answering;
mod applied;
mod changes;
mod digests;
mod directory;
pub mod engine;
pub mod error_chain;
mod high_water;
mod leader_clock;
mod log_store;
mod membership;
mod network;
pub mod ports;
mod proposer;
mod reads;
#[cfg(test)]
mod released;
mod replica;
mod room;
pub mod runtime;
mod snapshot;
mod starts;
mod state_machine;
mod status;
mod tuning;
mod type_config;
mod watch;

pub use agents::AgentRegistry;
pub use applied::AppliedState;
pub use changes::{Changed, Changes};
pub use directory::Directory;
pub use high_water::{HighWaterError, rejoin};
pub use leader_clock::{ClockStatus, VotersClocks};
pub use log_store::{LogError, OpenEngine};
pub use membership::MembershipError;
pub use network::{PeerServer, RpcService, Transfer};
pub use proposer::{ProposeError, Proposed};
pub use reads::ReadError;
pub use replica::{InitializeError, OpenError, Replica, ReplicaOptions, ReplicaPorts, SurvivorError};
pub use snapshot::SnapshotError;
pub use starts::StartsError;
pub use status::{Leadership, MembershipId, MembershipView, Replication, Role, Status};
pub use tuning::Tuning;
pub use watch::{TooManyWatchers, WATCHERS_MAX};
