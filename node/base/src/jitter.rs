//! Random jitter for delays, so that clients that failed or started together do not retry at the same time.

use std::time::Duration;

use carrack_ports::Entropy;

/// Returns a random byte that picks a point in a renewal window. This spreads out renewals that are due at the same
/// time.
pub fn spread(entropy: &dyn Entropy) -> u8 {
    let mut byte = [0];
    entropy.fill(&mut byte);
    byte[0]
}

/// Returns a random duration that is less than half of `pause`.
pub fn up_to_half(pause: Duration, entropy: &dyn Entropy) -> Duration {
    pause / 512 * u32::from(spread(entropy))
}
