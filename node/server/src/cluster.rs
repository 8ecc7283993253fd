//! This server's membership in its datacenter: peers, discovery, mTLS, health and disk space.

pub(crate) mod absent_servers;
pub mod clock_problems;
pub mod discovery;
pub mod disk_reserve;
pub mod leaderless;
pub mod leadership_transfer;
pub mod member_record;
pub mod peer_calls;
pub(crate) mod peer_dialer;
pub mod peer_health;
pub(crate) mod peers;
pub mod quorum_check;
pub mod transport;
pub mod trust_task;
