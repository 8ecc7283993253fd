//! The response body of `/v1/carrack/federation`.

use carrack_federation::secondary::StreamError;
use serde::{Deserialize, Serialize};

/// `GET /v1/carrack/federation`
#[derive(Clone, Debug, Deserialize, Serialize)]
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
    pub datacenters: Vec<DatacenterEntry>,
    /// In a secondary: how it stands with the primary.
    pub secondary: Option<SecondaryEntry>,
}

/// A datacenter.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct DatacenterEntry {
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
    /// `None` between two secondaries, which exchange no reports.
    pub last_contact: Option<String>,
    /// How long ago that was.
    pub last_contact_seconds_ago: Option<u64>,
    /// In the primary: the unexpired issuers that were signed for it.
    pub issuers: Option<usize>,
    /// In the primary: when the last of them ends.
    pub issuers_until: Option<String>,
    /// In the primary: the feature level that it reads.
    pub feature_level: Option<u32>,
    /// In the primary: what it is not sent, because it would misread it.
    pub withheld: Option<WithheldCounts>,
}

/// What a datacenter is not sent, because it would misread it.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct WithheldCounts {
    /// Policies.
    pub policies: usize,
    /// Tokens.
    pub tokens: usize,
    /// Intentions.
    pub intentions: usize,
}

/// How a secondary stands with the primary.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct SecondaryEntry {
    /// The primary.
    pub primary: String,
    /// Until when it issues without the primary: the end of the last of this datacenter's live issuers, or of the time that it may go on
    /// without hearing whether it is halted.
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
    pub streams: Vec<StreamEntry>,
    /// On another server than the leader: who leads, and alone knows what is told on the leader.
    pub leader: Option<String>,
    /// On the leader: servers whose issuer the primary did not sign at the last try.
    #[serde(default)]
    pub unsigned_issuers: Vec<UnsignedIssuer>,
    /// On the leader: why the primary does not know where this datacenter is now.
    pub unannounced: Option<String>,
    /// On the leader: why the primary's roots are not taken over, and what to do.
    pub refused_roots: Option<String>,
    /// On the leader: why the primary does not know where this datacenter is with the roots.
    pub unstood: Option<String>,
    /// The primary's tokens that are not honoured here, because a local one has their accessor id or secret; the first of them.
    #[serde(default)]
    pub hidden_tokens: Vec<HiddenTokenEntry>,
}

/// A token of the primary behind a local one.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct HiddenTokenEntry {
    /// Its accessor id.
    #[serde(rename = "AccessorID")]
    pub accessor: String,
    /// The local one.
    #[serde(rename = "LocalAccessorID")]
    pub local: String,
}

/// A table that a secondary follows.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct StreamEntry {
    /// Its name.
    pub table: String,
    /// The primary's revision up to which it is here.
    pub revision: u64,
    /// Whether the whole table is being read.
    #[serde(default)]
    pub reading: bool,
    /// When the primary was heard, by the log.
    pub heard_at: Option<String>,
    /// On the leader: whether the stream is open.
    pub open: Option<bool>,
    /// On the leader: how many revisions the primary was ahead when it was heard last, all tables together.
    pub lag: Option<u64>,
    /// On the leader: how long ago the primary was heard.
    pub silent_seconds: Option<u64>,
    /// What is wrong.
    #[serde(with = "message", default)]
    pub trouble: Option<StreamError>,
}

/// A server whose issuer the primary did not sign.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct UnsignedIssuer {
    /// The server.
    pub node_name: String,
    /// Why.
    pub reason: String,
}

/// A stream error is its message in JSON.
mod message {
    use serde::{Deserializer, Serializer};

    use super::{Deserialize, Serialize, StreamError};

    pub(super) fn serialize<S: Serializer>(error: &Option<StreamError>, serializer: S) -> Result<S::Ok, S::Error> {
        error.as_ref().map(ToString::to_string).serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<StreamError>, D::Error> {
        Ok(Option::<String>::deserialize(deserializer)?.map(StreamError::Other))
    }
}
