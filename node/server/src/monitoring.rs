//! The task that refreshes the metrics, and the history of denials.

pub mod denial_history;
pub mod metrics_task;
mod service_health;
