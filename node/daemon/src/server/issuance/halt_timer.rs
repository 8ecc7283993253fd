//! Since when issuing is halted, as far as this server has seen it: the replicated state says only whether it is.

use std::sync::{Mutex, PoisonError};

use carrack_authority::time::Timestamp;

/// The first look, by the log's time, that found issuing halted since it was on.
#[derive(Debug, Default)]
pub struct HaltSeen(Mutex<Option<Timestamp>>);

impl HaltSeen {
    /// Takes a look. It was halted at the answered time or before; `None`: it is not.
    pub fn look(&self, is_halted: bool, now: Timestamp) -> Option<Timestamp> {
        let mut since = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *since = is_halted.then(|| since.unwrap_or(now));
        *since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_halt_lasts_from_its_first_look_until_one_finds_it_over() {
        let (seen, at) = (HaltSeen::default(), Timestamp::from_seconds);
        assert_eq!(seen.look(false, at(1)), None);
        assert_eq!([seen.look(true, at(2)), seen.look(true, at(9))], [Some(at(2)); 2]);
        assert_eq!([seen.look(false, at(10)), seen.look(true, at(11))], [None, Some(at(11))]);
    }
}
