//! ML-DSA-65 keys from a seed, and the deterministic signatures of FIPS 204. aws-lc verifies them.

use aws_lc_rs::signature::{ML_DSA_65_SIGNING, PqdsaKeyPair};
use carrack_authority::key::{KeyKind, PublicKey, Signer, SignerError};
use carrack_base::keys::secret::{KeyError, SecretKey};
use ml_dsa::{MlDsa65, SigningKey};
use zeroize::Zeroizing;

pub(super) fn key_from_seed(seed: &[u8; 32]) -> Option<SecretKey> {
    let pkcs8 = PqdsaKeyPair::from_seed(&ML_DSA_65_SIGNING, seed).ok()?.to_pkcs8v1().ok()?;
    Some(SecretKey::from_checked_pkcs8(KeyKind::MlDsa65, Zeroizing::new(pkcs8.as_ref().to_vec())))
}

pub(super) struct MlDsaSigner {
    key: SigningKey<MlDsa65>,
    public_key: PublicKey,
}

impl MlDsaSigner {
    pub(super) fn new(key: &SecretKey, public_key: PublicKey) -> Result<Self, KeyError> {
        // The PKCS#8 encoding ends with the seed (RFC 9881 section 6).
        let seed: [u8; 32] = *key.expose_pkcs8().last_chunk().ok_or(KeyError::Damaged { kind: key.kind() })?;
        Ok(Self { key: SigningKey::from_seed(&seed.into()), public_key })
    }
}

impl Signer for MlDsaSigner {
    fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, SignerError> {
        let PublicKey { kind, id, .. } = self.public_key;
        let signature = self.key.expanded_key().sign_deterministic(message, &[]);
        Ok(signature.map_err(|error| SignerError { kind, id, reason: error.to_string() })?.encode().to_vec())
    }
}
