//! Streams state to agents, and tracks their connections, acknowledgements and traffic reports.
//!
//! Start at [`shared_messages`], which builds the trust bundle that every agent receives. [`topics`] serves each
//! agent's own subscriptions. [`connections`] records which bundle each agent uses, and [`acknowledge`] commits that to
//! the Raft log.

pub mod acknowledge;
pub mod connections;
pub mod overdue_agents;
pub mod party_reports;
pub mod pod_quota;
pub mod shared_messages;
pub mod topics;
pub mod traffic;
