//! Invariant: a new root is distributed before it is activated (docs/operations/rotation.md). At activation, every
//! reachable server in the datacenter must have an issuer under the root, and must have committed an acknowledgement
//! that its reachable agents have the root. The first root is exempt, because no agents exist yet.
//!
//! An emergency needs no acknowledgement. The connected agents must then have the root, unless 30 s have passed.

use carrack_authority::roots::root::Root;

use crate::invariants::{
    Invariant, InvariantContext,
    observations::AppliedEntry,
    waits::emergency::{EMERGENCY_WAIT, is_emergency},
};

const NAME: &str = "published_before_used";
/// An agent counts as connected if its connection is older than this, and has delivered a message within this time.
const CONNECTION_MICROS: u64 = 10_000_000;

pub(crate) struct PublishedBeforeUsed;

impl Invariant for PublishedBeforeUsed {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        let active = |state: &carrack_authority::State| state.roots().mesh().active().map(|root| root.material.id);
        let (Some(former), Some(new)) = (active(&applied.before), active(&applied.after)) else { return };
        let Some(root) = applied.before.roots().mesh().find(&new).filter(|_| former != new) else { return };

        // A secondary activates the new root without waiting if it was disconnected until all certificates under the
        // previous root had expired.
        if applied.after.roots().mesh().find(&former).is_none() {
            return;
        }

        let now = applied.after.now();
        let is_emergency = is_emergency(&applied.before, now);
        if is_emergency && now < root.phase_since.plus(EMERGENCY_WAIT) {
            check_connected_agents(context, applied, root);
        }

        for member in applied.before.cluster().members() {
            // A server that has not applied the new root yet counts as unreachable and is exempt. It fetches the trust
            // bundle before it serves requests again.
            let mut views = context.views.values();
            let has_root = views.any(|view| view.node == member.node.0 && view.applied >= root.created.0);
            let is_acknowledged = is_emergency || applied.before.roots().has_acknowledged(member.node, root);
            if has_root
                && !(is_acknowledged
                    && applied.before.issuance().has_issuer(applied.before.cluster(), member.node, &new))
            {
                let what =
                    if is_acknowledged { "had an issuer under it" } else { "acknowledged that its agents have it" };
                let text = format!("entry {} activated root {new} before server {} {what}", applied.index, member.name);
                context.shared.violate(NAME, text);
            }
        }
    }
}

fn check_connected_agents(context: &InvariantContext<'_>, applied: &AppliedEntry, root: &Root) {
    let shared = context.shared;
    let id = root.material.id;
    let threshold = shared.clock.micros().saturating_sub(CONNECTION_MICROS);

    for agent in shared.agents_of(context.datacenter).filter(|agent| agent.last_trusted_at(&id).is_none()) {
        let is_connected = agent.connection().is_some_and(|connection| {
            let server = context.views.get(&connection.server);
            let has_root = server.is_some_and(|server| server.applied >= root.created.0);
            has_root && connection.since.max(agent.disturbed_at()) < threshold && connection.last_contact > threshold
        });

        if is_connected {
            shared.violate(NAME, format!("entry {} activated root {id} before {} had it", applied.index, agent.host));
        }
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::{
        Command, Outcome,
        cluster::agent::{Acknowledgement, LaggingAgents},
        id::{KeyId, Revision},
        roots::root::RootPhase,
        state::StateRecord,
        time::Timestamp,
    };

    use super::*;
    use crate::invariants::testing::{
        InvariantFixture, applied, follower,
        roots::{NODE, issuer, root, state},
    };

    const FORMER: KeyId = KeyId([1; 20]);
    const NEW: KeyId = KeyId([2; 20]);
    const ALWAYS: Timestamp = Timestamp(u64::MAX);

    /// Applies an entry that activates the new root in a state with the records `others`.
    fn activated_after(others: Vec<StateRecord>, applied_by_server: u64) -> InvariantFixture {
        let before = [root(FORMER, RootPhase::Active, 1, 1), root(NEW, RootPhase::Prepared, 0, 3)];
        let after = [root(FORMER, RootPhase::Retired, 1, 1), root(NEW, RootPhase::Active, 2, 3)];
        let before = state(before, others);
        let after = state(after, Vec::new());
        let command = Command::FollowActivation { activation: 2 };

        let mut fixture = InvariantFixture::new();
        fixture.send_view(&mut PublishedBeforeUsed, "a", follower(NODE.0, 1, applied_by_server));

        let entry = AppliedEntry { before, after, ..applied("a", 6, &[command], &[Outcome::Done]) };
        PublishedBeforeUsed.on_first_apply(&fixture.context(), &entry);
        fixture
    }

    fn acknowledgement() -> StateRecord {
        let bundle = Revision(3);
        let lagging = LaggingAgents::default();
        let reported_at = Timestamp(0);
        let modified = Revision(4);
        StateRecord::Acknowledgement(Acknowledgement { node: NODE, bundle, lagging, reported_at, modified })
    }

    #[test]
    fn allows_a_root_that_every_server_with_it_has_acknowledged() {
        activated_after(vec![acknowledgement(), issuer(NEW, ALWAYS)], 5).assert_holds();
        activated_after(Vec::new(), 2).assert_holds();
    }

    #[test]
    fn detects_a_missing_acknowledgement_or_issuer() {
        activated_after(vec![issuer(NEW, ALWAYS)], 5).assert_violated(NAME);
        activated_after(vec![acknowledgement()], 5).assert_violated(NAME);
    }
}
