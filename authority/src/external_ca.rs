//! What an operator keeps outside of the servers: the CA providers that hold roots' keys, and the root whose certificate a company's own CA
//! has yet to sign.

use serde::{Deserialize, Serialize};

use crate::{
    id::{KeyId, Revision},
    key::{Der, KeyKind},
    root::SealedKey,
    time::Timestamp,
};

/// The most CA providers that are recorded: each root of the bundle may have another one.
pub const OUTSIDE_PROVIDERS_MAX: usize = 16;
/// The longest name of a provider's place.
pub const PLACE_BYTES_MAX: usize = 1024;

/// A CA provider as an operator has configured it. Two of one kind serve side by side while the root moves from one to the other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutsideProvider {
    /// The name by which roots know it.
    pub id: String,
    /// Its kind, such as `vault`.
    pub kind: String,
    /// Where it is, for people: it holds no secret.
    pub place: String,
    /// Its settings as JSON, sealed to the servers, because they open the place.
    pub settings: SealedKey,
    /// When an operator wrote it.
    pub written_at: Timestamp,
    /// The entry that made it.
    pub created: Revision,
    /// The entry that changed it last.
    pub modified: Revision,
}

/// A root that has its key, and no certificate yet: a company's own CA signs the request, wherever that is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestedRoot {
    /// The identifier of its public key.
    pub key: KeyId,
    /// The CA provider that holds its private key.
    pub provider: String,
    /// The kind of its key.
    pub key_kind: KeyKind,
    /// The PKCS#10 request.
    pub csr: Der,
    /// Its private key, where the provider keeps it in the state.
    pub sealed_key: Option<SealedKey>,
    /// When it was made.
    pub requested_at: Timestamp,
    /// The entry that made it.
    pub created: Revision,
    /// The entry that changed it last.
    pub modified: Revision,
}
