//! Streams state to agents, and tracks their connections, acknowledgements and traffic reports.

pub mod acknowledge;
pub mod connections;
pub mod overdue_agents;
pub mod party_reports;
pub mod shared_messages;
pub mod topics;
pub mod traffic;
