//! The responses of the service catalog's routes. This file has carrack's own, and the submodules have Consul's.

mod check;
mod entries;
mod query;
mod service;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::{check::*, entries::*, query::*, service::*};

/// A registered service, with the number of its instances in each state of health.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceSummary {
    /// The service, as `web` or `NAMESPACE/web`.
    pub service: String,
    /// The number of instances. An instance and its sidecar count as one.
    pub instances: usize,
    /// The number of instances whose checks all pass.
    pub passing: usize,
    /// The number of instances whose worst check is a warning.
    pub warning: usize,
    /// The number of instances whose agent is disconnected, and that were not critical before.
    pub unconfirmed: usize,
    /// The number of instances with a critical check.
    pub critical: usize,
}

/// A registered instance of a service, combined with its sidecar.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct InstanceSummary {
    /// The instance's ID, which is unique within its node and namespace.
    #[serde(rename = "ID")]
    pub id: String,
    /// The service, as `web` or `NAMESPACE/web`.
    pub service: String,
    /// The node of the agent that registered the instance.
    pub node: String,
    /// The `IP:PORT` at which the instance or its sidecar accepts mTLS, or `null` if it is not in the mesh.
    pub mesh_address: Option<String>,
    /// `passing`, `warning`, `critical`, or `unconfirmed` if the agent is disconnected and no check was critical.
    pub health: String,
    /// The checks of the instance and its sidecar that do not pass.
    pub failing_checks: Vec<FailingCheck>,
    /// When the leader marked the agent as disconnected, in RFC 3339 format, or `null` if it is connected.
    pub disconnected_at: Option<String>,
}

/// A health check that does not pass.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct FailingCheck {
    /// The check's ID.
    #[serde(rename = "ID")]
    pub id: String,
    /// The check's display name.
    pub name: String,
    /// `warning` or `critical`.
    pub status: String,
    /// The start of the check's output, or the reason for maintenance. The application chooses this text.
    pub output: String,
}
