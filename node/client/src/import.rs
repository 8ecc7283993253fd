//! The report of an import from Consul, or of its plan.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The report of an import from Consul, or of its plan.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct ImportReport {
    /// Whether the import was carried out. `false` for a plan.
    pub applied: bool,
    /// The status of Consul's active root in carrack.
    pub root: RootStatus,
    /// The numbers of objects for each kind, such as `policy` or `token`.
    pub counts: BTreeMap<String, ImportCounts>,
    /// The problems that stop the import.
    pub conflicts: Vec<Finding>,
    /// The objects that are skipped, and the access that Consul grants but carrack will not.
    pub losses: Vec<Finding>,
    /// The objects from an earlier import that are updated or deleted.
    pub changes: Vec<Finding>,
    /// Human-readable descriptions of the problems that do not stop the import.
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

/// The effect of an import on one kind of object.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct ImportCounts {
    /// The number of objects that are new to carrack.
    pub create: u64,
    /// The number of existing objects that the import changes.
    pub update: u64,
    /// The number of objects from an earlier import that this import deletes.
    pub delete: u64,
    /// The number of objects that already match Consul's.
    pub unchanged: u64,
    /// The number of Consul's objects that are not imported.
    pub skip: u64,
}

/// A conflict, loss or change that an import reports for one object.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct Finding {
    /// The type of the object, such as `policy`, `token` or `intention`.
    pub kind: String,
    /// A human-readable name that identifies the object.
    pub name: String,
    /// A human-readable description of the problem or the change.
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

/// A datacenter's record of its imports from Consul.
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

/// A secondary whose `LeafCertTTL` in Consul is unknown.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct UnreachedSecondary {
    /// The datacenter's name, as in `?dc=`.
    pub datacenter: String,
    /// A human-readable explanation of why the value could not be read.
    pub reason: String,
}
