//! Invariant: each DNS name belongs to one service. A certificate contains only its own service's names, and exactly
//! the names in its issuance record. A service cannot get a name that is in another service's unexpired certificate,
//! unless an operator explicitly forces it. See CVE-2022-25243, in which Vault issued certificates for names that the
//! role did not allow.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    Command, Outcome, State,
    id::Digest,
    issuance::Issuance,
    spiffe::{Identity, Name, SpiffeId, SpiffePath},
    time::Timestamp,
    x509::{CertificateFacts, dns_name::DnsName},
};

use crate::invariants::{
    Invariant, InvariantContext,
    observations::{AppliedEntry, ClientEvent},
};
use crate::coverage::CoveragePoint;

/// The invariant's name.
const NAME: &str = "dns_names_exclusive";

#[derive(Default)]
pub(crate) struct DnsNamesExclusive {
    /// The names of the recorded leaves that have some, by the digests of their certificates.
    recorded: BTreeMap<Digest, BTreeSet<DnsName>>,
}

impl Invariant for DnsNamesExclusive {
    fn decided(&mut self, scene: &InvariantContext<'_>, applied: &AppliedEntry) {
        let now = scene.shared.clock.now().max(applied.after.now());
        let mut is_changed = false;
        // Whoever asks a second time for a name that was taken over in the same entry has it.
        let mut taken_over = BTreeSet::new();
        // Within an entry a service may get a name, have a leaf with it, and lose it again.
        let mut given: BTreeSet<(&Name, &DnsName)> = BTreeSet::new();
        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            if let (Command::PutServiceNames { service, names, .. }, Outcome::Done) = (&proposal.command, outcome) {
                given.extend(names.iter().map(|name| (service, name)));
            }
            let judged = match (&proposal.command, outcome) {
                (Command::RecordNamedIssuance { issuance, names }, Outcome::Recorded { .. }) => {
                    // One that is proposed again was decided on before, and its name may be another's now.
                    if self.recorded.insert(issuance.certificate, names.clone()).is_some() {
                        continue;
                    }
                    scene.shared.mark(CoveragePoint::NamedLeafIssued);
                    is_own(&[&applied.before, &applied.after], &given, issuance, names)
                }
                (Command::PutServiceNames { service, names, takes_over: false, .. }, Outcome::Done) => {
                    is_changed = true;
                    is_free(&applied.before, service, &(names - &taken_over), now)
                }
                (Command::PutServiceNames { names, .. }, Outcome::Done) => {
                    is_changed = true;
                    taken_over.extend(names.iter().cloned());
                    Ok(())
                }
                (Command::ReplicateFromPrimary(_), Outcome::Done) => {
                    is_changed = true;
                    Ok(())
                }
                _ => Ok(()),
            };
            if let Err(text) = judged {
                scene.shared.violate(NAME, format!("entry {}: {text}", applied.index));
            }
        }
        if is_changed
            && scene.datacenter == 0
            && let Some(name) = in_two(&applied.after)
        {
            scene.shared.violate(NAME, format!("entry {}: {name} is two services'", applied.index));
        }
    }

    fn told(&mut self, scene: &InvariantContext<'_>, told: &ClientEvent) {
        let (ClientEvent::LeafReceived { certificate, .. } | ClientEvent::LeafOfAgent { certificate, .. }) = told
        else {
            return;
        };
        let Ok(facts) = CertificateFacts::read(certificate.as_bytes()) else { return };
        let recorded = self.recorded.get(&certificate.digest()).into_iter().flatten().map(DnsName::as_str);
        if facts.uris.is_empty() || recorded.clone().eq(facts.dns_names.iter().map(String::as_str)) {
            return;
        }
        let recorded: Vec<&str> = recorded.collect();
        let text = format!("the leaf {} has {:?}, and its record {recorded:?}", facts.serial, facts.dns_names);
        scene.shared.violate(NAME, text);
    }
}

/// The service that a leaf is for.
pub(crate) fn service_of(issuance: &Issuance) -> Option<&Name> {
    match &*issuance.identity {
        Identity::Spiffe(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) => Some(service),
        _ => None,
    }
}

fn is_own(
    states: &[&State],
    given: &BTreeSet<(&Name, &DnsName)>,
    issuance: &Issuance,
    names: &BTreeSet<DnsName>,
) -> Result<(), String> {
    let service = service_of(issuance).ok_or("a leaf of no service has DNS names")?;
    let records: Vec<_> = states.iter().filter_map(|state| state.named_services().for_service(service)).collect();
    let has =
        |name: &DnsName| records.iter().any(|record| record.names.contains(name)) || given.contains(&(service, name));
    match names.iter().find(|name| !has(name)) {
        Some(name) => Err(format!("a leaf of {service} has the DNS name {name}, which is not that service's")),
        None => Ok(()),
    }
}

/// Whether no leaf of another service lives with one of these names that the service did not have.
fn is_free(before: &State, service: &Name, names: &BTreeSet<DnsName>, now: Timestamp) -> Result<(), String> {
    let had = before.named_services().for_service(service).map(|record| record.names.clone()).unwrap_or_default();
    let names: BTreeSet<DnsName> = names.difference(&had).cloned().collect();
    for (sequence, others) in before.issuances().named() {
        let Some(name) = names.intersection(others).next() else { continue };
        let Some(record) = before.issuances().after(sequence - 1).next() else { continue };
        let issuance = &record.issuance;
        let is_used = issuance.not_after > now && before.revocations().find_by_serial(&issuance.serial).is_none();
        if let Some(other) = service_of(issuance).filter(|other| *other != service && is_used) {
            return Err(format!("{service} gets {name}, which a leaf of {other} has until {}", issuance.not_after));
        }
    }
    Ok(())
}

/// A name that two services have.
fn in_two(state: &State) -> Option<&DnsName> {
    let mut seen = BTreeSet::new();
    state.named_services().all().flat_map(|record| &record.names).find(|name| !seen.insert(*name))
}
