//! Invariant: a datacenter accepts each ACME nonce at most once, on whichever servers a request is replayed, and each
//! ACME order yields at most one certificate (RFC 8555 sections 6.5 and 7.4).

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{Command, Outcome, access::acme::AcmeCommand, id::Serial};
use uuid::Uuid;

use crate::{
    coverage::CoveragePoint,
    invariants::{
        Invariant, InvariantContext,
        observations::{AppliedEntry, ClientEvent},
    },
};

const NAME: &str = "acme_is_single_use";

#[derive(Default)]
pub(crate) struct AcmeIsSingleUse {
    accepted_nonces: BTreeSet<String>,
    certificates: BTreeMap<Uuid, Serial>,
}

impl Invariant for AcmeIsSingleUse {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            if let (Command::Acme(AcmeCommand::Finalize(finalize)), Outcome::Recorded { .. }) =
                (&proposal.command, outcome)
                && *self.certificates.entry(finalize.order).or_insert(finalize.issuance.serial)
                    != finalize.issuance.serial
            {
                context.shared.violate(
                    NAME,
                    format!("entry {}: order {} has a second certificate", applied.index, finalize.order),
                );
            }
        }
    }

    fn on_client_event(&mut self, context: &InvariantContext<'_>, event: &ClientEvent) {
        let ClientEvent::AcmeResponse { nonce, is_accepted, .. } = event else { return };
        match (*is_accepted, self.accepted_nonces.contains(nonce)) {
            (true, true) => context.shared.violate(NAME, format!("the nonce {nonce} was accepted twice")),
            (true, false) => drop(self.accepted_nonces.insert(nonce.clone())),
            (false, true) => context.shared.mark(CoveragePoint::AcmeReplayRefused),
            (false, false) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    fn respond(outcomes: &[bool]) -> InvariantFixture {
        let fixture = InvariantFixture::new();
        let mut invariant = AcmeIsSingleUse::default();
        for &is_accepted in outcomes {
            let event = ClientEvent::AcmeResponse { datacenter: 0, nonce: "a".into(), is_accepted };
            invariant.on_client_event(&fixture.context(), &event);
        }
        fixture
    }

    #[test]
    fn detects_a_nonce_that_is_accepted_twice() {
        respond(&[false, true, false]).assert_holds();
        respond(&[true, false, true]).assert_violated(NAME);
    }
}
