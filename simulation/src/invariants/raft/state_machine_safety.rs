//! Invariant: state machine safety (Raft thesis, section 3.6.3). No two servers apply different entries at the same
//! index, and an entry has the same outcomes on every server. The first server to apply an entry provides the reference
//! for the others.

use std::collections::BTreeMap;

use crate::invariants::observations::{AppliedEntry, DIGEST_BYTES};
use crate::world::shared::RunContext;

/// The invariant's name.
const NAME: &str = "state_machine_safety";

/// The digest of every applied entry, by log index.
#[derive(Default)]
pub(crate) struct AppliedDigests {
    entries: BTreeMap<u64, [u8; DIGEST_BYTES]>,
}

impl AppliedDigests {
    /// Compares an entry with what others have applied there; whether nobody has.
    pub(crate) fn judge(&mut self, shared: &RunContext, applied: &AppliedEntry) -> bool {
        match self.entries.get(&applied.index) {
            Some(digest) => {
                if *digest != applied.digest {
                    let text =
                        format!("{} applies another entry {} than others, or otherwise", applied.host, applied.index);
                    shared.violate(NAME, text);
                }
                false
            }
            None => {
                if let Some((last, _)) = self.entries.last_key_value().filter(|(last, _)| **last > applied.index) {
                    let text = format!(
                        "{} applies entry {}, which nobody had when {last} was applied",
                        applied.host, applied.index
                    );
                    shared.violate(NAME, text);
                }
                self.entries.insert(applied.index, applied.digest);
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, applied};

    #[test]
    fn equal_entries_are_decided_once() {
        let (trial, mut ledger) = (InvariantFixture::new(), AppliedDigests::default());
        assert!(ledger.judge(&trial.shared, &applied("a", 1, &[], &[])));
        assert!(!ledger.judge(&trial.shared, &applied("b", 1, &[], &[])));
        assert!(ledger.judge(&trial.shared, &applied("b", 3, &[], &[])));
        trial.expect_good();
    }

    #[test]
    fn an_entry_that_is_decided_otherwise_is_found() {
        let (trial, mut ledger) = (InvariantFixture::new(), AppliedDigests::default());
        ledger.judge(&trial.shared, &applied("a", 1, &[], &[]));
        ledger.judge(&trial.shared, &applied("b", 1, &[], &[carrack_authority::Outcome::Done]));
        trial.expect_broken(NAME);
    }

    #[test]
    fn an_entry_that_comes_late_is_found() {
        let (trial, mut ledger) = (InvariantFixture::new(), AppliedDigests::default());
        ledger.judge(&trial.shared, &applied("a", 5, &[], &[]));
        ledger.judge(&trial.shared, &applied("a", 4, &[], &[]));
        trial.expect_broken(NAME);
    }
}
