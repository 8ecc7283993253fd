//! Key types, public keys, and the [`Signer`] trait. Private keys are used only through that trait and never appear as
//! data in this crate.

use std::{fmt, str::FromStr, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    id::{Digest, KeyId},
    text::redacted::Redacted,
};

/// The key types that this CA generates and certifies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum KeyKind {
    /// ECDSA on P-256 with SHA-256.
    #[default]
    EcP256,
    /// ECDSA on P-384 with SHA-384.
    EcP384,
    /// Ed25519. Envoy does not support it.
    Ed25519,
    /// RSA with a 2048-bit modulus, PKCS#1 v1.5 with SHA-256.
    Rsa2048,
    /// RSA with a 3072-bit modulus.
    Rsa3072,
    /// RSA with a 4096-bit modulus.
    Rsa4096,
    /// The post-quantum ML-DSA (FIPS 204), encoded as in RFC 9881.
    MlDsa44,
    MlDsa65,
    MlDsa87,
}

/// An unsupported combination of Consul's `PrivateKeyType` and `PrivateKeyBits`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "private key type `{key_type}` with {bits} bits is not supported; use one of ec 256, ec 384, ed25519 256, rsa \
     2048, rsa 3072, rsa 4096, ml-dsa 44, ml-dsa 65 or ml-dsa 87"
)]
pub struct UnknownKeyKind {
    pub key_type: String,
    pub bits: u32,
}

/// An unsupported key type name, such as one given on the command line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{name}` is not a supported key type; use one of {}", KeyKind::ALL.map(KeyKind::as_str).join(", "))]
pub struct UnknownKeyName {
    /// The name, redacted for display.
    pub name: String,
}

impl KeyKind {
    /// All supported key types.
    pub const ALL: [Self; 9] = [
        Self::EcP256,
        Self::EcP384,
        Self::Ed25519,
        Self::Rsa2048,
        Self::Rsa3072,
        Self::Rsa4096,
        Self::MlDsa44,
        Self::MlDsa65,
        Self::MlDsa87,
    ];
    /// The key types that are not post-quantum.
    pub const CLASSICAL: [Self; 6] =
        [Self::EcP256, Self::EcP384, Self::Ed25519, Self::Rsa2048, Self::Rsa3072, Self::Rsa4096];

    pub const fn is_post_quantum(self) -> bool {
        matches!(self, Self::MlDsa44 | Self::MlDsa65 | Self::MlDsa87)
    }

    /// Converts Consul's `PrivateKeyType` and `PrivateKeyBits` to a key type. The full name of an ML-DSA type needs no
    /// size.
    pub fn from_consul(key_type: &str, bits: u32) -> Result<Self, UnknownKeyKind> {
        Self::ALL
            .into_iter()
            .find(|kind| {
                (kind.consul_type() == key_type && kind.consul_bits() == bits)
                    || (kind.is_post_quantum() && kind.as_str() == key_type)
            })
            .ok_or_else(|| UnknownKeyKind { key_type: key_type.into(), bits })
    }

    /// Returns Consul's `PrivateKeyType`.
    pub const fn consul_type(self) -> &'static str {
        match self {
            Self::EcP256 | Self::EcP384 => "ec",
            Self::Ed25519 => "ed25519",
            Self::Rsa2048 | Self::Rsa3072 | Self::Rsa4096 => "rsa",
            Self::MlDsa44 | Self::MlDsa65 | Self::MlDsa87 => "ml-dsa",
        }
    }

    /// Returns the name used on the command line, in messages and on the wire.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::EcP256 => "ec-p256",
            Self::EcP384 => "ec-p384",
            Self::Ed25519 => "ed25519",
            Self::Rsa2048 => "rsa-2048",
            Self::Rsa3072 => "rsa-3072",
            Self::Rsa4096 => "rsa-4096",
            Self::MlDsa44 => "ml-dsa-44",
            Self::MlDsa65 => "ml-dsa-65",
            Self::MlDsa87 => "ml-dsa-87",
        }
    }

    fn consul_name(self) -> String {
        format!("{}-{}", self.consul_type(), self.consul_bits())
    }

    /// Returns Consul's `PrivateKeyBits`. For ML-DSA, it is the number of the parameter set.
    pub const fn consul_bits(self) -> u32 {
        match self {
            Self::EcP256 | Self::Ed25519 => 256,
            Self::EcP384 => 384,
            Self::Rsa2048 => 2048,
            Self::Rsa3072 => 3072,
            Self::Rsa4096 => 4096,
            Self::MlDsa44 => 44,
            Self::MlDsa65 => 65,
            Self::MlDsa87 => 87,
        }
    }
}

impl fmt::Display for KeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for KeyKind {
    type Err = UnknownKeyName;

    /// Parses the names that `Display` writes, such as `ec-p256`, `ed25519` and `rsa-2048`. It also accepts Consul's
    /// type and bits, as in `ec-256`.
    fn from_str(text: &str) -> Result<Self, UnknownKeyName> {
        let is_named = |kind: &Self| kind.as_str() == text || kind.consul_name() == text;
        let redacted = || Redacted::new(text).to_string();
        Self::ALL.into_iter().find(is_named).ok_or_else(|| UnknownKeyName { name: redacted() })
    }
}

/// Maximum size of a recorded certificate. An ML-DSA-87 CA certificate has about 7.5 KiB.
pub const CERTIFICATE_BYTES_MAX: usize = 16 * 1024;
/// Maximum size of a recorded CSR. The CSR for an ML-DSA-87 root or issuer has about 7.5 KiB.
pub const REQUEST_BYTES_MAX: usize = 8 * 1024;

/// A DER-encoded CSR, certificate or public key, which the state machine stores as opaque bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Der(Arc<[u8]>);

impl Der {
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the SHA-256 of the bytes.
    pub fn digest(&self) -> Digest {
        Digest::sha256(&self.0)
    }
}

impl AsRef<[u8]> for Der {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl From<Vec<u8>> for Der {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl From<&[u8]> for Der {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }
}

impl fmt::Debug for Der {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Der({} bytes, sha256 {})", self.0.len(), self.digest())
    }
}

/// A public key of a supported type, as a SubjectPublicKeyInfo (RFC 5280 section 4.1.2.7).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PublicKey {
    pub kind: KeyKind,
    /// The DER encoding of the whole SubjectPublicKeyInfo.
    pub spki: Der,
    /// SHA-256 of the subjectPublicKey bits, truncated to 160 bits (RFC 7093 section 2, method 1).
    pub id: KeyId,
}

impl PublicKey {
    /// Returns the SHA-256 of the SubjectPublicKeyInfo.
    pub fn digest(&self) -> Digest {
        self.spki.digest()
    }
}

/// Signs with one private key, regardless of where the key is stored. Other crates implement this trait.
pub trait Signer: Send + Sync {
    /// Returns the matching public key.
    fn public_key(&self) -> &PublicKey;

    /// Signs `message` with the algorithm for the key's type. The signature is encoded as X.509 requires.
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, SignerError>;
}

/// A failure to sign with a private key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("signing with the {kind} key {id} failed: {reason}")]
pub struct SignerError {
    pub kind: KeyKind,
    pub id: KeyId,
    /// The error message from the key's backend.
    pub reason: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_kinds_round_trip_through_carrack_and_consul_names() {
        for kind in KeyKind::ALL {
            assert_eq!(kind.to_string().parse(), Ok(kind));
            assert_eq!(kind.consul_name().parse(), Ok(kind));
            assert_eq!(KeyKind::from_consul(kind.consul_type(), kind.consul_bits()), Ok(kind));
        }
    }

    /// Consul offers EC 224 and 521, but neither the Web PKI nor the SPIFFE profile includes them.
    #[test]
    fn unsupported_key_kinds_are_rejected_with_the_supported_list() {
        for (key_type, bits) in
            [("ec", 224), ("ec", 521), ("rsa", 1024), ("rsa", 8192), ("dsa", 256), ("", 0), ("EC", 256)]
        {
            let error = KeyKind::from_consul(key_type, bits).unwrap_err().to_string();
            assert!(error.contains("use one of ec 256, ec 384, ed25519 256, rsa 2048"), "{error}");
        }

        let accepted =
            "use one of ec-p256, ec-p384, ed25519, rsa-2048, rsa-3072, rsa-4096, ml-dsa-44, ml-dsa-65, ml-dsa-87";
        for name in ["ec-p224", "ec-p521", "ec-224", "ec-521", "rsa-1024", "rsa-8192", "EC-P256", "p256", "rsa", ""] {
            let error = name.parse::<KeyKind>().unwrap_err().to_string();
            assert_eq!(error, format!("`{name}` is not a supported key type; {accepted}"));
        }

        let error = format!("\n{}", "x".repeat(1000)).parse::<KeyKind>().unwrap_err();
        assert_eq!(error.name, "(a value of 1001 characters, not repeated here)");
    }

    #[test]
    fn der_debug_output_has_the_digest_instead_of_the_bytes() {
        let output = format!("{:?}", Der::from(&b"abc"[..]));
        let digest = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(output, format!("Der(3 bytes, sha256 {digest})"));
    }
}
