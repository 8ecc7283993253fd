//! The private key type and the trait that generates keys. Key bytes are zeroized on drop, and are never printed or
//! serialized.

use std::{fmt, sync::Arc};

use carrack_authority::key::{KeyKind, Signer};
use zeroize::Zeroizing;

/// A private key of a known type, as PKCS#8 DER (RFC 5208). It is zeroized on drop and redacted in `Debug` output.
pub struct SecretKey {
    kind: KeyKind,
    pkcs8: Zeroizing<Vec<u8>>,
}

impl SecretKey {
    /// Wraps a PKCS#8 DER key whose type the caller has already checked. Use [`KeyFactory::import`] for untrusted
    /// input.
    pub fn from_checked_pkcs8(kind: KeyKind, pkcs8: Zeroizing<Vec<u8>>) -> Self {
        Self { kind, pkcs8 }
    }

    pub fn kind(&self) -> KeyKind {
        self.kind
    }

    /// Returns the PKCS#8 DER bytes. The caller must zeroize any copy.
    pub fn expose_pkcs8(&self) -> &[u8] {
        &self.pkcs8
    }

    /// Encodes the key as a `PRIVATE KEY` PEM block with a trailing newline.
    pub fn to_pem(&self) -> Zeroizing<String> {
        let body = Zeroizing::new(base64::Engine::encode(&base64::prelude::BASE64_STANDARD, &*self.pkcs8));
        let mut pem = Zeroizing::new(String::with_capacity(body.len() + body.len() / PEM_LINE_BYTES + PEM_FRAME_BYTES));

        pem.push_str("-----BEGIN PRIVATE KEY-----\n");
        let mut rest: &str = &body;
        while !rest.is_empty() {
            let (line, after) = rest.split_at(rest.len().min(PEM_LINE_BYTES));
            pem.push_str(line);
            pem.push('\n');
            rest = after;
        }
        pem.push_str("-----END PRIVATE KEY-----\n");
        pem
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretKey({}, ...)", self.kind)
    }
}

/// The length of a PEM line (RFC 7468 section 2).
const PEM_LINE_BYTES: usize = 64;
/// Capacity for the BEGIN and END lines and their newlines, so that the buffer never reallocates and leaves a copy of
/// the key in freed memory.
const PEM_FRAME_BYTES: usize = 64;

/// Generates and imports private keys, and creates signers for them. The simulator's implementation is seeded and signs
/// deterministically.
pub trait KeyFactory: Send + Sync {
    /// Generates a new private key.
    fn generate(&self, kind: KeyKind) -> Result<SecretKey, KeyError>;

    /// Generates a new private key together with its signer.
    fn generate_with_signer(&self, kind: KeyKind) -> Result<(SecretKey, Arc<dyn Signer>), KeyError> {
        let key = self.generate(kind)?;
        self.signer(&key).map(|signer| (key, signer))
    }

    /// Parses a PEM private key: PKCS#8, or the older SEC 1 (RFC 5915) and PKCS#1 formats.
    fn import(&self, pem: &str) -> Result<SecretKey, KeyError>;

    /// Creates a signer for `key`.
    fn signer(&self, key: &SecretKey) -> Result<Arc<dyn Signer>, KeyError>;
}

/// An error from generating, parsing or using a private key. It never contains key bytes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The cryptographic library failed to generate a key.
    #[error("cannot generate the {kind} key: the cryptographic library returned an error")]
    GenerationFailed { kind: KeyKind },
    /// The text has no PEM block with a private key.
    #[error("no private key found: expected a PEM block labeled PRIVATE KEY, EC PRIVATE KEY or RSA PRIVATE KEY")]
    NoPem,
    /// The PEM text is larger than any supported key.
    #[error("the private key PEM has {bytes} bytes, and the limit is {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    /// The key is corrupt or has an unsupported type.
    #[error(
        "the private key is damaged or has an unsupported type; supported types are EC P-256 and P-384, Ed25519, \
         ML-DSA, and RSA 2048, 3072 and 4096"
    )]
    Unsupported,
    /// The key's bytes do not decode as its declared key type.
    #[error("the stored {kind} key is damaged: it cannot be decoded as that key type")]
    Damaged {
        /// The expected key type.
        kind: KeyKind,
    },
}
