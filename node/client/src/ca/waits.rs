//! The open waits on changes of trust, and the parties that they wait for.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ClientHost;
use crate::value::GoDuration;

/// The parties of one kind that have not caught up with a change of trust.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct OpenWait {
    /// One of the kinds in docs/reference/waits.md.
    pub kind: String,
    /// `root`, `issuer`, `crl`, `jwt_key` or `revocation`.
    pub change: String,
    /// The effect on a party that stays behind: `none`, `rejects_valid`, `accepts_revoked` or `stops_issuing`.
    pub harm: String,
    /// Whether the change waits for the parties. With `needs_decision`, it stays blocked past its deadline until they
    /// catch up or an operator decides.
    pub state: OpenWaitState,
    /// Whether `status` reports the harm.
    pub harmed: bool,
    /// For example `agent`, `program`, `crl_subscriber`, `server` or `datacenter`.
    pub party_kind: String,
    /// The total number of parties, including those that `Parties` omits.
    pub party_count: u64,
    /// Up to 16 of the parties.
    pub parties: Vec<String>,
    /// The root, issuer or JWT-SVID key that changes.
    #[serde(rename = "KeyID")]
    pub key: Option<String>,
    /// When the wait began, in RFC 3339 format.
    pub since: String,
    /// The time at which the change proceeds without the parties, or an operator must decide.
    pub deadline: Option<String>,
    /// The expiry of the disconnected parties' last certificate. They are not listed after it.
    pub lease_expires_at: Option<String>,
    /// A human-readable description of the wait. Programs should use `Kind` instead.
    pub message: String,
    /// A command that ends the wait.
    pub command: Option<String>,
}

/// Whether a wait blocks its change. Later releases may add values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(transform = crate::value::open_enum)]
pub enum OpenWaitState {
    Blocking,
    NeedsDecision,
    NotBlocking,
    #[default]
    #[serde(other)]
    Other,
}

/// Selects the parties that changes of trust must no longer wait for.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PartyDismissalRequest {
    /// Up to 256 party IDs. This field or `DisconnectedFor` is required.
    pub parties: Vec<String>,
    /// Selects the agents and programs that have been disconnected for at least this long.
    pub disconnected_for: GoDuration,
    /// Declares that the hosts of `Parties` are destroyed, so that their certificates no longer count as in use. Fails
    /// for a connected party.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub gone: bool,
    /// Lists the selected parties without dismissing them.
    pub plan: bool,
}

/// The parties that a dismissal, or its plan, has selected.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PartyDismissalResponse {
    /// `false` for a plan.
    pub dismissed: bool,
    /// The total number of selected parties, including those that `Parties` omits.
    pub party_count: u64,
    /// Up to 1,000 of the selected parties.
    pub parties: Vec<String>,
    /// With `Gone`, the number of the parties' certificates that no longer count as in use. Otherwise `null`.
    pub gone_certificates: Option<u64>,
}

/// The roots that a program without an agent uses.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ProgramReportRequest {
    /// Distinguishes the programs of one service. A CRL subscriber uses the name of its subscription.
    pub name: String,
    /// The roots that the program certainly trusts.
    #[serde(rename = "LoadedRootIDs")]
    pub loaded_roots: Vec<String>,
    /// The roots that the program may trust, including those of an unfinished reload.
    #[serde(rename = "TrustedRootIDs")]
    pub trusted_roots: Vec<String>,
    /// The roots of the certificates that the program may present.
    #[serde(rename = "PresentedRootIDs")]
    pub presented_roots: Vec<String>,
    /// The issuers of the certificates that the program may present. Without any, a withdrawal waits 75 seconds.
    #[serde(rename = "PresentedIssuerIDs", skip_serializing_if = "Vec::is_empty")]
    pub presented_issuers: Vec<String>,
    /// The expiry of the program's certificate, in RFC 3339 format.
    pub expires_at: String,
    /// Distinguishes hosts that use the same `Name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<ClientHost>,
}
