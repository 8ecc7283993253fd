//! Caches signature verification results within a simulation run. All hosts see the same few certificates, and the
//! validity of a signature never changes. Certificate paths, validity periods and names are still checked every time.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    sync::{Arc, LazyLock},
};

use carrack_authority::{
    key::{KeyKind, PublicKey},
    parameters::Verifiers,
    x509::signature,
};
use rustls::{
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs},
    pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id},
};
use sha2::{Digest as _, Sha256};

use super::{crl_fault, key_exchange::FixedSecretKeyExchange};

/// The cache of valid signatures is cleared when it reaches this size.
const CACHE_ENTRIES_MAX: usize = 10_000;

thread_local! {
    static VALID_SIGNATURES: RefCell<BTreeSet<[u8; 32]>> = const { RefCell::new(BTreeSet::new()) };
}

/// Caching verifiers for the signatures of certificates and CSRs.
pub(crate) fn for_certificates() -> Verifiers {
    with_cache(signature::ALL)
}

/// Makes TLS in this process use caching verifiers. It must be called before the first use of TLS.
pub fn install() {
    if CryptoProvider::get_default().is_none() {
        CryptoProvider::clone(&provider())
            .install_default()
            .expect("another thread has already installed a rustls crypto provider");
    }
}

/// Returns an aws-lc provider with the fastest cipher suite and a fake key exchange. The simulator tests certificate
/// handling. Tests with real processes cover the production cipher suites and key exchanges.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let defaults = aws_lc_rs::default_provider();
        let WebPkiSupportedAlgorithms { all, mapping } = defaults.signature_verification_algorithms;
        let mapping: Vec<_> = mapping.iter().map(|(scheme, verifiers)| (*scheme, with_cache(verifiers))).collect();

        Arc::new(CryptoProvider {
            kx_groups: vec![&FixedSecretKeyExchange],
            cipher_suites: vec![aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256],
            signature_verification_algorithms: WebPkiSupportedAlgorithms {
                all: with_cache(all),
                mapping: mapping.leak(),
            },
            ..defaults
        })
    });

    PROVIDER.clone()
}

/// Caches a signature from the simulator's own ECDSA signer as valid. The independent path validator still verifies the
/// signatures on certificates.
pub(super) fn cache_own_signature(key: &PublicKey, message: &[u8], signature: &[u8]) {
    let (curve, algorithm) = match key.kind {
        KeyKind::EcP256 => (alg_id::ECDSA_P256, alg_id::ECDSA_SHA256),
        KeyKind::EcP384 => (alg_id::ECDSA_P384, alg_id::ECDSA_SHA384),
        _ => return,
    };
    cache_digest(digest_of(&[&curve, &algorithm, key.subject_public_key(), message, signature]));
}

/// Runs `verify` unless it has already succeeded for the same `parts`. `parts` must include every input that affects
/// the result.
pub(crate) fn once<E>(parts: &[&[u8]], verify: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
    let digest = digest_of(parts);
    if !VALID_SIGNATURES.with_borrow(|cache| cache.contains(&digest)) {
        verify()?;
        cache_digest(digest);
    }
    Ok(())
}

fn cache_digest(digest: [u8; 32]) {
    VALID_SIGNATURES.with_borrow_mut(|cache| {
        if cache.len() >= CACHE_ENTRIES_MAX {
            cache.clear();
        }
        cache.insert(digest);
    });
}

fn digest_of(parts: &[&[u8]]) -> [u8; 32] {
    let mut digest = Sha256::new();
    for part in parts {
        digest.update(part.len().to_le_bytes());
        digest.update(part);
    }
    digest.finalize().into()
}

/// Wraps each verifier in a cache. The wrappers are leaked because rustls requires `'static` verifiers.
fn with_cache(verifiers: Verifiers) -> Verifiers {
    let each = verifiers
        .iter()
        .map(|real| &*Box::leak(Box::new(CachingVerifier(*real))) as &dyn SignatureVerificationAlgorithm);
    each.collect::<Vec<_>>().leak()
}

#[derive(Debug)]
struct CachingVerifier(&'static dyn SignatureVerificationAlgorithm);

impl SignatureVerificationAlgorithm for CachingVerifier {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        if crl_fault::rejects(message) {
            return Err(InvalidSignature);
        }

        let kind = self.public_key_alg_id();
        let algorithm = self.signature_alg_id();
        once(&[&kind, &algorithm, key, message, signature], || self.0.verify_signature(key, message, signature))
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}

#[cfg(test)]
mod tests {
    use carrack_base::keys::secret::KeyFactory as _;

    use super::*;
    use crate::{
        crypto::{entropy::ProcessIncarnation, keys::SeededKeyFactory, registry::KeyRegistry},
        random::Seed,
    };

    #[test]
    fn cached_results_match_the_real_verifiers() {
        let factory = SeededKeyFactory::new(Seed(1), &ProcessIncarnation::new("a", 1), KeyRegistry::default());
        for kind in [KeyKind::EcP256, KeyKind::EcP384, KeyKind::Ed25519] {
            let [signer, other] = [(); 2].map(|()| factory.signer(&factory.generate(kind).unwrap()).unwrap());
            let [key, other_key] = [&signer, &other].map(|signer| signer.public_key().subject_public_key());
            let [signed, other_signed] = [&signer, &other].map(|signer| signer.sign(b"yes").unwrap());
            let cases = [
                (key, b"yes", &signed),
                (key, b"no!", &signed),
                (other_key, b"yes", &signed),
                (key, b"yes", &other_signed),
            ];

            let results = |verifiers: Verifiers| -> Vec<bool> {
                let each = verifiers.iter().map(|verifier| {
                    cases.map(|(key, message, signed)| verifier.verify_signature(key, message, signed).is_ok())
                });
                each.collect::<Vec<_>>().concat()
            };

            let real = results(signature::ALL);
            assert_eq!(real.iter().filter(|is_good| **is_good).count(), 1);
            for _ in 0..2 {
                assert_eq!(results(with_cache(signature::ALL)), real);
            }
        }
    }
}
