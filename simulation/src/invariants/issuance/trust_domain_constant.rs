//! Invariant: the trust domain never changes, and every identity belongs to it. Sources: SPIFFE-ID section 2.1 (a trust
//! domain names one security domain); X509-SVID section 4.1 (a signing certificate belongs to one trust domain).

use carrack_authority::{
    Outcome,
    spiffe::{Identity, TrustDomain},
};

use crate::invariants::{
    Invariant, InvariantContext,
    observations::{AppliedEntry, ClientEvent, InstalledSnapshot},
};

const NAME: &str = "trust_domain_constant";

#[derive(Default)]
pub(crate) struct TrustDomainConstant {
    trust_domain: Option<TrustDomain>,
}

impl Invariant for TrustDomainConstant {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        if let Some(cluster) = applied.after.cluster().identity() {
            self.compare(context, &cluster.trust_domain, &format!("entry {}", applied.index));
        }

        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            if let (Some(issuance), Outcome::Recorded { .. }) = (proposal.command.issuance(), outcome)
                && let Identity::Spiffe(id) = &*issuance.identity
            {
                self.compare(context, &id.trust_domain, &format!("the leaf {}", issuance.serial));
            }
        }
    }

    fn on_snapshot_install(&mut self, context: &InvariantContext<'_>, installed: &InstalledSnapshot) {
        if let Some(cluster) = installed.state.cluster().identity() {
            self.compare(context, &cluster.trust_domain, &format!("a snapshot of {}", installed.host));
        }
    }

    fn on_client_event(&mut self, context: &InvariantContext<'_>, event: &ClientEvent) {
        let (
            ClientEvent::LeafReceived { identity, .. } | ClientEvent::AgentLeafReceived { identity, .. },
            Some(trust_domain),
        ) = (event, &self.trust_domain)
        else {
            return;
        };

        if !identity.starts_with(&format!("spiffe://{trust_domain}/")) {
            context
                .shared
                .violate(NAME, format!("a client got a leaf for {identity}, expected trust domain {trust_domain}"));
        }
    }
}

impl TrustDomainConstant {
    fn compare(&mut self, context: &InvariantContext<'_>, found: &TrustDomain, what: &str) {
        let expected = self.trust_domain.get_or_insert_with(|| found.clone());
        if expected != found {
            context.shared.violate(NAME, format!("{what} has trust domain {found}, expected {expected}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::Command;

    use super::*;
    use crate::invariants::testing::{InvariantFixture, applied, issuance_of};

    fn record(trust_domains: &[&str]) -> InvariantFixture {
        let fixture = InvariantFixture::new();
        let mut invariant = TrustDomainConstant::default();
        for (index, trust_domain) in trust_domains.iter().enumerate() {
            let identity = format!("spiffe://{trust_domain}/ns/default/dc/dc1/svc/web");
            let command = Command::RecordIssuance(issuance_of(1, &identity));
            let entry = applied("a", index as u64, &[command], &[Outcome::Recorded { sequence: 1 }]);
            invariant.on_first_apply(&fixture.context(), &entry);
        }
        fixture
    }

    #[test]
    fn detects_a_leaf_of_a_second_trust_domain() {
        record(&["one.example", "one.example"]).assert_holds();
        record(&["one.example", "two.example"]).assert_violated(NAME);
    }
}
