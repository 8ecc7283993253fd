//! Response bodies of `/v1/carrack/audit`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response to `GET /v1/carrack/audit`.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct AuditServers {
    /// The name of the responding datacenter.
    pub datacenter: String,
    /// The names of the servers, for use in `GET /v1/carrack/audit/{server}`.
    pub servers: Vec<String>,
    /// The ID of each server, by name.
    #[serde(rename = "NodeIDs")]
    pub node_ids: BTreeMap<String, u64>,
}

/// The response to `GET /v1/carrack/audit/{server}`.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct AuditPage {
    /// The records, each as a JSON string, exactly as it is stored. Damaged lines match every filter.
    pub lines: Vec<String>,
    /// The `cursor` parameter for the next page.
    pub cursor: String,
    /// Whether the log continues after `Cursor`. A page covers 1 MiB of the log, so it can be empty although this is
    /// true.
    pub has_more: bool,
}
