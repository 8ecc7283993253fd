//! Invariant: a verifier that has rejected a credential because of a revocation never accepts that credential again.
//! The verifiers are `authorize` on each server and agent, and webpki with each agent's trust bundle. The credentials
//! are revoked leaves, and leaves that the attacker forges with revoked root and issuer keys.

use std::collections::BTreeSet;

use crate::{
    coverage::CoveragePoint,
    invariants::{
        Invariant, InvariantContext,
        observations::{AppliedEntry, ClientEvent, Verdict},
    },
    workloads::Credential,
};

const NAME: &str = "revoked_stays_rejected";
/// The interval between checks of the agents' trust bundles.
const INTERVAL_MICROS: u64 = 1_000_000;

#[derive(Default)]
pub(crate) struct RevokedStaysRejected {
    rejected: BTreeSet<(String, Credential)>,
    next_check_at: u64,
}

impl Invariant for RevokedStaysRejected {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        context.shared.workload_record().stolen.observe(context.datacenter, applied);
    }

    fn on_client_event(&mut self, context: &InvariantContext<'_>, event: &ClientEvent) {
        if let ClientEvent::StolenCredentialChecked { verifier, credential, verdict } = event {
            self.record(context, verifier, *credential, *verdict);
        }
    }

    fn on_step_end(&mut self, context: &InvariantContext<'_>) {
        let shared = context.shared;
        let now = context.shared.clock.now();
        if shared.clock.micros() < self.next_check_at {
            return;
        }
        self.next_check_at = shared.clock.micros() + INTERVAL_MICROS;

        let keys = shared.workload_record().stolen.keys_revoked_at(u64::MAX);
        for credential in keys {
            let Some(presentation) = shared.workload_record().presentation(credential, now) else { continue };
            for agent in shared.agents.values() {
                let Some(bundle) = agent.caches().and_then(|caches| caches.followed.bundle()) else { continue };
                let verifier = format!("webpki with the bundle of {} (incarnation {})", agent.host, agent.starts());
                if presentation.verifies(&bundle.anchors(), now) {
                    self.record(context, &verifier, credential, Verdict::Accepted);
                } else if shared.workload_record().generations.was_published(
                    agent.datacenter,
                    bundle.revision,
                    &presentation.root,
                ) {
                    self.record(context, &verifier, credential, Verdict::Revoked);
                }
            }
        }
    }
}

impl RevokedStaysRejected {
    fn record(&mut self, context: &InvariantContext<'_>, verifier: &str, credential: Credential, verdict: Verdict) {
        let key = (verifier.to_owned(), credential);
        match verdict {
            Verdict::Revoked => {
                if !matches!(credential, Credential::Leaf(_)) {
                    context.shared.mark(CoveragePoint::ForgedLeafRejected);
                }
                self.rejected.insert(key);
            }
            Verdict::Accepted if self.rejected.contains(&key) => {
                context
                    .shared
                    .violate(NAME, format!("{verifier} accepts {credential}, which it had rejected as revoked"));
            }
            Verdict::Accepted => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::id::KeyId;

    use super::*;
    use crate::invariants::testing::InvariantFixture;

    fn check(verdicts: &[(&str, Verdict)]) -> InvariantFixture {
        let fixture = InvariantFixture::new();
        let mut invariant = RevokedStaysRejected::default();
        for (verifier, verdict) in verdicts {
            invariant.record(&fixture.context(), verifier, Credential::Issuer(KeyId([1; 20])), *verdict);
        }
        fixture
    }

    #[test]
    fn only_an_acceptance_after_the_same_verifiers_rejection_is_a_violation() {
        check(&[("a", Verdict::Accepted), ("a", Verdict::Revoked), ("b", Verdict::Accepted)]).assert_holds();
        check(&[("a", Verdict::Revoked), ("a", Verdict::Accepted)]).assert_violated(NAME);
    }
}
