//! Records for external CAs: the providers that hold root keys outside the servers, and the root whose CSR is waiting
//! to be signed by a company CA.

use serde::{Deserialize, Serialize};

use crate::{
    id::{KeyId, Revision},
    key::{Der, KeyKind},
    root::SealedKey,
    time::Timestamp,
};

/// Maximum number of recorded CA providers. Each root in the trust bundle may use a different one.
pub const EXTERNAL_PROVIDERS_MAX: usize = 16;
/// Maximum length of a provider's location.
pub const LOCATION_BYTES_MAX: usize = 1024;

/// An external CA provider, as configured by an operator. Two providers of the same kind coexist while the root
/// migrates from one to the other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "OutsideProvider")]
pub struct ExternalProvider {
    /// The name by which roots refer to this provider.
    pub id: String,
    /// The provider type, such as `vault`.
    pub kind: String,
    /// The provider's location, for display. It contains no secrets.
    pub place: String,
    /// The provider's settings as JSON. They contain credentials, so they are sealed to the servers.
    pub settings: SealedKey,
    /// The time at which an operator configured the provider.
    pub written_at: Timestamp,
    pub created: Revision,
    pub modified: Revision,
}

/// A root that has a key but no certificate yet. A company CA signs its CSR out of band.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestedRoot {
    /// The identifier of the root's public key.
    pub key: KeyId,
    /// The CA provider that holds the private key.
    pub provider: String,
    pub key_kind: KeyKind,
    /// The PKCS#10 request.
    pub csr: Der,
    /// The sealed private key, if the provider stores it in the replicated state.
    pub sealed_key: Option<SealedKey>,
    pub requested_at: Timestamp,
    pub created: Revision,
    pub modified: Revision,
}
