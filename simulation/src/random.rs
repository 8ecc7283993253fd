//! Random number streams derived from the seed. Each purpose has its own stream, so consuming more random numbers in
//! one place does not affect any other.

use rand::{SeedableRng, rngs::StdRng};
use sha2::{Digest, Sha256};

/// A seeded random number generator.
pub type Stream = StdRng;

/// The seed from which all random streams of a simulation run are derived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seed(pub u64);

impl Seed {
    /// Returns the stream for a purpose, such as `disk of dc1/a`. The same seed and purpose always produce the same
    /// numbers.
    pub fn stream(self, purpose: &str) -> Stream {
        let mut hash = Sha256::new_with_prefix(self.0.to_le_bytes());
        hash.update(purpose.as_bytes());
        Stream::from_seed(hash.finalize().into())
    }
}

#[cfg(test)]
mod tests {
    use rand::Rng;

    use super::*;

    #[test]
    fn a_stream_is_determined_by_its_seed_and_purpose() {
        let first = |seed: u64, purpose: &str| Seed(seed).stream(purpose).next_u64();
        assert_eq!(first(1, "disk"), first(1, "disk"));
        assert_ne!(first(1, "disk"), first(1, "clock"));
        assert_ne!(first(1, "disk"), first(2, "disk"));
    }
}
