//! The public keys of one JWT issuer. Unusable keys stay in the set with their parse error, so that a rejected token is
//! reported with the real cause.

use serde_json::Value;

use super::{
    algorithm::Algorithm,
    printable,
    token::{SignedToken, VerifiedPayload},
    verifying_key::{KeyError, VerifyingKey},
};
use crate::{input_file::strip_bom, keys::public::blocks};

/// The maximum number of keys in a set, including unusable ones. A larger set is rejected as a whole.
pub const KEYS_MAX: usize = 1024;

/// A key set cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeySetError {
    /// The text is not JSON, or is nested too deeply.
    #[error("the key set is not valid JSON: {0}")]
    Json(String),
    /// The JSON is not a JWKS.
    #[error("the key set has no `keys` array")]
    NoKeysArray,
    /// The text is neither PEM nor a JWKS.
    #[error("expected a public key in PEM or a JSON Web Key Set")]
    UnknownFormat,
    /// The set exceeds [`KEYS_MAX`].
    #[error("the key set has more than {KEYS_MAX} keys")]
    TooManyKeys,
    /// The set has no keys.
    #[error("the key set is empty")]
    Empty,
    /// Every key is unusable. The error is that of the first key.
    #[error("no key in the set can verify signatures; the first is unusable because {0}")]
    NoUsableKey(KeyError),
}

/// The reason why no key in a set verifies a token's signature.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignatureError {
    /// No key has the token's `kid`.
    #[error("the token's key ID (kid) `{0}` is not in the key set")]
    UnknownKey(String),
    /// The key that the token selects is unusable.
    #[error("the token's signing key cannot be used: {0}")]
    UnusableKey(KeyError),
    /// The keys that match the token do not support the token's algorithm.
    #[error("the token is signed with {found}, but the verification key is for {expected}")]
    WrongAlgorithm {
        found: Algorithm,
        /// The algorithms that the matching keys support.
        expected: String,
    },
    /// At least one key matches the token's algorithm, but none of them verifies the signature.
    #[error("the token's signature is invalid: it was signed with another key or modified after signing")]
    Invalid,
}

#[derive(Clone, Debug)]
struct Entry {
    id: Option<String>,
    key: Result<VerifyingKey, KeyError>,
}

/// Public keys from JWKS documents and PEM blocks.
#[derive(Clone, Debug, Default)]
pub struct KeySet(Vec<Entry>);

impl KeySet {
    /// Adds the keys of a JWKS document or of a sequence of PEM blocks.
    pub fn add_text(&mut self, text: &str) -> Result<(), KeySetError> {
        let text = strip_bom(text);
        if text.trim_start().starts_with('{') {
            return self.add_jwks(text);
        }

        blocks(text).next().ok_or(KeySetError::UnknownFormat)?;
        blocks(text).try_for_each(|block| self.push(None, VerifyingKey::from_pem(block)))
    }

    /// Adds the keys of a JWKS document (RFC 7517 section 5).
    pub fn add_jwks(&mut self, text: &str) -> Result<(), KeySetError> {
        let set: Value = serde_json::from_str(text).map_err(|error| KeySetError::Json(error.to_string()))?;
        set["keys"].as_array().ok_or(KeySetError::NoKeysArray)?.iter().try_for_each(|jwk| self.add_jwk(jwk))
    }

    /// Adds one JWK.
    pub fn add_jwk(&mut self, jwk: &Value) -> Result<(), KeySetError> {
        self.push(jwk["kid"].as_str().filter(|id| !id.is_empty()), VerifyingKey::from_jwk(jwk))
    }

    fn push(&mut self, id: Option<&str>, key: Result<VerifyingKey, KeyError>) -> Result<(), KeySetError> {
        if self.0.len() >= KEYS_MAX {
            return Err(KeySetError::TooManyKeys);
        }
        self.0.push(Entry { id: id.map(str::to_owned), key });
        Ok(())
    }

    /// Counts the usable keys, and fails if there are none.
    pub fn require_usable(&self) -> Result<usize, KeySetError> {
        match self.0.iter().filter(|entry| entry.key.is_ok()).count() {
            0 => Err(self.errors().next().cloned().map_or(KeySetError::Empty, KeySetError::NoUsableKey)),
            count => Ok(count),
        }
    }

    /// Returns the error of each unusable key.
    pub fn errors(&self) -> impl Iterator<Item = &KeyError> {
        self.0.iter().filter_map(|entry| entry.key.as_ref().err())
    }

    /// Returns a warning about malformed or unsupported keys. Keys marked for another purpose, such as encryption, are
    /// normal in a set and cause no warning.
    pub fn warning(&self) -> Option<String> {
        let mut ignored = self.0.iter().enumerate().filter_map(|(index, entry)| match &entry.key {
            Ok(_) | Err(KeyError::OtherPurpose(_)) => None,
            Err(error) => Some((index + 1, error)),
        });

        let (position, error) = ignored.next()?;
        let count = ignored.count() + 1;
        let total = self.0.len();
        Some(format!("ignoring {count} of {total} keys; key number {position} is unusable because {error}"))
    }

    /// Verifies the token's signature. Tries every key with the token's `kid` and every key without an ID. A token
    /// without `kid` is tried with all keys.
    pub fn verify<'a>(&self, token: &SignedToken<'a>) -> Result<VerifiedPayload<'a>, SignatureError> {
        let has_token_kid = |entry: &Entry| token.key_id.is_some() && entry.id.as_deref() == token.key_id;
        let mut candidates: Vec<&Entry> = self
            .0
            .iter()
            .filter(|entry| has_token_kid(entry) || entry.id.is_none() || token.key_id.is_none())
            .collect();

        let mut keys = candidates.iter().flat_map(|entry| &entry.key);
        if keys.any(|key| key.algorithms.contains(&token.algorithm) && key.verifies(token)) {
            return Ok(VerifiedPayload(token.payload));
        }

        // Base the error on the keys that match the token's `kid`, if any. They explain the failure better than keys
        // without an ID.
        if candidates.iter().any(|entry| has_token_kid(entry)) {
            candidates.retain(|entry| has_token_kid(entry));
        }

        let is_supported = |algorithm: &Algorithm| {
            candidates.iter().flat_map(|entry| &entry.key).any(|key| key.algorithms.contains(algorithm))
        };
        let algorithms: Vec<_> = Algorithm::ALL.into_iter().filter(is_supported).collect();
        Err(match candidates.first().map(|entry| &entry.key) {
            None => SignatureError::UnknownKey(printable(token.key_id.unwrap_or_default())),
            Some(Err(error)) if algorithms.is_empty() => SignatureError::UnusableKey(error.clone()),
            Some(_) if algorithms.contains(&token.algorithm) => SignatureError::Invalid,
            Some(_) => {
                SignatureError::WrongAlgorithm { found: token.algorithm, expected: Algorithm::join(&algorithms) }
            }
        })
    }
}

#[cfg(test)]
mod tests;
