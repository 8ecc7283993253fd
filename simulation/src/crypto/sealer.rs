//! The sealer of simulated servers. It generates age identities and encrypts age files with seeded randomness.
//! Decryption needs no randomness, so it uses the production sealer.

use std::fmt;

use carrack_base::keys::recipient::Recipient;
use carrack_keys::sealing::{AgeSealer, SEALED_BYTES_MAX, SealError, Sealer, SealingIdentity, check_sealable};
use zeroize::Zeroizing;

use super::{
    age_file::{self, CHUNK_BYTES},
    entropy::{ProcessIncarnation, SeededEntropy},
    registry::{KeyRegistry, Secret, SecretOwner},
};
use crate::random::Seed;

const _: () = assert!(SEALED_BYTES_MAX <= CHUNK_BYTES, "sealed data must fit in one chunk of the age format");

/// The seeded sealer of one process.
pub struct SeededSealer {
    entropy: SeededEntropy,
    owner: SecretOwner,
    registry: KeyRegistry,
}

impl SeededSealer {
    /// Creates the sealer of `process`. Its identities are recorded in `registry` as owned by the process's host.
    pub fn new(seed: Seed, process: &ProcessIncarnation, registry: KeyRegistry) -> Self {
        let entropy = SeededEntropy::for_purpose(seed, "sealing", process);
        Self { entropy, owner: SecretOwner::Host(process.host.as_str().into()), registry }
    }
}

impl Sealer for SeededSealer {
    fn generate(&self) -> Result<SealingIdentity, SealError> {
        let private = Zeroizing::new(self.entropy.bytes::<32>());
        let (text, prefix) = age_file::identity_text(&private);
        self.registry.note(&self.owner, "age identity", [Secret::new("key", &*private).with_text(&text[prefix..])]);
        AgeSealer.read_identity(&text)
    }

    fn read_identity(&self, text: &str) -> Result<SealingIdentity, SealError> {
        AgeSealer.read_identity(text)
    }

    fn seal(&self, plaintext: &[u8], recipients: &[Recipient]) -> Result<Vec<u8>, SealError> {
        check_sealable(plaintext, recipients)?;

        let points = recipients.iter().map(|recipient| age_file::recipient_point(recipient.as_str()));
        let points: Vec<[u8; 32]> = points.collect::<Result<_, _>>().map_err(|_| SealError::EncryptionFailed)?;
        age_file::encrypt(plaintext, &points, &self.entropy).map_err(|_| SealError::EncryptionFailed)
    }

    fn unseal(&self, sealed: &[u8], identity: &SealingIdentity) -> Result<Zeroizing<Vec<u8>>, SealError> {
        AgeSealer.unseal(sealed, identity)
    }
}

impl fmt::Debug for SeededSealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SeededSealer(of {}, ...)", self.owner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealer(seed: u64, host: &str) -> SeededSealer {
        SeededSealer::new(Seed(seed), &ProcessIncarnation::new(host, 1), KeyRegistry::default())
    }

    #[test]
    fn the_seeded_and_production_sealers_are_compatible() {
        let sealer = sealer(1, "a");
        let server = sealer.generate().unwrap();
        let recovery = AgeSealer.generate().unwrap();
        let recipients = [server.recipient().clone(), recovery.recipient().clone()];

        for plaintext in [&b""[..], b"root key", &vec![3; SEALED_BYTES_MAX / 2]] {
            let seeded = sealer.seal(plaintext, &recipients).unwrap();
            let production = AgeSealer.seal(plaintext, &recipients).unwrap();
            for identity in [&server, &recovery] {
                assert_eq!(AgeSealer.unseal(&seeded, identity).unwrap().as_slice(), plaintext);
                assert_eq!(sealer.unseal(&production, identity).unwrap().as_slice(), plaintext);
            }
        }
    }

    #[test]
    fn only_recipients_can_unseal() {
        let [first, second, third] = ["a", "b", "c"].map(|host| sealer(1, host).generate().unwrap());
        let recipients = [first.recipient().clone(), second.recipient().clone()];
        let sealed = sealer(1, "d").seal(b"root key", &recipients).unwrap();

        for identity in [&first, &second] {
            assert_eq!(sealer(1, "e").unseal(&sealed, identity).unwrap().as_slice(), b"root key");
        }

        let refused = sealer(1, "c").unseal(&sealed, &third).unwrap_err();
        assert_eq!(refused, SealError::NotARecipient(third.recipient().clone()));
    }

    #[test]
    fn the_same_seed_generates_the_same_identities_and_files() {
        let run = |seed, host: &str| {
            let sealer = sealer(seed, host);
            let identity = sealer.generate().unwrap();
            let sealed = sealer.seal(b"root key", std::slice::from_ref(identity.recipient())).unwrap();
            (identity.expose_text().to_owned(), sealed)
        };

        assert_eq!(run(1, "a"), run(1, "a"));
        for other in [run(2, "a"), run(1, "b")] {
            assert_ne!(run(1, "a").0, other.0);
            assert_ne!(run(1, "a").1, other.1);
        }
    }

    #[test]
    fn errors_match_the_production_sealer() {
        let sealer = sealer(1, "a");
        let one = sealer.generate().unwrap().recipient().clone();
        let many = vec![one.clone(); 33];
        let large = vec![0; SEALED_BYTES_MAX + 1];
        let cases: [(&[u8], &[Recipient]); 4] =
            [(b"x", &[]), (b"x", &[one.clone(), one.clone()]), (b"x", &many), (&large, &many[..1])];

        for (plaintext, recipients) in cases {
            assert_eq!(sealer.seal(plaintext, recipients), AgeSealer.seal(plaintext, recipients));
            assert!(sealer.seal(plaintext, recipients).is_err());
        }
        assert_eq!(sealer.read_identity("age1").unwrap_err(), SealError::BadIdentity);
    }

    #[test]
    fn the_search_finds_an_identity_in_its_text_but_not_in_sealed_data() {
        let registry = KeyRegistry::default();
        let sealer = SeededSealer::new(Seed(1), &ProcessIncarnation::new("a", 1), registry.clone());
        let identity = sealer.generate().unwrap();

        for text in [identity.expose_text().to_owned(), identity.expose_text().to_lowercase()] {
            assert_eq!(registry.search(text.as_bytes()).len(), 1);
        }

        let sealed = sealer.seal(b"root key", std::slice::from_ref(identity.recipient())).unwrap();
        for public in [&sealed[..], identity.recipient().as_str().as_bytes(), format!("{identity:?}").as_bytes()] {
            assert_eq!(registry.search(public), []);
        }
    }
}
