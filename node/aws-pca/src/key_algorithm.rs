//! The CA key algorithms that both AWS and carrack support. AWS has no Ed25519, and carrack does not support AWS's
//! P-521, SM2 and ML-DSA.

use aws_sdk_acmpca::types::{KeyAlgorithm as SdkKeyAlgorithm, SigningAlgorithm};

/// The algorithm of a CA's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyAlgorithm {
    /// ECDSA on P-256 with SHA-256.
    EcP256,
    /// ECDSA on P-384 with SHA-384.
    EcP384,
    /// RSA with a 2048-bit modulus and SHA-256.
    Rsa2048,
    /// RSA with a 3072-bit modulus and SHA-256.
    Rsa3072,
    /// RSA with a 4096-bit modulus and SHA-256.
    Rsa4096,
}

impl KeyAlgorithm {
    /// Converts from the SDK's key algorithm. Returns `None` if carrack does not support it.
    pub(crate) fn from_sdk(algorithm: &SdkKeyAlgorithm) -> Option<Self> {
        match algorithm {
            SdkKeyAlgorithm::EcPrime256v1 => Some(Self::EcP256),
            SdkKeyAlgorithm::EcSecp384r1 => Some(Self::EcP384),
            SdkKeyAlgorithm::Rsa2048 => Some(Self::Rsa2048),
            SdkKeyAlgorithm::Rsa3072 => Some(Self::Rsa3072),
            SdkKeyAlgorithm::Rsa4096 => Some(Self::Rsa4096),
            _ => None,
        }
    }

    pub(crate) fn to_sdk(self) -> SdkKeyAlgorithm {
        match self {
            Self::EcP256 => SdkKeyAlgorithm::EcPrime256v1,
            Self::EcP384 => SdkKeyAlgorithm::EcSecp384r1,
            Self::Rsa2048 => SdkKeyAlgorithm::Rsa2048,
            Self::Rsa3072 => SdkKeyAlgorithm::Rsa3072,
            Self::Rsa4096 => SdkKeyAlgorithm::Rsa4096,
        }
    }

    /// Returns the signing algorithm for this key. AWS requires an algorithm from the key's family.
    pub(crate) fn signing_algorithm(self) -> SigningAlgorithm {
        match self {
            Self::EcP256 => SigningAlgorithm::Sha256Withecdsa,
            Self::EcP384 => SigningAlgorithm::Sha384Withecdsa,
            Self::Rsa2048 | Self::Rsa3072 | Self::Rsa4096 => SigningAlgorithm::Sha256Withrsa,
        }
    }
}
