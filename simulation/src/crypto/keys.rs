//! The key factory of simulated servers. Keys are derived from the seed, and signatures are deterministic. Both use the
//! production formats, so aws-lc can parse and verify them. Each key is registered for the `private_keys_confined`
//! invariant.

use std::{
    collections::VecDeque,
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

use aws_lc_rs::{
    encoding::{AsDer as _, Pkcs8V1Der},
    signature::Ed25519KeyPair,
};
use carrack_authority::key::{KeyKind, Signer};
use carrack_base::keys::{
    aws_lc::AwsLcKeyFactory,
    secret::{KeyError, KeyFactory, SecretKey},
    signer::SoftwareSigner,
};
use carrack_ports::Entropy as _;
use zeroize::Zeroizing;

use super::{
    curves::{CurveSigner, SCALAR_BYTES_MAX, key_from_scalar, scalar_bytes},
    entropy::{ProcessIncarnation, SeededEntropy},
    ml_dsa::{MlDsaSigner, key_from_seed},
    registry::{KeyRegistry, Secret, SecretOwner},
    rsa_pool,
};
use crate::random::Seed;

/// The number of signers that a process caches, enough for its issuer, its server certificate and the roots.
const SIGNERS_MAX: usize = 8;

/// A cached PKCS#8 private key and its signer.
type CachedSigner = (Zeroizing<Vec<u8>>, Arc<dyn Signer>);

/// The seeded key factory of one process.
pub struct SeededKeyFactory {
    entropy: SeededEntropy,
    owner: SecretOwner,
    registry: KeyRegistry,
    /// The most recently created signers. A server requests a signer for the same key repeatedly, and creating one
    /// needs expensive curve multiplications.
    signers: Mutex<VecDeque<CachedSigner>>,
}

impl SeededKeyFactory {
    /// Creates the key factory of `process`. Its keys are recorded in `registry` as owned by the process's host.
    pub fn new(seed: Seed, process: &ProcessIncarnation, registry: KeyRegistry) -> Self {
        let entropy = SeededEntropy::for_purpose(seed, "keys", process);
        Self { entropy, owner: SecretOwner::Host(process.host.as_str().into()), registry, signers: Mutex::default() }
    }

    fn generate_ecdsa(&self, kind: KeyKind) -> SecretKey {
        let mut buffer = Zeroizing::new([0; SCALAR_BYTES_MAX]);
        let scalar = &mut buffer[..scalar_bytes(kind)];

        loop {
            // A random scalar is out of range with a probability of 2^-32 for P-256, and less for P-384.
            self.entropy.fill(scalar);
            if let Some(key) = key_from_scalar(kind, scalar) {
                self.registry.note(&self.owner, kind, [Secret::new("scalar", scalar)]);
                return key;
            }
        }
    }

    fn generate_ed25519(&self) -> Option<SecretKey> {
        let seed = Zeroizing::new(self.entropy.bytes::<32>());
        let pair = Ed25519KeyPair::from_seed_unchecked(&*seed).ok()?;
        let pkcs8: Pkcs8V1Der<'_> = pair.as_der().ok()?;

        self.registry.note(&self.owner, KeyKind::Ed25519, [Secret::new("seed", &*seed)]);
        Some(SecretKey::from_checked_pkcs8(KeyKind::Ed25519, Zeroizing::new(pkcs8.as_ref().to_vec())))
    }

    fn choose_rsa(&self, kind: KeyKind) -> Result<SecretKey, KeyError> {
        let [drawn] = self.entropy.bytes();
        let key = rsa_pool::choose(kind, drawn)?;

        let secrets = rsa_pool::secrets(&key).ok_or(KeyError::Damaged { kind })?;
        self.registry.note(&SecretOwner::Pool, kind, secrets.map(|(what, bytes)| Secret::new(what, &bytes)));
        Ok(key)
    }
}

impl KeyFactory for SeededKeyFactory {
    fn generate(&self, kind: KeyKind) -> Result<SecretKey, KeyError> {
        match kind {
            KeyKind::EcP256 | KeyKind::EcP384 => Ok(self.generate_ecdsa(kind)),
            KeyKind::Ed25519 => self.generate_ed25519().ok_or(KeyError::GenerationFailed { kind }),
            KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => self.choose_rsa(kind),
            KeyKind::MlDsa65 => {
                let seed = Zeroizing::new(self.entropy.bytes::<32>());
                self.registry.note(&self.owner, kind, [Secret::new("seed", &*seed)]);
                key_from_seed(&seed).ok_or(KeyError::GenerationFailed { kind })
            }
            KeyKind::MlDsa44 | KeyKind::MlDsa87 => Err(KeyError::GenerationFailed { kind }),
        }
    }

    fn import(&self, pem: &str) -> Result<SecretKey, KeyError> {
        AwsLcKeyFactory.import(pem)
    }

    fn signer(&self, key: &SecretKey) -> Result<Arc<dyn Signer>, KeyError> {
        // Ignoring poisoning is safe: the cache changes only after the signer has been created.
        let mut signers = self.signers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, signer)) = signers.iter().find(|(known, _)| known.as_slice() == key.expose_pkcs8()) {
            return Ok(signer.clone());
        }

        let signer = new_signer(key)?;
        self.registry.keep_signer(signer.clone());
        signers.truncate(SIGNERS_MAX - 1);
        signers.push_front((Zeroizing::new(key.expose_pkcs8().to_vec()), signer.clone()));
        Ok(signer)
    }
}

fn new_signer(key: &SecretKey) -> Result<Arc<dyn Signer>, KeyError> {
    let real = SoftwareSigner::new(key)?;
    if key.kind() == KeyKind::MlDsa65 {
        return Ok(Arc::new(MlDsaSigner::new(key, real.public_key().clone())?));
    }
    if !matches!(key.kind(), KeyKind::EcP256 | KeyKind::EcP384) {
        // Ed25519 (RFC 8032) and RSA PKCS#1 v1.5 are already deterministic. RSA blinding does not affect the signature.
        return Ok(Arc::new(real));
    }
    Ok(Arc::new(CurveSigner::new(key, real.public_key().clone())?))
}

impl fmt::Debug for SeededKeyFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SeededKeyFactory(of {}, ...)", self.owner)
    }
}

#[cfg(test)]
mod tests;
