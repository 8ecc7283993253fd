//! Invariant: a catalog command has at most 32 KiB and contains only differences, and each agent causes at most one
//! command a second. A run has too few agents to reach a server's own limit of four commands a second.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use carrack_authority::{
    Command, State,
    catalog::{InstanceChange, NodeUpdate},
    spiffe::Name,
    time::Timestamp,
};
use carrack_proto::stored::{self, Kind, Schema};

use crate::{
    coverage::CoveragePoint,
    invariants::{Invariant, InvariantContext, observations::AppliedEntry},
    world::shared::RunContext,
};

const NAME: &str = "catalog_writes_bounded";

const COMMAND_BYTES_MAX: usize = 32 << 10;
/// A larger command counts as full. Servers overestimate the size of each instance, so no command reaches the limit.
const FULL_COMMAND_BYTES: usize = COMMAND_BYTES_MAX / 4 * 3;
/// The period of cluster time over which an agent's updates are counted.
const WINDOW: Duration = Duration::from_secs(8);
const UPDATES_PER_WINDOW: usize = 8;
/// A window can also contain a delayed report from before its start, and the first report after a restart.
const EXTRA_UPDATES_MAX: usize = 2;

#[derive(Default)]
pub(crate) struct CatalogWritesBounded {
    /// The times of each node's updates in the last window.
    updated_at: BTreeMap<Name, VecDeque<Timestamp>>,
}

impl Invariant for CatalogWritesBounded {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        for proposal in &applied.commands.proposals {
            let Command::UpdateInstances(updates) = &proposal.command else { continue };
            check_size(context.shared, updates);

            for update in updates {
                check_differences(context.shared, &applied.before, update);
                self.check_rate(context.shared, &update.node, applied.commands.stamp);
            }
        }
    }
}

impl CatalogWritesBounded {
    fn check_rate(&mut self, shared: &RunContext, node: &Name, now: Timestamp) {
        let times = self.updated_at.entry(node.clone()).or_default();
        times.retain(|time| now.since(*time) < WINDOW);
        times.push_back(now);

        if times.len() > UPDATES_PER_WINDOW + EXTRA_UPDATES_MAX {
            shared.violate(NAME, format!("{node} caused {} updates within {} s", times.len(), WINDOW.as_secs()));
        } else if times.len() >= UPDATES_PER_WINDOW {
            shared.mark(CoveragePoint::CatalogRateReached);
        }
    }
}

fn check_size(shared: &RunContext, updates: &[NodeUpdate]) {
    let encoded_size = |updates: &[NodeUpdate]| {
        stored::encode(Kind::Commands, Schema::FIRST, &updates).expect("failed to encode a catalog command").len()
    };
    let bytes = encoded_size(updates) - encoded_size(&[]);

    if bytes > COMMAND_BYTES_MAX {
        shared.violate(NAME, format!("a catalog command has {bytes} bytes"));
    } else if bytes > FULL_COMMAND_BYTES {
        shared.mark(CoveragePoint::CatalogCommandFull);
    }
}

fn check_differences(shared: &RunContext, before: &State, update: &NodeUpdate) {
    // An outdated update was compared with another state.
    if before.catalog().node_revision(&update.node) != update.based_on {
        return;
    }

    let find = |key: &_| before.catalog().instance(&update.node, key).map(|stored| &stored.instance);
    let is_redundant = |change: &&InstanceChange| match change {
        InstanceChange::Put(instance) => find(&instance.definition.key()) == Some(instance),
        InstanceChange::SetStatuses(key, statuses) => {
            find(key).is_none_or(|instance| instance.checks.iter().map(|check| &check.status).eq(statuses))
        }
        InstanceChange::Remove(key) => find(key).is_none(),
        InstanceChange::SetOutputs(key, outputs) => {
            let is_only_change = update.changes.iter().filter(|other| other.key() == *key).count() == 1;
            is_only_change && before.catalog().check_outputs(&update.node, key) == Some(outputs)
        }
    };

    if let Some(change) = update.changes.iter().find(is_redundant) {
        shared.violate(NAME, format!("an update of {} contains {change:?}, which changes nothing", update.node));
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::{
        Outcome,
        id::{Digest, Revision},
    };

    use super::*;
    use crate::invariants::testing::{InvariantFixture, applied, tagged_instance};

    /// Applies `per_second` commands with this change in each second.
    fn write(change: InstanceChange, per_second: usize) -> InvariantFixture {
        let update = NodeUpdate {
            node: Name::parse("node", "agent1").unwrap(),
            agent_key: Digest([0; 32]),
            based_on: Revision::default(),
            address: [10, 0, 0, 1].into(),
            changes: vec![change],
        };
        let commands = vec![Command::UpdateInstances(vec![update]); per_second];
        let outcomes = vec![Outcome::Done; per_second];

        let fixture = InvariantFixture::new();
        let mut invariant = CatalogWritesBounded::default();
        for second in 1..=2 * WINDOW.as_secs() {
            invariant.on_first_apply(&fixture.context(), &applied("a", second, &commands, &outcomes));
        }
        fixture
    }

    #[test]
    fn detects_frequent_large_and_redundant_commands() {
        let put = |tag: &str| InstanceChange::Put(Box::new(tagged_instance(tag)));
        write(put("v1"), 1).assert_holds();

        write(put("v1"), 2).assert_violated(NAME);
        write(put(&"x".repeat(COMMAND_BYTES_MAX)), 1).assert_violated(NAME);
        write(InstanceChange::Remove(tagged_instance("v1").definition.key()), 1).assert_violated(NAME);
    }
}
