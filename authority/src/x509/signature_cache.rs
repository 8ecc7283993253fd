//! Caches successful verifications of the signatures on CA certificates. Thousands of an agent's leaves share one
//! chain. The leaf's own signature and all other path checks are still verified for every leaf.

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard, PoisonError},
};

use rustls_pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm};

/// Maximum number of cached signatures. Each server has one issuer, and a chain has few other certificates.
const SIGNATURES_MAX: usize = 64;

/// All inputs of a verification: the two algorithm identifiers, the public key, the message and the signature.
type Inputs = [Vec<u8>; 5];

/// The signatures that are known to be valid.
#[derive(Debug, Default)]
pub struct SignatureCache(Mutex<BTreeSet<Inputs>>);

impl SignatureCache {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<Inputs>> {
        // Lock poisoning is harmless: the set only ever contains valid signatures.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A signature algorithm that uses a cache for the signatures of `intermediates`.
#[derive(Debug)]
pub(super) struct CachedAlgorithm<'a> {
    pub(super) algorithm: &'a dyn SignatureVerificationAlgorithm,
    pub(super) cache: &'a SignatureCache,
    pub(super) intermediates: &'a [&'a [u8]],
}

impl SignatureVerificationAlgorithm for CachedAlgorithm<'_> {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        // webpki passes a slice of the signed certificate. A leaf is verified only once, so it is not worth caching.
        if !self.intermediates.iter().any(|der| der.as_ptr_range().contains(&message.as_ptr())) {
            return self.algorithm.verify_signature(public_key, message, signature);
        }

        let inputs =
            [&*self.public_key_alg_id(), &*self.signature_alg_id(), public_key, message, signature].map(<[u8]>::to_vec);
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

#[cfg(test)]
impl SignatureCache {
    pub(super) fn count(&self) -> usize {
        self.lock().len()
    }
}
