//! Serials of certificates: 159 random bits, so that nobody can prepare a certificate for the next one (RFC 5280 section 4.1.2.2 allows 20 bytes).

use carrack_authority::id::Serial;
use carrack_raft::ports::Entropy;

/// A serial that no other certificate has.
pub fn random_serial(entropy: &dyn Entropy) -> Serial {
    let mut bytes = [0; 20];
    entropy.fill(&mut bytes);
    Serial::from_random(bytes)
}
