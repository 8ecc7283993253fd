//! Metrics, alerts, and the reports behind `carrack status`.

pub mod alerts;
pub mod capacity;
pub mod denial_history;
pub mod lingering_leaves;
pub mod meshes;
pub mod metrics_task;
pub(crate) mod pod_names;
mod postdated_leaves;
pub mod reports;
pub mod supplied_certificates;
pub(crate) mod waits;
