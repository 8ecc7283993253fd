//! Metrics, alerts, and the reports behind `carrack status`.

pub mod alerts;
pub mod metrics_task;
pub mod reports;
