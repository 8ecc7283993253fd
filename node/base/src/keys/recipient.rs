//! The public key that a secret is sealed to: a server's sealing key, or an operator's recovery key.

mod low_order;

use std::{fmt, str::FromStr, sync::Arc};

use bech32::{Bech32, Hrp, primitives::decode::CheckedHrpstring};
use carrack_authority::text::redacted::Redacted;

use self::low_order::has_low_order;

const IDENTITY_PREFIX: &str = "AGE-SECRET-KEY-";

/// An age X25519 recipient (`age1...`): the public key that a value is encrypted to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Recipient(Arc<str>);

impl Recipient {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for Recipient {
    type Err = RecipientError;

    /// Parses a recipient supplied by an operator. A secret key passed by mistake is rejected, and the error does not
    /// quote it.
    fn from_str(text: &str) -> Result<Self, RecipientError> {
        if text.to_ascii_uppercase().starts_with(IDENTITY_PREFIX) {
            return Err(RecipientError::Secret);
        }

        let canonical = point(text).filter(|point| !has_low_order(*point)).and_then(|point| encode(&point));
        let canonical = canonical.filter(|canonical| canonical.eq_ignore_ascii_case(text));
        canonical.map(|text| Self(text.into())).ok_or_else(|| RecipientError::Invalid(Redacted::new(text).to_string()))
    }
}

/// Text that is not a usable recipient.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecipientError {
    /// The input is redacted, because it may be a misplaced secret.
    #[error("`{0}` is not an age recipient: expected `age1` followed by 58 characters, as printed by `age-keygen`")]
    Invalid(String),
    #[error(
        "the recipient is a secret key (AGE-SECRET-KEY-...); supply the public key `age1...` instead (`age-keygen \
         -y` prints it)"
    )]
    Secret,
}

fn point(text: &str) -> Option<[u8; 32]> {
    Vec::from_iter(CheckedHrpstring::new::<Bech32>(text).ok()?.byte_iter()).try_into().ok()
}

fn encode(point: &[u8; 32]) -> Option<String> {
    bech32::encode::<Bech32>(Hrp::parse_unchecked("age"), point).ok()
}
