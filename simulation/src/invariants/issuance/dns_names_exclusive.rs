//! Invariant: each DNS name belongs to one service. A certificate contains only its own service's names, and exactly
//! the names in its issuance record. A service cannot get a name that is in another service's unexpired certificate,
//! unless an operator explicitly forces it. See CVE-2022-25243, in which Vault issued certificates for names that the
//! role did not allow. A common name counts as the DNS name with the same text, and a wildcard as every name that
//! it matches.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    Command, Outcome, State,
    id::Digest,
    issuance::{Issuance, service_names::NameAssignment},
    spiffe::{Identity, Name, SpiffeId, SpiffePath},
    time::Timestamp,
    x509::{CertificateFacts, common_name, leaf_name::LeafName},
};

use crate::{
    coverage::CoveragePoint,
    invariants::{
        Invariant, InvariantContext,
        observations::{AppliedEntry, ClientEvent},
    },
};

const NAME: &str = "dns_names_exclusive";

#[derive(Default)]
pub(crate) struct DnsNamesExclusive {
    /// The DNS names in the issuance record of each leaf that has any, by certificate digest.
    recorded: BTreeMap<Digest, BTreeSet<LeafName>>,
}

impl Invariant for DnsNamesExclusive {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        let now = context.shared.clock.now().max(applied.after.now());
        let mut is_changed = false;
        // After an operator forces a DNS name over to a service, the same log entry may repeat that assignment.
        let mut taken_over = BTreeSet::new();
        // Within one log entry, a service may gain a DNS name, get a leaf with it, and lose the name again.
        let mut assigned: BTreeSet<(Name, LeafName)> = BTreeSet::new();

        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            let assignment = proposal.command.name_assignment();
            if let (Some(NameAssignment { service, names, .. }), Outcome::Done) = (&assignment, outcome) {
                assigned.extend(names.iter().map(|name| (service.clone(), name.clone())));
            }

            let result = match (&proposal.command, outcome) {
                (command, Outcome::Recorded { .. })
                    if let Some((issuance, names)) = command.leaf()
                        && !names.is_empty() =>
                {
                    // A retried issuance was checked when it was first recorded. Its DNS names may since have moved to
                    // another service.
                    if self.recorded.insert(issuance.certificate, names.clone()).is_some() {
                        continue;
                    }
                    context.shared.mark(CoveragePoint::NamedLeafIssued);
                    check_names_owned(&[&applied.before, &applied.after], &assigned, issuance, &names)
                }
                (_, Outcome::Done)
                    if let Some(NameAssignment { service, names, takes_over: false, .. }) = &assignment =>
                {
                    is_changed = true;
                    check_names_unused(&applied.before, service, &(names - &taken_over), now)
                }
                (_, Outcome::Done) if let Some(NameAssignment { names, .. }) = &assignment => {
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

            if let Err(text) = result {
                context.shared.violate(NAME, format!("entry {}: {text}", applied.index));
            }
        }

        if is_changed
            && context.datacenter == 0
            && let Some(name) = find_shared_name(&applied.after)
        {
            context.shared.violate(NAME, format!("entry {}: DNS name {name} belongs to two services", applied.index));
        }
    }

    fn on_client_event(&mut self, context: &InvariantContext<'_>, event: &ClientEvent) {
        let (ClientEvent::LeafReceived { certificate, .. } | ClientEvent::AgentLeafReceived { certificate, .. }) =
            event
        else {
            return;
        };
        let Ok(facts) = CertificateFacts::read(certificate.as_bytes()) else { return };

        let recorded = self.recorded.get(&certificate.digest()).into_iter().flatten().map(LeafName::as_str);
        let subject = common_name(&facts.subject).map(|name| format!("CN={name}"));
        let found = Vec::from_iter(subject.iter().chain(&facts.dns_names).map(String::as_str));
        if facts.uris.is_empty() || recorded.clone().eq(found.iter().copied()) {
            return;
        }

        let recorded: Vec<&str> = recorded.collect();
        let text = format!(
            "leaf {} has the DNS names {found:?}, expected {recorded:?} as in its issuance record",
            facts.serial
        );
        context.shared.violate(NAME, text);
    }
}

/// Returns the service that a leaf identifies, if any.
pub(crate) fn service_of(issuance: &Issuance) -> Option<&Name> {
    match &*issuance.identity {
        Identity::Spiffe(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) => Some(service),
        _ => None,
    }
}

fn check_names_owned(
    states: &[&State],
    assigned: &BTreeSet<(Name, LeafName)>,
    issuance: &Issuance,
    names: &BTreeSet<LeafName>,
) -> Result<(), String> {
    let service = service_of(issuance).ok_or("a leaf has DNS names although its identity is not a service")?;
    let records: Vec<_> =
        states.iter().filter_map(|state| state.issuance().named_services().for_service(service)).collect();
    let is_owned = |name: &LeafName| {
        let in_entry = assigned.iter().filter(|(owner, _)| owner == service).map(|(_, own)| own);
        let mut owned = records.iter().flat_map(|record| &record.names).chain(in_entry);
        owned.any(|own| is_valid_for(own.as_str(), name.as_str()))
    };

    match names.iter().find(|name| !is_owned(name)) {
        Some(name) => Err(format!("a leaf for {service} has DNS name {name}, which is not assigned to that service")),
        None => Ok(()),
    }
}

/// Checks that no DNS name that is newly assigned to `service` is in an unexpired, unrevoked leaf of another service.
fn check_names_unused(
    before: &State,
    service: &Name,
    names: &BTreeSet<LeafName>,
    now: Timestamp,
) -> Result<(), String> {
    let previous_names =
        before.issuance().named_services().for_service(service).map(|record| record.names.clone()).unwrap_or_default();
    let names = Vec::from_iter(names.iter().filter(|name| previous_names.iter().all(|own| own.host() != name.host())));

    for (sequence, others) in before.issuance().log().named() {
        let Some(name) = names.iter().find(|name| others.iter().any(|other| share_a_host(other, name))) else {
            continue;
        };
        let Some(record) = before.issuance().log().after(sequence - 1).next() else { continue };

        let issuance = &record.issuance;
        let is_used =
            issuance.not_after > now && before.revocation().revoked_leaves().find_by_serial(&issuance.serial).is_none();
        if let Some(other) = service_of(issuance).filter(|other| *other != service && is_used) {
            return Err(format!(
                "DNS name {name} was assigned to {service} without force, although it is in a leaf for {other} that \
                 is valid until {}",
                issuance.not_after
            ));
        }
    }

    Ok(())
}

/// Returns a DNS name that is assigned to two services.
fn find_shared_name(state: &State) -> Option<&LeafName> {
    let records = || state.issuance().named_services().all();

    records().find_map(|record| {
        let others = records().filter(|other| other.service != record.service);
        others.flat_map(|other| &other.names).find(|name| record.names.iter().any(|own| share_a_host(own, name)))
    })
}

fn share_a_host(one: &LeafName, other: &LeafName) -> bool {
    is_valid_for(one.host(), other.host()) || is_valid_for(other.host(), one.host())
}

/// Matches a host name like a TLS client, independently of the server's rules.
fn is_valid_for(certified: &str, host: &str) -> bool {
    certified == host || host.split_once('.').is_some_and(|(_, parent)| certified == format!("*.{parent}"))
}
