//! Checks that a side has loaded the roots and CRLs with which it verifies the other side.

use carrack_authority::{
    id::{KeyId, Revision},
    revocation::crl::subscriber::SubscriberId,
    roots::party::PartyRecord,
};
use carrack_client::diagnosis::{
    FindingStatus::{Failed, Note, Passed, Unknown},
    SideSummary, Step,
};

use super::{Diagnoser, Side, report::Findings, side::list_locations};
use crate::service::compromise::exposure::key_id;

/// Maximum number of programs without an agent that are checked.
const PROGRAMS_MAX: usize = 10_000;

/// A host or a program that verifies peers for the service.
struct Verifier<'a> {
    location: String,
    party: &'a PartyRecord,
    /// A proxy has each root that its agent has received, whatever the host's other programs have loaded.
    is_proxy: bool,
    /// The start of the IDs of its CRL subscribers.
    subscriber_prefix: SubscriberId,
}

pub(super) fn check(diagnoser: &Diagnoser<'_>, side: &Side<'_>, peer: &SideSummary, findings: &mut Findings) {
    if side.report_if_unreadable(Step::Trust, findings) {
        return;
    }

    let service = side.service;
    let verifiers = find_verifiers(diagnoser, side);
    let parse = |ids: &[String]| Vec::from_iter(ids.iter().filter_map(|id| key_id("key", id).ok()));
    let roots = parse(&peer.roots);
    let issuers = parse(&peer.issuers);

    let mut has_fault = false;
    for verifier in &verifiers {
        let (code, missing) = if let Some(root) = roots.iter().find(|root| !trusts(diagnoser, verifier, root)) {
            ("root_not_loaded", format!("the root {root}"))
        } else if let Some(issuer) = issuers.iter().find(|issuer| lacks_crl(diagnoser, verifier, issuer)) {
            ("crl_not_loaded", format!("the CRL of the issuer {issuer}"))
        } else {
            continue;
        };

        let is_disconnected = verifier.party.disconnected_for(diagnoser.context.now()).is_some();
        let advice = if is_disconnected {
            "it is disconnected from the servers, so start or reconnect its agent or its `carrack leaf get --renew`; if the host is destroyed, dismiss it with `carrack ca dismiss`"
        } else {
            "reload the program that reads its certificate files, and check its reload hook"
        };

        let message =
            format!("{service} {} has not loaded {missing}, so it rejects its peer's certificate", verifier.location);
        findings.add(Step::Trust, Failed, code, message).advise(advice).run("carrack status".into());
        has_fault = true;
    }

    if !verifiers.is_empty() && !has_fault {
        findings.add(
            Step::Trust,
            Passed,
            "trust_loaded",
            format!("{service} has the roots of its peer's certificates"),
        );
    }

    let unreported = Vec::from_iter(side.holders.iter().filter(|holder| holder.party.is_none()));
    let has_reporting_program = verifiers.iter().any(|verifier| verifier.subscriber_prefix.agent().is_none());
    if !unreported.is_empty() && !has_reporting_program {
        // Operators also fetch a service's certificate for a test.
        let status = if verifiers.is_empty() { Unknown } else { Note };
        let message =
            format!("{service} {} does not report which roots it has loaded", list_locations(unreported.into_iter()));
        findings.add(Step::Trust, status, "not_reported", message);
    } else if verifiers.is_empty() {
        findings.add(
            Step::Trust,
            Unknown,
            "not_reported",
            format!("{service} has no running proxy or program whose roots could be checked"),
        );
    }
}

fn find_verifiers<'a>(diagnoser: &Diagnoser<'a>, side: &Side<'a>) -> Vec<Verifier<'a>> {
    let mut verifiers = Vec::new();

    for holder in side.holders.iter().filter(|holder| !holder.has_exited()) {
        let (Some(agent), Some(party)) = (holder.agent, holder.party) else { continue };
        let location = holder.location.clone();
        let is_proxy = !holder.proxies().is_empty();
        verifiers.push(Verifier { location, party, is_proxy, subscriber_prefix: SubscriberId::for_agent(agent, "") });
    }

    let prefix = SubscriberId::for_service(side.service, "");
    for party in diagnoser.state.roots().parties().programs_with_prefix(prefix.0.to_string()).take(PROGRAMS_MAX) {
        if !party.is_dismissed {
            let subscriber_prefix = SubscriberId(party.id.to_string().into());
            verifiers.push(Verifier {
                location: format!("in the program {}", party.id),
                party,
                is_proxy: false,
                subscriber_prefix,
            });
        }
    }
    verifiers
}

fn trusts(diagnoser: &Diagnoser<'_>, verifier: &Verifier<'_>, root: &KeyId) -> bool {
    let roots = diagnoser.state.roots();
    let anchors = match roots.mesh().find(root) {
        Some(known) => roots.chain_anchors(known, diagnoser.context.now()),
        None => vec![*root],
    };

    let trust = &verifier.party.trust;
    let loaded = if verifier.is_proxy { &trust.trusted_by_any } else { &trust.trusted_by_all };
    anchors.iter().any(|anchor| loaded.contains(anchor))
}

/// A program that enforces CRLs rejects every certificate of an issuer whose CRL it lacks.
fn lacks_crl(diagnoser: &Diagnoser<'_>, verifier: &Verifier<'_>, issuer: &KeyId) -> bool {
    let crls = diagnoser.state.revocation().crls();
    let Some(crl) = crls.find(issuer).filter(|_| !verifier.is_proxy) else { return false };

    let prefix = &verifier.subscriber_prefix;
    let later = crls.subscribers().after(Some(prefix.clone()));
    let of_agent = later.take_while(|subscriber| prefix.agent().is_some() && subscriber.id.0.starts_with(&*prefix.0));

    let mut subscribers = crls.subscribers().find(prefix).into_iter().chain(of_agent);
    subscribers.any(|subscriber| subscriber.acknowledged > Revision::default() && subscriber.acknowledged < crl.created)
}
