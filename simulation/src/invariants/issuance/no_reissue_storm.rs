//! Invariant: certificates are not reissued in a loop. An identity has no more issuance records than client requests. A
//! server has at most [`FRESH_MAX`] issuers per root, and as many server certificates, that are in the first third of
//! their lifetime. An agent gets at most three leaves per identity and token within one leaf lifetime. It may get one
//! more for each restart, lost server connection (the response may have been lost), issuer being phased out, root
//! rotation, and change to the service's DNS names.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    Command, Outcome, State,
    id::{KeyId, NodeId, Serial},
    issuance::{Holder, HolderId, Issuance},
    roots::root::RootPhase,
    spiffe::Name,
    time::Timestamp,
};
use carrack_ports::WallClock;

use crate::invariants::{
    Invariant, InvariantContext,
    issuance::dns_names_exclusive::service_of,
    observations::{AppliedEntry, ClientEvent},
};

const NAME: &str = "no_reissue_storm";
/// The maximum number of a server's issuers per root, or of its TLS certificates, that may be in the first third of
/// their lifetime. It allows for renewals and for a new certificate after a restart.
const FRESH_MAX: usize = 4;
/// The maximum number of leaves that an agent may get for one identity within one leaf lifetime.
const AGENT_LEAVES_MAX: usize = 3;
/// An agent whose clock is further behind than this sees every new leaf as not yet valid, and caches none.
const BEHIND_MS: i64 = 30_000;

/// A server and the root that signed its issuers. A root of `None` stands for the server's own TLS certificates.
type CertificateOwner = (NodeId, Option<KeyId>);

#[derive(Default)]
pub(crate) struct NoReissueStorm {
    requested: BTreeMap<String, u64>,
    recorded: BTreeMap<String, u64>,
    serials: BTreeSet<Serial>,
    /// The times at which agents' leaves were recorded, by identity and holder.
    agent_leaves: BTreeMap<(String, Holder), Vec<Timestamp>>,
    /// The number of changes to each service's DNS names.
    renamed: BTreeMap<Name, usize>,
    /// The agents whose clock skew has ever made a new leaf appear not yet valid or expired.
    skewed_agents: BTreeSet<Name>,
    /// The recording time and expiry of each server's unexpired issuers or server certificates, oldest first.
    servers: BTreeMap<CertificateOwner, Vec<(Timestamp, Timestamp)>>,
}

impl Invariant for NoReissueStorm {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        let now = applied.after.now();
        let latest = applied.after.issuance().named_services().latest();
        for record in latest.take_while(|record| record.modified.0 == applied.index) {
            *self.renamed.entry(record.service.clone()).or_default() += 1;
        }

        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            let result = match (&proposal.command, outcome) {
                (command, Outcome::Recorded { .. }) if let Some(issuance) = command.issuance() => {
                    self.count(context, issuance, &applied.after)
                }
                (Command::RecordIssuer(signed), Outcome::Done) => {
                    let issuer =
                        applied.after.issuance().issuers().find(|issuer| issuer.certificate == signed.certificate);
                    self.add((signed.node, issuer.map(|issuer| issuer.root)), now, signed.not_after)
                }
                (Command::RecordServerCertificate { node, certificate, .. }, Outcome::Done) => {
                    self.add((*node, None), now, certificate.not_after)
                }
                _ => Ok(()),
            };
            if let Err(text) = result {
                context.shared.violate(NAME, format!("entry {}: {text}", applied.index));
            }
        }
    }

    fn on_client_event(&mut self, _context: &InvariantContext<'_>, event: &ClientEvent) {
        if let ClientEvent::LeafRequested { identity } = event {
            *self.requested.entry(identity.clone()).or_default() += 1;
        }
    }
}

impl NoReissueStorm {
    fn count(&mut self, context: &InvariantContext<'_>, issuance: &Issuance, after: &State) -> Result<(), String> {
        if !self.serials.insert(issuance.serial) {
            return Ok(());
        }

        let identity = issuance.identity.to_string();
        if let HolderId::Agent(node) = &issuance.holder.id {
            return self.count_agent_leaf(context, node, issuance, after);
        }

        let requested = self.requested.get(&identity).copied().unwrap_or(0);
        let recorded = self.recorded.entry(identity.clone()).or_default();
        *recorded += 1;
        if *recorded <= requested {
            return Ok(());
        }

        Err(format!("{recorded} leaves were recorded for {identity}, but clients requested only {requested}"))
    }

    fn count_agent_leaf(
        &mut self,
        context: &InvariantContext<'_>,
        node: &Name,
        issuance: &Issuance,
        after: &State,
    ) -> Result<(), String> {
        let now = after.now();
        let agent = context.shared.agents_of(context.datacenter).find(|agent| agent.name == node.as_str());
        let Some(agent) = agent else { return Err(format!("a leaf was recorded for the unknown agent {node}")) };
        if agent.clock.ahead() < -BEHIND_MS || agent.clock.now() >= issuance.not_after {
            self.skewed_agents.insert(node.clone());
        }

        let lifetime = issuance.not_after.since(issuance.not_before);
        let key = (issuance.identity.to_string(), Holder::clone(&issuance.holder));
        let recorded = self.agent_leaves.entry(key).or_default();
        recorded.retain(|at| at.plus(lifetime) > now);
        recorded.push(now);

        let bundle = agent.caches().and_then(|caches| caches.followed.bundle());
        // Do not count an issuer under a retired root as phased out: the allowance for root rotations already covers
        // it.
        let is_under_active = |id: &KeyId| {
            let root = after.issuance().issuer(id).and_then(|issuer| after.roots().mesh().find(&issuer.root));
            root.is_some_and(|root| root.phase == RootPhase::Active)
        };
        let phased_out =
            bundle.map_or(0, |bundle| bundle.update.leaving.keys().filter(|id| is_under_active(id)).count());

        let lost = usize::try_from(agent.starts() + agent.all_connections()).unwrap_or(usize::MAX);
        let rotations = usize::try_from(after.roots().mesh().activation()).unwrap_or(usize::MAX).saturating_sub(1);
        let renamed = service_of(issuance).and_then(|service| self.renamed.get(service)).copied().unwrap_or_default();

        let count = recorded.len();
        let excused = lost.saturating_add(phased_out + renamed).saturating_add(rotations);
        if self.skewed_agents.contains(node) || count <= AGENT_LEAVES_MAX.saturating_add(excused) {
            return Ok(());
        }

        Err(format!(
            "{} got {count} leaves for {} within one leaf lifetime; expected at most {AGENT_LEAVES_MAX}, plus \
             {excused} for restarts, reconnections, phased-out issuers, rotations and DNS name changes",
            agent.host, issuance.identity
        ))
    }

    fn add(&mut self, owner: CertificateOwner, now: Timestamp, not_after: Timestamp) -> Result<(), String> {
        let unexpired = self.servers.entry(owner).or_default();
        unexpired.retain(|(_, end)| *end > now);
        unexpired.push((now, not_after));

        // Only certificates in the first third of their lifetime count, because none of them is due for renewal.
        let first_third = |(begin, end): (Timestamp, Timestamp)| begin.plus(end.since(begin) / 3);
        let fresh = unexpired.iter().filter(|lifetime| first_third(**lifetime) > now).count();
        if fresh <= FRESH_MAX {
            return Ok(());
        }

        let what = owner.1.map_or_else(|| "server certificates".into(), |root| format!("issuers under root {root}"));
        Err(format!(
            "server {} has {fresh} {what} in the first third of their lifetime, expected at most {FRESH_MAX}",
            owner.0
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, applied, issuance};

    #[test]
    fn allows_a_requested_leaf_and_its_retry_but_no_unrequested_leaf() {
        let fixture = InvariantFixture::new();
        let mut invariant = NoReissueStorm::default();
        let mut record = |serial: u8| {
            let entry =
                applied("a", 1, &[Command::RecordIssuance(issuance(serial))], &[Outcome::Recorded { sequence: 1 }]);
            invariant.on_first_apply(&fixture.context(), &entry);
        };

        record(1);
        fixture.assert_violated(NAME);

        let fixture = InvariantFixture::new();
        let mut invariant = NoReissueStorm::default();
        let identity = issuance(1).identity.to_string();
        invariant.on_client_event(&fixture.context(), &ClientEvent::LeafRequested { identity });
        for serial in [1, 1] {
            let entry =
                applied("a", 1, &[Command::RecordIssuance(issuance(serial))], &[Outcome::Recorded { sequence: 1 }]);
            invariant.on_first_apply(&fixture.context(), &entry);
        }
        fixture.assert_holds();
    }

    #[test]
    fn allows_scheduled_renewals_and_detects_a_renewal_loop() {
        let renew = |pause: u64| {
            let mut invariant = NoReissueStorm::default();
            let owner = (NodeId(1), Some(KeyId([1; 20])));
            (0..20).try_for_each(|turn| invariant.add(owner, Timestamp(turn * pause), Timestamp(turn * pause + 1000)))
        };

        renew(500).unwrap();
        renew(10).unwrap_err();
    }
}
