//! The diagnosis of a connection between two services.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of checking each step of a connection.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct Diagnosis {
    /// The calling service, as `api` or `NAMESPACE/api`.
    pub source: String,
    /// The service that is called, in the same format.
    pub destination: String,
    /// The datacenter in which the destination was checked.
    pub destination_datacenter: String,
    /// `failed` if a step has failed, or else `unknown` if a step is unknown, or else `passed`.
    pub status: FindingStatus,
    /// The first failed finding, or else the first unknown one. Null if every step has passed.
    pub cause: Option<Finding>,
    /// All six steps, in the order of a connection.
    pub steps: Vec<DiagnosisStep>,
    /// The facts that the check of the other side needs. Only a response for one `side` has them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summary: Option<SideSummary>,
}

/// The facts about one side of a connection on which the checks of the other side depend.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct SideSummary {
    /// The roots of the side's certificates.
    #[serde(rename = "RootIDs")]
    pub roots: Vec<String>,
    /// The issuers of those certificates.
    #[serde(rename = "IssuerIDs")]
    pub issuers: Vec<String>,
    /// The milliseconds since one of its proxies last started, got a certificate, or found its application up again.
    pub change_age_ms: Option<u64>,
    /// Whether its proxies report a failure of the pair, which explains a reset that the other side has seen.
    pub has_failures: bool,
    /// Whether all of its agents are disconnected from the servers.
    pub is_disconnected: bool,
    /// Whether it is a source whose upstream lists fixed addresses.
    pub has_fixed_addresses: bool,
}

/// One step of a connection.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct DiagnosisStep {
    /// The step.
    pub name: Step,
    /// The worst status among the findings. It is never `note`.
    pub status: FindingStatus,
    /// The findings, with the worst first.
    pub findings: Vec<Finding>,
}

/// The steps of a connection, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    #[default]
    Identity,
    Trust,
    Discovery,
    Route,
    Authorization,
    Observation,
}

impl Step {
    pub const ALL: [Self; 6] =
        [Self::Identity, Self::Trust, Self::Discovery, Self::Route, Self::Authorization, Self::Observation];

    /// Returns the human-readable name.
    pub const fn title(self) -> &'static str {
        match self {
            Self::Identity => "Identity",
            Self::Trust => "Trust",
            Self::Discovery => "Discovery",
            Self::Route => "Route",
            Self::Authorization => "Authorization",
            Self::Observation => "Observation",
        }
    }
}

/// Ordered from worst to best. `skipped` marks a step that does not apply, and a `note` affects no result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FindingStatus {
    Failed,
    #[default]
    Unknown,
    Passed,
    Skipped,
    Note,
}

impl FindingStatus {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Unknown => "unknown",
            Self::Passed => "passed",
            Self::Skipped => "skipped",
            Self::Note => "note",
        }
    }
}

/// One fact about a step.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
#[schemars(rename = "DiagnosisFinding")]
pub struct Finding {
    /// The step that the fact belongs to.
    pub step: Step,
    /// The effect of the fact on its step.
    pub status: FindingStatus,
    /// A stable identifier, such as `no_instance`.
    pub code: String,
    /// A description that names the instance, pod or host. It can quote a health check or a proxy.
    pub message: String,
    /// The next step. Omitted if there is nothing to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
    /// The shell command for that advice. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}
