//! Observability: logs, metrics and certificate expiry alarms. Also contains the process hardening that disables core
//! dumps and debugger access.

pub mod dropped;
pub mod expiry;
pub mod exposition;
pub mod hardening;
pub mod labels;
pub mod logs;
pub mod metrics;
pub mod problems;
pub mod prometheus_text;
pub mod traffic;
