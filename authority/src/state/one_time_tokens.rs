//! The types and rules that join tokens, federation tokens and agent tokens share. Each kind has a small quota, and an
//! unused token counts against it until the token expires or is deleted.

use std::time::Duration;

use imbl::OrdMap;

use crate::{
    id::{Digest, Revision},
    spiffe::Name,
    time::Timestamp,
};

/// Number of digest bytes in a token's ID. This is enough to distinguish the maximum number of unused tokens.
const ID_BYTES: usize = 8;

/// The kind of member that a one-time token admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum JoinerKind {
    /// A server in this datacenter.
    Server,
    /// A secondary datacenter.
    Datacenter,
    Agent,
}

impl JoinerKind {
    /// Returns the name of this kind of token in CLI commands.
    pub const fn token_kind(self) -> &'static str {
        match self {
            Self::Server => "join",
            Self::Datacenter => "federation",
            Self::Agent => "agent",
        }
    }
}

/// A one-time token that has not been used yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnusedToken {
    /// The kind of member that the token admits.
    pub joiner: JoinerKind,
    /// The digest of the token's secret.
    pub secret: Digest,
    /// The name that the joining server, datacenter or agent must have.
    pub name: Name,
    /// The last instant at which the token is valid.
    pub expires_at: Timestamp,
    /// The revision that created the token.
    pub created: Revision,
}

impl UnusedToken {
    /// Returns the token's public ID. It is a prefix of the digest of the random secret, so it reveals nothing about the
    /// secret.
    pub fn id(&self) -> String {
        hex::encode(&self.secret.0[..ID_BYTES])
    }
}

/// Moves the expiry of all tokens that expire after `jumped_to` earlier by `gap`. Returns whether any token changed.
pub(super) fn shift_expiries<T: Clone>(
    tokens: &mut OrdMap<Digest, T>,
    expiry_of: fn(&mut T) -> &mut Timestamp,
    jumped_to: Timestamp,
    gap: Duration,
) -> bool {
    let mut has_changed = false;
    for (secret, mut token) in tokens.clone() {
        let expiry = expiry_of(&mut token);
        if *expiry > jumped_to {
            *expiry = expiry.minus(gap);
            tokens.insert(secret, token);
            has_changed = true;
        }
    }
    has_changed
}
