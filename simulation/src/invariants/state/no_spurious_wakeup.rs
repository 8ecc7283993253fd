//! Invariant: a write wakes only the blocking queries that it affects. A blocking query on a destination's intentions
//! returns a newer index only if an intention for that destination or for `*` has changed. Destinations without
//! intentions are an exception: they share one revision, which advances when any destination loses its last intention.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{Entry, State, WatchKey, access::intention::Party};

use crate::invariants::{
    Invariant, InvariantContext,
    observations::{AppliedEntry, ClientEvent},
};

const NAME: &str = "no_spurious_wakeup";
const ANY: &str = "*";

#[derive(Default)]
pub(crate) struct NoSpuriousWakeup {
    /// By log index: the destination services whose intentions the entry changed, and whether one of those services
    /// lost its last intention.
    written: BTreeMap<u64, (BTreeSet<String>, bool)>,
}

impl Invariant for NoSpuriousWakeup {
    fn on_first_apply(&mut self, _context: &InvariantContext<'_>, applied: &AppliedEntry) {
        if applied.before.modified(&WatchKey::Intentions) == applied.after.modified(&WatchKey::Intentions) {
            return;
        }

        let (written, emptied_destination) = self.written.entry(applied.index).or_default();
        // Replay each command, because one may delete a destination's last intention and the next may add another.
        let mut before = applied.before.clone();
        for count in 1..=applied.commands.proposals.len() {
            let mut after = applied.before.clone();
            let proposals = applied.commands.proposals[..count].to_vec();
            after.apply(applied.index, &Entry { stamp: applied.commands.stamp, proposals });
            for name in changed_destinations(&before, &after) {
                *emptied_destination |= !Party::parse("destination", &name)
                    .is_ok_and(|destination| after.access().intentions().has_destination(&destination));
                written.insert(name);
            }
            before = after;
        }
    }

    fn on_client_event(&mut self, context: &InvariantContext<'_>, event: &ClientEvent) {
        let ClientEvent::BlockingQueryReturned { host, destination, after, index, .. } = event else { return };
        if *after == 0 || index <= after {
            return;
        }

        let mut since = self.written.range(after + 1..=*index);
        let is_relevant = |(_, (written, emptied_destination)): (&u64, &(BTreeSet<String>, bool))| {
            *emptied_destination || written.contains(destination) || written.contains(ANY)
        };
        if !since.any(is_relevant) {
            let text = format!(
                "a blocking query on {host} for the intentions of {destination} advanced from index {after} to \
                 {index}, but no entry in that range changed them"
            );
            context.shared.violate(NAME, text);
        }
    }
}

/// Returns the destinations whose intentions differ between the two states.
fn changed_destinations(before: &State, after: &State) -> BTreeSet<String> {
    let rows = |state: &State| -> BTreeMap<_, _> {
        state.access().intentions().all().map(|row| (row.key(), row.clone())).collect()
    };
    let before = rows(before);
    let after = rows(after);

    let keys = before.keys().chain(after.keys());
    let changed = keys.filter(|key| before.get(*key) != after.get(*key));
    changed.filter_map(|key| Some(after.get(key).or(before.get(key))?.destination.to_string())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    fn woken(invariant: &mut NoSpuriousWakeup, after: u64, index: u64) -> InvariantFixture {
        let fixture = InvariantFixture::new();
        let host = "a".into();
        let destination = "db".into();
        invariant.on_client_event(
            &fixture.context(),
            &ClientEvent::BlockingQueryReturned { datacenter: 0, host, destination, after, index },
        );
        fixture
    }

    #[test]
    fn detects_a_wakeup_by_a_write_to_another_destination() {
        let own = |name: &str| (BTreeSet::from([name.to_owned()]), false);
        let mut invariant =
            NoSpuriousWakeup { written: BTreeMap::from([(5, own("db")), (6, own("web")), (7, own("*"))]) };

        woken(&mut invariant, 4, 5).assert_holds();
        woken(&mut invariant, 6, 7).assert_holds();
        woken(&mut invariant, 6, 6).assert_holds();
        woken(&mut invariant, 5, 6).assert_violated(NAME);
    }
}
