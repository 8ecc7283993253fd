//! Generates certificate serial numbers. Each has 159 random bits, so an attacker cannot predict the next serial and
//! prepare a certificate for it. RFC 5280 section 4.1.2.2 allows 20 bytes.

use carrack_authority::id::Serial;
use carrack_ports::Entropy;

/// Generates a random serial number that is unique in practice.
pub fn random_serial(entropy: &dyn Entropy) -> Serial {
    let mut bytes = [0; 20];
    entropy.fill(&mut bytes);
    Serial::from_random(bytes)
}
