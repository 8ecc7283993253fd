//! What is answered about other datacenters.

use serde::Deserialize;

use crate::cli::federation::Withheld;

/// `GET /v1/carrack/federation`
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Federation {
    /// The datacenter that answered.
    pub datacenter: String,
    /// The primary.
    pub primary: String,
    /// The trust domain.
    pub trust_domain: String,
    /// The cluster's id.
    #[serde(default)]
    pub cluster_id: String,
    /// Where its servers are reached.
    #[serde(default)]
    pub wan_addresses: Vec<String>,
    /// The other datacenters.
    #[serde(default)]
    pub datacenters: Vec<FederationDatacenter>,
    /// In a secondary: how it stands with the primary.
    #[serde(default)]
    pub secondary: Option<Secondary>,
}

/// A datacenter.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FederationDatacenter {
    /// The name.
    pub name: String,
    /// The cluster's id.
    #[serde(default)]
    pub cluster_id: String,
    /// Whether it is the primary.
    #[serde(default)]
    pub primary: bool,
    /// Where its servers are reached.
    #[serde(default)]
    pub wan_addresses: Vec<String>,
    /// When it joined, or was first heard of.
    #[serde(default)]
    pub known_since: String,
    /// When the last message from it arrived.
    pub last_contact: Option<String>,
    /// How long ago that was.
    pub last_contact_seconds_ago: Option<u64>,
    /// Its unexpired issuers.
    pub issuers: Option<u64>,
    /// When the last of them ends.
    pub issuers_until: Option<String>,
    /// In the primary: the feature level that it reads.
    #[serde(default)]
    pub feature_level: Option<u32>,
    /// In the primary: what it is not sent.
    #[serde(default)]
    pub withheld: Option<Withheld>,
}

/// How a secondary stands with the primary.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Secondary {
    /// The primary.
    pub primary: String,
    /// Until when it issues without the primary.
    pub issues_until: Option<String>,
    /// In how many seconds that is.
    #[serde(default)]
    pub issues_for_seconds: u64,
    /// How long tokens of all datacenters are honoured after the primary was heard.
    #[serde(default)]
    pub token_staleness_max: String,
    /// How long it issues after the primary was heard.
    #[serde(default)]
    pub halt_staleness_max: String,
    /// Whether that is over, so that nothing is issued.
    #[serde(default)]
    pub halt_unknown: bool,
    /// The tables that are followed.
    #[serde(default)]
    pub streams: Vec<FollowedTable>,
    /// Who leads, if the server that was asked does not.
    #[serde(default)]
    pub leader: Option<String>,
    /// Servers whose issuer was not signed.
    #[serde(default)]
    pub unsigned_issuers: Vec<UnsignedIssuer>,
    /// Why the primary does not know where this datacenter is.
    #[serde(default)]
    pub unannounced: Option<String>,
    /// Why the primary's roots are not taken over, and what to do.
    #[serde(default)]
    pub refused_roots: Option<String>,
    /// Why the primary does not know where this datacenter is with the roots.
    #[serde(default)]
    pub unstood: Option<String>,
    /// The first of the primary's tokens that are not honoured here.
    #[serde(default)]
    pub hidden_tokens: Vec<HiddenToken>,
}

/// A token of the primary behind a local one.
#[derive(Debug, Deserialize)]
pub struct HiddenToken {
    /// Its accessor id.
    #[serde(rename = "AccessorID")]
    pub accessor: String,
    /// That of the local one.
    #[serde(rename = "LocalAccessorID")]
    pub local: String,
}

/// A table that a secondary follows.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FollowedTable {
    /// Its name.
    pub table: String,
    /// The primary's revision up to which it is here.
    pub revision: u64,
    /// Whether the whole table is being read.
    #[serde(default)]
    pub reading: bool,
    /// When the primary was heard, by the log.
    pub heard_at: Option<String>,
    /// Whether the stream is open.
    pub open: Option<bool>,
    /// How many revisions are missing.
    pub lag: Option<u64>,
    /// How long ago the primary was heard.
    pub silent_seconds: Option<u64>,
    /// What is wrong.
    pub trouble: Option<String>,
}

/// A server whose issuer the primary did not sign.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct UnsignedIssuer {
    /// The server.
    pub node_name: String,
    /// Why.
    pub reason: String,
}

/// `PUT /v1/carrack/federation/token`
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FederationToken {
    /// The token.
    pub token: String,
    /// The datacenter that it is for.
    pub datacenter: String,
    /// Its end.
    pub expires_at: String,
    /// The command that uses it.
    pub command: String,
}
