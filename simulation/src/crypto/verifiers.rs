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

use super::key_exchange::FixedSecretKeyExchange;

/// When so many signatures are known, all are forgotten.
const GOOD_MAX: usize = 10_000;

thread_local! {
    static GOOD: RefCell<BTreeSet<[u8; 32]>> = const { RefCell::new(BTreeSet::new()) };
}

/// Caching verifiers for the signatures of certificates and CSRs.
pub(crate) fn for_certificates() -> Verifiers {
    remembering(signature::ALL)
}

/// Makes TLS in this process use caching verifiers. It must be called before the first use of TLS.
pub fn install() {
    if CryptoProvider::get_default().is_none() {
        CryptoProvider::clone(&provider()).install_default().expect("a process builds one world at a time");
    }
}

/// aws-lc with its quickest cipher suite and no key exchange: worlds try certificates, and real processes the product's
/// preferences.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let usual = aws_lc_rs::default_provider();
        let WebPkiSupportedAlgorithms { all, mapping } = usual.signature_verification_algorithms;
        let mapping: Vec<_> = mapping.iter().map(|(scheme, verifiers)| (*scheme, remembering(verifiers))).collect();
        Arc::new(CryptoProvider {
            kx_groups: vec![&FixedSecretKeyExchange],
            cipher_suites: vec![aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256],
            signature_verification_algorithms: WebPkiSupportedAlgorithms {
                all: remembering(all),
                mapping: mapping.leak(),
            },
            ..usual
        })
    });
    PROVIDER.clone()
}

/// Notes a signature that the simulator's own ECDSA has just made. The second validator of paths still verifies those
/// of certificates.
pub(super) fn note_made(key: &PublicKey, message: &[u8], signature: &[u8]) {
    let (curve, algorithm) = match key.kind {
        KeyKind::EcP256 => (alg_id::ECDSA_P256, alg_id::ECDSA_SHA256),
        KeyKind::EcP384 => (alg_id::ECDSA_P384, alg_id::ECDSA_SHA384),
        _ => return,
    };
    note(digest_of(&[&curve, &algorithm, key.subject_public_key(), message, signature]));
}

/// Runs `verify`, unless it has passed for the same parts. They hold everything that its result depends on.
pub(crate) fn once<E>(parts: &[&[u8]], verify: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
    let digest = digest_of(parts);
    if !GOOD.with_borrow(|good| good.contains(&digest)) {
        verify()?;
        note(digest);
    }
    Ok(())
}

fn note(digest: [u8; 32]) {
    GOOD.with_borrow_mut(|good| {
        if good.len() >= GOOD_MAX {
            good.clear();
        }
        good.insert(digest);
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

/// rustls takes only verifiers that live as long as the process.
fn remembering(verifiers: Verifiers) -> Verifiers {
    let each = verifiers
        .iter()
        .map(|real| &*Box::leak(Box::new(CachingVerifier(*real))) as &dyn SignatureVerificationAlgorithm);
    each.collect::<Vec<_>>().leak()
}

#[derive(Debug)]
struct CachingVerifier(&'static dyn SignatureVerificationAlgorithm);

impl SignatureVerificationAlgorithm for CachingVerifier {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let (kind, algorithm) = (self.public_key_alg_id(), self.signature_alg_id());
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
    fn remembered_results_are_those_of_the_real_verifiers() {
        let maker = SeededKeyFactory::new(Seed(1), &ProcessIncarnation::new("a", 1), KeyRegistry::default());
        for kind in [KeyKind::EcP256, KeyKind::EcP384, KeyKind::Ed25519] {
            let [signer, other] = [(); 2].map(|()| maker.signer(&maker.generate(kind).unwrap()).unwrap());
            let [key, other_key] = [&signer, &other].map(|it| it.public_key().subject_public_key());
            let [signed, other_signed] = [&signer, &other].map(|it| it.sign(b"yes").unwrap());
            let cases = [
                (key, b"yes", &signed),
                (key, b"no!", &signed),
                (other_key, b"yes", &signed),
                (key, b"yes", &other_signed),
            ];
            let results = |verifiers: Verifiers| -> Vec<bool> {
                let each = verifiers
                    .iter()
                    .map(|it| cases.map(|(key, message, signed)| it.verify_signature(key, message, signed).is_ok()));
                each.collect::<Vec<_>>().concat()
            };
            let real = results(signature::ALL);
            assert_eq!(real.iter().filter(|is_good| **is_good).count(), 1);
            for _ in 0..2 {
                assert_eq!(results(remembering(signature::ALL)), real);
            }
        }
    }
}
