//! Tracks how long this server has observed issuing to be halted. The replicated state has only a flag, without a time.

use carrack_authority::time::Timestamp;
use parking_lot::Mutex;

/// The cluster time at which this server first observed that certificate issuance is halted.
#[derive(Debug, Default)]
pub struct HaltTimer(Mutex<Option<Timestamp>>);

impl HaltTimer {
    /// Records whether issuing is halted `now`. Returns the time at which the current halt was first observed, or
    /// `None` if issuing is not halted. The halt may have started earlier.
    pub fn observe(&self, is_halted: bool, now: Timestamp) -> Option<Timestamp> {
        let mut since = self.0.lock();
        *since = is_halted.then(|| since.unwrap_or(now));
        *since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn halt_is_timed_from_its_first_observation_and_resets_when_lifted() {
        let timer = HaltTimer::default();
        let at = Timestamp::from_seconds;

        assert_eq!(timer.observe(false, at(1)), None);
        assert_eq!([timer.observe(true, at(2)), timer.observe(true, at(9))], [Some(at(2)); 2]);
        assert_eq!([timer.observe(false, at(10)), timer.observe(true, at(11))], [None, Some(at(11))]);
    }
}
