//! Random parts of waits: clients that failed or began together come back one after the other.

use std::time::Duration;

use carrack_raft::ports::Entropy;

/// A random byte, by which renewals that fall due together spread over their window.
pub fn spread(entropy: &dyn Entropy) -> u8 {
    let mut byte = [0];
    entropy.fill(&mut byte);
    byte[0]
}

/// A random time, less than half of the pause.
pub fn up_to_half(pause: Duration, entropy: &dyn Entropy) -> Duration {
    pause / 512 * u32::from(spread(entropy))
}
