//! This server's membership in its datacenter: peers, discovery, mTLS, health and disk space.

pub(crate) mod absent_servers;
pub mod clock_problems;
pub mod discovery;
pub mod disk_reserve;
pub mod leaderless;
pub mod leadership_transfer;
pub mod level_migration;
pub mod member_record;
pub mod peer_calls;
pub(crate) mod peer_dialer;
pub mod peer_health;
pub(crate) mod peers;
pub mod quorum_check;
pub mod raft_port;
pub mod rollback;
pub mod transport;
pub mod trust_task;

use std::sync::{Arc, atomic::AtomicBool};

use self::{
    absent_servers::ServerPresence, discovery::PeerDiscovery, peer_health::PeerHealth, rollback::PendingRollback,
};

/// This server's view of the other servers of its datacenter.
pub struct ClusterContext {
    /// Address discovery: queries other servers for addresses and announces this server's own.
    pub peer_discovery: Arc<PeerDiscovery>,
    /// The servers that have been unreachable for some time. Tracked only while this server is the leader.
    pub presence: Arc<ServerPresence>,
    /// The results of this server's health probes of its peers.
    pub peer_health: PeerHealth,
    /// Whether this server has caught up with the leader since the process started.
    pub has_caught_up: AtomicBool,
    pub rollback: Arc<PendingRollback>,
}
