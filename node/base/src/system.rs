//! The production implementations of the wall clock and the random number source.

use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use carrack_authority::time::Timestamp;
use carrack_ports::{Entropy, WallClock};

/// The system wall clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl WallClock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "this is the production implementation of `WallClock`")]
    fn now(&self) -> Timestamp {
        let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        Timestamp::EPOCH.plus(since_epoch)
    }
}

/// The system's cryptographically secure random number generator.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemEntropy;

impl SystemEntropy {
    /// Seeds aws-lc's random number generator, which otherwise happens in the first TLS handshake. Seeding measures CPU
    /// jitter, and takes longer than a server's handshake timeout in a throttled container.
    pub fn seed() {
        Self.fill(&mut [0]);
    }
}

impl Entropy for SystemEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        SystemRandom::new()
            .fill(bytes)
            .expect("the operating system must provide random bytes; carrack cannot run securely without them");
    }
}
