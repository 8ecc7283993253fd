//! Invariant: before and after a takeover, a connected agent receives every revoked leaf of its server, and a running
//! agent keeps each one until it expires. Source: docs/internals/crls.md, "Deltas". `deny_takes_effect` covers the runs
//! without takeovers.

use std::collections::BTreeSet;

use carrack_authority::{id::Serial, time::Timestamp};

use crate::{coverage::CoveragePoint, invariants::takeover::Subject, world::shared::RunContext};

pub(crate) const NAME: &str = "agents_list_revoked_leaves";

/// Records the list that `authorize` uses on `host`, and checks it against the previous one. `now` is the host's time.
pub(crate) fn observe(shared: &RunContext, host: &str, listed: &BTreeSet<Serial>, now: Timestamp) {
    let mut record = shared.workload_record();
    let now = now.max(record.crls.latest_time);
    let previous = record.takeover.revoked_at_agents.insert(host.into(), listed.clone()).unwrap_or_default();

    for subject in record.takeover.withdrawals.keys() {
        if let Subject::Leaf(serial, not_after) = subject
            && now < *not_after
            && previous.contains(serial)
            && !listed.contains(serial)
        {
            shared.violate(NAME, format!("{host} dropped the revocation of {serial}, which expires at {not_after}"));
        }
    }
}

/// Returns an error that describes the first connected agent that lacks one of its datacenter's revocations.
pub(crate) fn check(shared: &RunContext) -> Result<(), String> {
    let record = &shared.workload_record().takeover;

    for (host, agent) in &shared.agents {
        let server = agent.connection().and_then(|connection| shared.servers.get(&connection.server));
        let member = server.filter(|server| server.belongs());
        let Some(state) = member.and_then(|server| record.states.get(&server.datacenter)) else { continue };

        let listed =
            record.revoked_at_agents.get(host).ok_or_else(|| format!("{host} has no list of revoked leaves"))?;
        let expected: BTreeSet<_> = state.revocation().revoked_leaves().all().map(|revoked| revoked.serial).collect();
        if let Some(serial) = expected.difference(listed).next() {
            return Err(format!("{host} does not list the revoked leaf {serial}"));
        }

        if !expected.is_empty() && listed.len() > expected.len() {
            shared.mark(CoveragePoint::LostLeafStayedRevoked);
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    #[test]
    fn detects_a_revocation_that_is_dropped_before_it_expires() {
        let fixture = InvariantFixture::new();
        let shared = &fixture.shared;
        let serial = Serial([1; 20]);
        shared.workload_record().takeover.withdrawals.insert(Subject::Leaf(serial, Timestamp(10)), BTreeSet::new());

        observe(shared, "late", &[serial].into(), Timestamp(1));
        observe(shared, "late", &BTreeSet::new(), Timestamp(11));
        fixture.assert_holds();

        observe(shared, "early", &[serial].into(), Timestamp(1));
        observe(shared, "early", &BTreeSet::new(), Timestamp(9));
        fixture.assert_violated(NAME);
    }
}
