//! Invariant: no two servers apply different entries at the same index, and an entry has the same outcomes on every
//! server. This is state machine safety (Raft thesis, section 3.6.3). The first server to apply an entry provides the
//! reference for the others.

use std::collections::BTreeMap;

use crate::{
    invariants::observations::{AppliedEntry, DIGEST_BYTES},
    world::shared::RunContext,
};

const NAME: &str = "state_machine_safety";

/// The digest of every applied entry, by log index.
#[derive(Default)]
pub(crate) struct AppliedDigests {
    entries: BTreeMap<u64, [u8; DIGEST_BYTES]>,
}

impl AppliedDigests {
    /// Compares an applied entry with the one that the first server applied at that index. Returns whether this server
    /// is the first to apply the index.
    pub(crate) fn check(&mut self, shared: &RunContext, applied: &AppliedEntry) -> bool {
        match self.entries.get(&applied.index) {
            Some(digest) => {
                if *digest != applied.digest {
                    let expected = u128::from_be_bytes(*digest);
                    let observed = u128::from_be_bytes(applied.digest);
                    let text = format!(
                        "{} applied entry {} with different commands or outcomes than the first server to apply it: \
                         expected digest {expected:032x}, got {observed:032x} with the outcomes {:?}",
                        applied.host, applied.index, applied.outcomes
                    );
                    shared.violate(NAME, text);
                }
                false
            }
            None => {
                if let Some((last, _)) = self.entries.last_key_value().filter(|(last, _)| **last > applied.index) {
                    let text = format!(
                        "{} applied commands at index {}, which another server skipped before it applied entry {last}",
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
    fn only_the_first_application_of_an_entry_is_new() {
        let fixture = InvariantFixture::new();
        let mut digests = AppliedDigests::default();

        assert!(digests.check(&fixture.shared, &applied("a", 1, &[], &[])));
        assert!(!digests.check(&fixture.shared, &applied("b", 1, &[], &[])));
        assert!(digests.check(&fixture.shared, &applied("b", 3, &[], &[])));
        fixture.assert_holds();
    }

    #[test]
    fn detects_different_outcomes_at_one_index() {
        let fixture = InvariantFixture::new();
        let mut digests = AppliedDigests::default();

        digests.check(&fixture.shared, &applied("a", 1, &[], &[]));
        digests.check(&fixture.shared, &applied("b", 1, &[], &[carrack_authority::Outcome::Done]));
        fixture.assert_violated(NAME);
    }

    #[test]
    fn detects_an_entry_that_other_servers_skipped() {
        let fixture = InvariantFixture::new();
        let mut digests = AppliedDigests::default();

        digests.check(&fixture.shared, &applied("a", 5, &[], &[]));
        digests.check(&fixture.shared, &applied("a", 4, &[], &[]));
        fixture.assert_violated(NAME);
    }
}
