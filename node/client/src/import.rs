//! The report of an import from Consul, or of its plan.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct ImportReport {
    /// `false` for a plan
    pub applied: bool,
    /// The status of Consul's root in carrack: `missing`, `pending`, `active` or `retired`
    pub root: RootStatus,
    /// `Create`, `Update`, `Delete`, `Unchanged` and `Skip`, for each kind of object
    pub counts: BTreeMap<String, ImportCounts>,
    /// The problems that stop the import.
    pub conflicts: Vec<Finding>,
    /// The objects that are skipped, and the access that Consul grants but carrack will not.
    pub losses: Vec<Finding>,
    /// The objects from an earlier import that are updated or deleted.
    pub changes: Vec<Finding>,
    /// A list of messages
    pub warnings: Vec<String>,
}

/// The status of Consul's active root in carrack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RootStatus {
    /// carrack does not trust the root, so services cannot move one at a time.
    #[default]
    Missing,
    /// The import will rotate to the root, or that rotation has not activated it yet.
    Pending,
    Active,
    /// carrack has rotated to another root, but still trusts this one.
    Retired,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct ImportCounts {
    pub create: u64,
    pub update: u64,
    pub delete: u64,
    pub unchanged: u64,
    pub skip: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct Finding {
    pub kind: String,
    pub name: String,
    pub reason: String,
    /// The fields that an update changes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<String>,
}

impl Finding {
    pub fn new(kind: &str, name: &str, reason: impl ToString) -> Self {
        Self { kind: kind.into(), name: name.into(), reason: reason.to_string(), fields: Vec::new() }
    }

    pub fn update(kind: &str, name: &str, fields: Vec<String>) -> Self {
        let finding = Self::new(kind, name, format!("the import changes {}", fields.join(", ")));
        Self { fields, ..finding }
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct MigrationStatus {
    /// The longest `LeafCertTTL` of Consul that this datacenter has imported, or 0.
    #[serde(rename = "LeafCertTTLSeconds")]
    pub leaf_ttl_seconds: u64,
}

/// The result of finishing a migration.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct FinishedImport {
    /// The time at which the last certificate that Consul has issued expires.
    pub certificates_expire_at: String,
    /// Whether Consul's root is in the trust bundle.
    pub root_trusted: bool,
    /// Whether Consul's root is the active root.
    pub root_active: bool,
    /// The secondaries whose `LeafCertTTL` in Consul is unknown.
    pub unreached_datacenters: Vec<UnreachedSecondary>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct UnreachedSecondary {
    pub datacenter: String,
    pub reason: String,
}
