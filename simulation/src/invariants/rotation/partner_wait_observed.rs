//! Invariant: while federated trust domains poll the trust bundle, a new root is published for three refresh intervals
//! before it is activated. Source: docs/operations/rotation.md, "Federated trust domains", which also lists the exempt
//! rotations.

use std::time::Duration;

use carrack_authority::{
    State,
    id::KeyId,
    roots::{root::RootPhase, rotation::RotationCause},
    time::Timestamp,
};

use crate::{
    coverage::CoveragePoint,
    invariants::{Invariant, InvariantContext, observations::AppliedEntry, waits::emergency::is_emergency},
    world::PRIMARY,
};

const NAME: &str = "partner_wait_observed";
/// The tolerance for the wait before a root's activation. The leader estimates cluster time between log entries, so its
/// estimate can be slightly ahead of the next entry's timestamp.
const ESTIMATE_ERROR_MAX: Duration = Duration::from_secs(1);

/// The invariant's state: the primary datacenter's prepared root, if any, and its publication time.
#[derive(Default)]
pub(crate) struct PartnerWaitObserved(Option<Publication>);

struct Publication {
    root: KeyId,
    at: Timestamp,
    /// Whether this root may be activated without waiting for federated trust domains. The flag is never cleared,
    /// because the leader may have planned the activation while an exemption applied.
    is_exempt: bool,
}

impl Invariant for PartnerWaitObserved {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        let scenario = &context.shared.scenario;
        let hint = scenario.polled_refresh_hint(scenario.datacenters() - 1);
        let Some(hint) = hint.filter(|_| context.datacenter == PRIMARY) else { return };

        let wait = hint * 3;
        let state = &applied.after;
        let now = applied.after.now();
        let roots = state.roots().mesh();

        let Some(prepared) = roots.bundle().into_iter().find(|root| root.phase == RootPhase::Prepared) else {
            let is_active =
                |publication: &Publication| roots.active().is_some_and(|root| root.material.id == publication.root);
            let Some(activated) = self.0.take().filter(|publication| is_active(publication) && !publication.is_exempt)
            else {
                return;
            };

            let published_for = now.since(activated.at);
            if published_for + ESTIMATE_ERROR_MAX < wait {
                let index = applied.index;
                let root = activated.root;
                let elapsed = published_for.as_millis();
                context.shared.violate(
                    NAME,
                    format!(
                        "entry {index} activated root {root} {elapsed} ms after its publication, expected at least \
                         {wait:?}"
                    ),
                );
            } else {
                context.shared.mark(CoveragePoint::PartnerWaitElapsed);
            }
            return;
        };

        let root = prepared.material.id;
        let mut publication = self.0.take().filter(|publication| publication.root == root).unwrap_or(Publication {
            root,
            at: now,
            is_exempt: false,
        });

        // The primary knows that a federated trust domain polls a secondary's trust bundle only after that secondary
        // has announced its refresh interval.
        let is_polled = scenario.datacenters() == 1 || state.roots().longest_refresh_hint().is_some();
        let was_time_set_back = now < applied.before.now();
        publication.is_exempt |= !is_polled || was_time_set_back || is_exempt(state, wait);
        self.0 = Some(publication);
    }
}

fn is_exempt(state: &State, wait: Duration) -> bool {
    let (Some(rotation), Some(active)) = (state.roots().rotation(), state.roots().mesh().active()) else { return true };
    matches!(rotation.cause, RotationCause::Compromise | RotationCause::RollBack | RotationCause::NotYetValid)
        || rotation.is_forced
        || is_emergency(state, state.now())
        || active.material.not_after < state.now().plus(wait * 2)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use carrack_authority::{Entry, id::Revision, roots::rotation::Rotation, state::StateRecord};

    use super::*;
    use crate::{
        invariants::testing::{
            InvariantFixture, applied,
            roots::{root, state},
        },
        scenario::Scenario,
    };

    const FORMER: KeyId = KeyId([1; 20]);
    const NEW: KeyId = KeyId([2; 20]);

    fn activate_after(cause: RotationCause, delay: Duration) -> InvariantFixture {
        let rotation = StateRecord::Rotation(Arc::new(Rotation {
            id: Revision(2),
            cause,
            former: FORMER,
            root_to_generate: None,
            root: Some(NEW),
            is_cross_signed: false,
            is_paused: false,
            is_forced: false,
            ack_timeout: Duration::from_secs(60),
            started_at: Timestamp(0),
            activated_at: None,
            modified: Revision(2),
        }));

        let published =
            state([root(FORMER, RootPhase::Active, 1, 1), root(NEW, RootPhase::Prepared, 0, 3)], vec![rotation]);
        let mut activated =
            state([root(FORMER, RootPhase::Retired, 1, 1), root(NEW, RootPhase::Active, 2, 3)], Vec::new());
        activated.apply(6, &Entry { stamp: published.now().plus(delay), proposals: Vec::new() });

        let scenario = (0..).map(Scenario::derive).find(|scenario| scenario.polled_refresh_hint(PRIMARY).is_some());
        let fixture = InvariantFixture::from_scenario(scenario.unwrap());
        let mut invariant = PartnerWaitObserved::default();

        for after in [published, activated] {
            invariant.on_first_apply(&fixture.context(), &AppliedEntry { after, ..applied("a", 6, &[], &[]) });
        }
        fixture
    }

    #[test]
    fn early_activation_is_a_violation_unless_the_rotation_is_exempt() {
        activate_after(RotationCause::Operator, Duration::from_secs(4)).assert_violated(NAME);
        activate_after(RotationCause::Operator, Duration::from_secs(6)).assert_holds();
        activate_after(RotationCause::Compromise, Duration::ZERO).assert_holds();
    }
}
