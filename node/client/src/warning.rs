//! Warnings about requests that the server accepts although they may be harmful.

use carrack_authority::key::KeyKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The cause of a warning. Later releases may add values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(transform = crate::value::open_enum)]
pub enum WarningCode {
    Ed25519Root,
    PostQuantumRoot,
    PostQuantumCrossSignature,
    MeshTrustAnchors,
    ZeroLeafTtl,
    AcmeSetup,
    AcmeTrustAnchors,
    DisconnectedParties,
    LongLivedCertificates,
    SharedIpAddress,
    FormerPrimaryWorkloads,
    NoPromotableSecondary,
    UnfencedPromotion,
    RootWithoutCrlSign,
    RetiredRootKey,
    LiteralPattern,
    SuspiciousAddress,
    StrandedAuthMethod,
    ProxyRequirement,
    IncompleteTraffic,
    #[serde(other)]
    Other,
}

/// A warning about a request that is allowed but may be harmful.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct Warning {
    /// The cause of the warning, as a value that programs can compare.
    pub code: WarningCode,
    /// The human-readable text, which also appears in `Warnings`.
    pub message: String,
    /// Whether an interactive client should require the user's confirmation before it sends the request.
    pub needs_confirmation: bool,
}

impl Warning {
    pub fn new(code: WarningCode, message: impl Into<String>) -> Self {
        let needs_confirmation = matches!(code, WarningCode::Ed25519Root | WarningCode::PostQuantumRoot);
        Self { code, message: message.into(), needs_confirmation }
    }

    /// Returns the warning about a root key that the server accepts without confirmation. Clients also call this before
    /// they write, so that the user can confirm the key type.
    pub fn for_root_key(kind: KeyKind) -> Option<Self> {
        let message = "Some TLS peers do not accept an ed25519 root: Envoy refuses it.";
        (kind == KeyKind::Ed25519).then(|| Self::new(WarningCode::Ed25519Root, message))
    }
}

// A doc comment would become the description of each response that includes these fields.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct Warnings {
    /// The human-readable text of each warning.
    #[serde(rename = "Warnings", skip_serializing_if = "Vec::is_empty")]
    pub messages: Vec<String>,
    /// The same warnings, each with its code.
    #[serde(rename = "WarningDetails", skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<Warning>,
}

impl From<Vec<Warning>> for Warnings {
    fn from(details: Vec<Warning>) -> Self {
        Self { messages: details.iter().map(|warning| warning.message.clone()).collect(), details }
    }
}
