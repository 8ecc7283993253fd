//! The production key factory. It uses aws-lc and aws-lc's own random number generator.

use std::sync::Arc;

use aws_lc_rs::{
    encoding::{AsDer, EcPrivateKeyRfc5915Der, Pkcs8V1Der, PublicKeyX509Der},
    rsa,
    signature::{
        ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm,
        Ed25519KeyPair, KeyPair as _, ML_DSA_44_SIGNING, ML_DSA_65_SIGNING, ML_DSA_87_SIGNING, PqdsaKeyPair,
    },
};
use carrack_authority::{
    key::{Der, KeyKind, Signer},
    x509::pem,
};
use rustls_pki_types::{PrivateKeyDer, pem::PemObject};
use zeroize::{Zeroize, Zeroizing};

use super::{
    secret::{KeyError, KeyFactory, SecretKey},
    signer::SoftwareSigner,
};

/// Maximum size of a PEM private key to import. An RSA 4096 key takes 3.3 KiB, and some files also contain the
/// certificate.
pub const KEY_PEM_BYTES_MAX: usize = 64 * 1024;

/// Encodes a P-256 key as `EC PRIVATE KEY` (SEC 1, RFC 5915). Returns `None` for any other type of key.
pub fn p256_to_sec1_pem(key: &SecretKey) -> Option<Zeroizing<String>> {
    let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, key.expose_pkcs8()).ok()?;
    let sec1: EcPrivateKeyRfc5915Der<'_> = pair.private_key().as_der().ok()?;

    Some(Zeroizing::new(pem::encode("EC PRIVATE KEY", &Der::from(sec1.as_ref()))))
}

/// Generates and imports private keys with aws-lc.
#[derive(Clone, Copy, Debug, Default)]
pub struct AwsLcKeyFactory;

impl KeyFactory for AwsLcKeyFactory {
    fn generate(&self, kind: KeyKind) -> Result<SecretKey, KeyError> {
        let pair = KeyPair::generate(kind).ok_or(KeyError::GenerationFailed { kind })?;
        pair.to_secret_key().ok_or(KeyError::GenerationFailed { kind })
    }

    /// Avoids parsing the new key, which validates it and takes longer than generating it.
    fn generate_with_signer(&self, kind: KeyKind) -> Result<(SecretKey, Arc<dyn Signer>), KeyError> {
        let pair = KeyPair::generate(kind).ok_or(KeyError::GenerationFailed { kind })?;
        let key = pair.to_secret_key().ok_or(KeyError::GenerationFailed { kind })?;
        Ok((key, Arc::new(SoftwareSigner::from_pair(pair)?)))
    }

    fn import(&self, pem: &str) -> Result<SecretKey, KeyError> {
        if pem.len() > KEY_PEM_BYTES_MAX {
            return Err(KeyError::TooLarge { bytes: pem.len(), bytes_max: KEY_PEM_BYTES_MAX });
        }

        let mut der = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| KeyError::NoPem)?;
        let key = KeyPair::from_any_der(&der).and_then(|pair| {
            // aws-lc exports only the seed of an ML-DSA key. RFC 9881 also allows keys without one.
            let as_supplied = || SecretKey::from_checked_pkcs8(pair.kind(), Zeroizing::new(der.secret_der().to_vec()));
            pair.to_secret_key().or_else(|| pair.kind().is_post_quantum().then(as_supplied))
        });

        der.zeroize();
        key.ok_or(KeyError::Unsupported)
    }

    fn signer(&self, key: &SecretKey) -> Result<Arc<dyn Signer>, KeyError> {
        Ok(Arc::new(SoftwareSigner::new(key)?))
    }
}

/// An aws-lc key pair of a supported key type.
pub(super) enum KeyPair {
    /// P-256 or P-384.
    Ec(KeyKind, EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
    /// RSA with a 2048-, 3072- or 4096-bit modulus.
    Rsa(KeyKind, rsa::KeyPair),
    MlDsa(KeyKind, PqdsaKeyPair),
}

impl KeyPair {
    fn generate(kind: KeyKind) -> Option<Self> {
        Some(match kind {
            KeyKind::EcP256 => Self::Ec(kind, EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING).ok()?),
            KeyKind::EcP384 => Self::Ec(kind, EcdsaKeyPair::generate(&ECDSA_P384_SHA384_ASN1_SIGNING).ok()?),
            KeyKind::Ed25519 => Self::Ed25519(Ed25519KeyPair::generate().ok()?),
            KeyKind::Rsa2048 => Self::Rsa(kind, rsa::KeyPair::generate(rsa::KeySize::Rsa2048).ok()?),
            KeyKind::Rsa3072 => Self::Rsa(kind, rsa::KeyPair::generate(rsa::KeySize::Rsa3072).ok()?),
            KeyKind::Rsa4096 => Self::Rsa(kind, rsa::KeyPair::generate(rsa::KeySize::Rsa4096).ok()?),
            KeyKind::MlDsa44 => Self::MlDsa(kind, PqdsaKeyPair::generate(&ML_DSA_44_SIGNING).ok()?),
            KeyKind::MlDsa65 => Self::MlDsa(kind, PqdsaKeyPair::generate(&ML_DSA_65_SIGNING).ok()?),
            KeyKind::MlDsa87 => Self::MlDsa(kind, PqdsaKeyPair::generate(&ML_DSA_87_SIGNING).ok()?),
        })
    }

    /// Parses a PKCS#8 key of a known type.
    pub(super) fn from_pkcs8(kind: KeyKind, pkcs8: &[u8]) -> Option<Self> {
        match kind {
            KeyKind::EcP256 | KeyKind::EcP384 => {
                Some(Self::Ec(kind, EcdsaKeyPair::from_pkcs8(ec_algorithm(kind), pkcs8).ok()?))
            }
            KeyKind::Ed25519 => Some(Self::Ed25519(Ed25519KeyPair::from_pkcs8(pkcs8).ok()?)),
            KeyKind::MlDsa44 => Some(Self::MlDsa(kind, PqdsaKeyPair::from_pkcs8(&ML_DSA_44_SIGNING, pkcs8).ok()?)),
            KeyKind::MlDsa65 => Some(Self::MlDsa(kind, PqdsaKeyPair::from_pkcs8(&ML_DSA_65_SIGNING, pkcs8).ok()?)),
            KeyKind::MlDsa87 => Some(Self::MlDsa(kind, PqdsaKeyPair::from_pkcs8(&ML_DSA_87_SIGNING, pkcs8).ok()?)),
            KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => {
                Self::from_rsa(rsa::KeyPair::from_pkcs8(pkcs8).ok()?).filter(|pair| pair.kind() == kind)
            }
        }
    }

    fn from_any_der(der: &PrivateKeyDer<'_>) -> Option<Self> {
        match der {
            PrivateKeyDer::Pkcs8(key) => {
                KeyKind::ALL.into_iter().find_map(|kind| Self::from_pkcs8(kind, key.secret_pkcs8_der()))
            }
            PrivateKeyDer::Sec1(key) => [KeyKind::EcP256, KeyKind::EcP384].into_iter().find_map(|kind| {
                let pair = EcdsaKeyPair::from_private_key_der(ec_algorithm(kind), key.secret_sec1_der());
                Some(Self::Ec(kind, pair.ok()?))
            }),
            PrivateKeyDer::Pkcs1(key) => Self::from_rsa(rsa::KeyPair::from_der(key.secret_pkcs1_der()).ok()?),
            _ => None,
        }
    }

    fn from_rsa(pair: rsa::KeyPair) -> Option<Self> {
        let kind = match pair.public_modulus_len() {
            256 => KeyKind::Rsa2048,
            384 => KeyKind::Rsa3072,
            512 => KeyKind::Rsa4096,
            _ => return None,
        };
        Some(Self::Rsa(kind, pair))
    }

    pub(super) fn kind(&self) -> KeyKind {
        match self {
            Self::Ec(kind, _) | Self::Rsa(kind, _) | Self::MlDsa(kind, _) => *kind,
            Self::Ed25519(_) => KeyKind::Ed25519,
        }
    }

    /// Returns the DER-encoded SubjectPublicKeyInfo.
    pub(super) fn spki(&self) -> Option<Vec<u8>> {
        let spki: PublicKeyX509Der<'_> = match self {
            Self::Ec(_, pair) => pair.public_key().as_der().ok()?,
            Self::Ed25519(pair) => pair.public_key().as_der().ok()?,
            Self::Rsa(_, pair) => pair.public_key().as_der().ok()?,
            Self::MlDsa(_, pair) => pair.public_key().as_der().ok()?,
        };
        Some(spki.as_ref().to_vec())
    }

    fn to_secret_key(&self) -> Option<SecretKey> {
        let pkcs8 = match self {
            Self::Ec(_, pair) => Zeroizing::new(pair.to_pkcs8v1().ok()?.as_ref().to_vec()),
            Self::Ed25519(pair) => zeroizing_copy(&AsDer::<Pkcs8V1Der<'_>>::as_der(pair).ok()?),
            Self::Rsa(_, pair) => zeroizing_copy(&AsDer::<Pkcs8V1Der<'_>>::as_der(pair).ok()?),
            Self::MlDsa(_, pair) => zeroizing_copy(&pair.private_key().as_der().ok()?),
        };
        Some(SecretKey::from_checked_pkcs8(self.kind(), pkcs8))
    }
}

fn zeroizing_copy(der: &Pkcs8V1Der<'_>) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(der.as_ref().to_vec())
}

fn ec_algorithm(kind: KeyKind) -> &'static EcdsaSigningAlgorithm {
    if kind == KeyKind::EcP384 { &ECDSA_P384_SHA384_ASN1_SIGNING } else { &ECDSA_P256_SHA256_ASN1_SIGNING }
}
