//! Invariant: a write wakes only the blocking queries that it affects. A blocking query on a destination's intentions
//! returns a newer index only if an intention for that destination or for `*` has changed. Destinations without
//! intentions are an exception: they share one revision, which advances when any destination loses its last intention.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{Entry, State, WatchKey, intention::Party};

use crate::invariants::{
    Invariant, InvariantContext,
    observations::{AppliedEntry, ClientEvent},
};

/// The invariant's name.
const NAME: &str = "no_spurious_wakeup";
const ANY: &str = "*";

#[derive(Default)]
pub(crate) struct NoSpuriousWakeup {
    /// The destinations that an entry wrote, and whether it left one without any.
    written: BTreeMap<u64, (BTreeSet<String>, bool)>,
}

impl Invariant for NoSpuriousWakeup {
    fn decided(&mut self, _scene: &InvariantContext<'_>, applied: &AppliedEntry) {
        if applied.before.modified(&WatchKey::Intentions) == applied.after.modified(&WatchKey::Intentions) {
            return;
        }
        let (written, is_one_empty) = self.written.entry(applied.index).or_default();
        // Command by command: one may take the last intention of a destination, and the next one give it another.
        let mut before = applied.before.clone();
        for count in 1..=applied.commands.proposals.len() {
            let mut after = applied.before.clone();
            let proposals = applied.commands.proposals[..count].to_vec();
            after.apply(applied.index, &Entry { stamp: applied.commands.stamp, proposals });
            for name in differing(&before, &after) {
                *is_one_empty |=
                    !Party::parse("destination", &name).is_ok_and(|it| after.intentions().has_destination(&it));
                written.insert(name);
            }
            before = after;
        }
    }

    fn told(&mut self, scene: &InvariantContext<'_>, told: &ClientEvent) {
        let ClientEvent::Woken { host, destination, after, index, .. } = told else { return };
        if *after == 0 || index <= after {
            return;
        }
        let mut since = self.written.range(after + 1..=*index);
        let is_about = |(_, (written, is_one_empty)): (&u64, &(BTreeSet<String>, bool))| {
            *is_one_empty || written.contains(destination) || written.contains(ANY)
        };
        if !since.any(is_about) {
            let text = format!(
                "a query about the intentions of {destination} on {host} came back with index {index} after {after}: nothing of it was written"
            );
            scene.shared.violate(NAME, text);
        }
    }
}

/// The destinations of which a row is not the same in both.
fn differing(before: &State, after: &State) -> BTreeSet<String> {
    let rows =
        |state: &State| -> BTreeMap<_, _> { state.intentions().all().map(|row| (row.key(), row.clone())).collect() };
    let (before, after) = (rows(before), rows(after));
    let keys = before.keys().chain(after.keys());
    let changed = keys.filter(|key| before.get(*key) != after.get(*key));
    changed.filter_map(|key| Some(after.get(key).or(before.get(key))?.destination.to_string())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    fn woken(invariant: &mut NoSpuriousWakeup, after: u64, index: u64) -> InvariantFixture {
        let trial = InvariantFixture::new();
        let (host, destination) = ("a".into(), "db".into());
        invariant.told(&trial.scene(), &ClientEvent::Woken { datacenter: 0, host, destination, after, index });
        trial
    }

    #[test]
    fn a_query_that_comes_back_for_a_write_of_another_destination_is_found() {
        let own = |name: &str| (BTreeSet::from([name.to_owned()]), false);
        let mut invariant = NoSpuriousWakeup { written: BTreeMap::from([(5, own("db")), (6, own("web")), (7, own("*"))]) };
        woken(&mut invariant, 4, 5).expect_good();
        woken(&mut invariant, 6, 7).expect_good();
        woken(&mut invariant, 6, 6).expect_good();
        woken(&mut invariant, 5, 6).expect_broken(NAME);
    }
}
