//! Caches successful verifications of certificate signatures. Only the validity of a signature is cached, which never
//! changes. The path, its expiry, revocations and the trusted roots are checked again for every chain.

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard, PoisonError},
};

use rustls_pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm};
use sha2::{Digest, Sha256};

/// Maximum number of cached signatures. A full cache takes about 200 KiB.
const SIGNATURES_MAX: usize = 4096;

/// The SHA-256 digest of all inputs of a verification.
type Inputs = [u8; 32];

/// The signatures that are known to be valid.
#[derive(Debug, Default)]
pub struct SignatureCache(Mutex<BTreeSet<Inputs>>);

impl SignatureCache {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<Inputs>> {
        // Lock poisoning is harmless: the set only ever contains valid signatures.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A signature algorithm that uses a cache.
#[derive(Debug)]
pub(super) struct CachedAlgorithm<'a> {
    pub(super) algorithm: &'a dyn SignatureVerificationAlgorithm,
    pub(super) cache: &'a SignatureCache,
}

impl SignatureVerificationAlgorithm for CachedAlgorithm<'_> {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let inputs = digest([&self.public_key_alg_id(), &self.signature_alg_id(), public_key, message, signature]);
        if self.cache.lock().contains(&inputs) {
            return Ok(());
        }

        self.algorithm.verify_signature(public_key, message, signature)?;

        let mut valid = self.cache.lock();
        if valid.len() >= SIGNATURES_MAX {
            valid.clear();
        }
        valid.insert(inputs);
        Ok(())
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

/// The length prefixes keep bytes from moving between two inputs without changing the digest.
fn digest(inputs: [&[u8]; 5]) -> Inputs {
    let mut hash = Sha256::new();
    for input in inputs {
        hash.update((input.len() as u64).to_be_bytes());
        hash.update(input);
    }
    hash.finalize().into()
}

#[cfg(test)]
impl SignatureCache {
    pub(super) fn count(&self) -> usize {
        self.lock().len()
    }
}
