//! Checks that a side has a certificate that its peers accept, and that its proxies can log in.

use carrack_authority::issuance::IssuanceRecord;
use carrack_client::diagnosis::{
    FindingStatus::{Failed, Note, Passed},
    Step,
};

use super::{
    Diagnoser, Side,
    report::{Findings, NewFinding},
    side::{Holder, list_locations},
};

/// The reason why a holder cannot use its identity.
struct Defect {
    code: &'static str,
    /// Follows the holder in a message.
    description: String,
}

pub(super) fn check(diagnoser: &Diagnoser<'_>, side: &Side<'_>, findings: &mut Findings) {
    if side.report_if_unreadable(Step::Identity, findings) {
        return;
    }

    let service = side.service;
    let defects = Vec::from_iter(side.holders.iter().map(|holder| (holder, find_defect(diagnoser, holder))));
    let usable = Vec::from_iter(defects.iter().filter(|(_, defect)| defect.is_none()).map(|(holder, _)| *holder));

    // Any local program can claim to be a proxy that waits, so that is a fault only if nothing else serves.
    let is_served = usable.iter().any(|holder| !holder.has_exited());
    let status_if_unserved = if is_served { Note } else { Failed };

    for (holder, defect) in &defects {
        let Some(Defect { code, description }) = defect else { continue };

        // Operators also revoke the certificates of hosts that no longer run the service.
        let status = if holder.proxies().is_empty() { status_if_unserved } else { Failed };
        let finding =
            findings.add(Step::Identity, status, code, format!("{service} {} {description}", holder.location));
        advise(diagnoser, side, finding, *code == "login_refused");
    }

    for (location, proxy) in &side.waiting {
        let (code, problem) = if proxy.is_login_refused {
            ("login_refused", "is refused its identity")
        } else {
            ("no_certificate", "has not received a certificate")
        };

        let message = format!("the proxy of {service} {location} {problem}: {}", proxy.reason);
        advise(
            diagnoser,
            side,
            findings.add(Step::Identity, status_if_unserved, code, message),
            proxy.is_login_refused,
        );
    }

    if !usable.is_empty() {
        let message = format!("{service} has a valid certificate {}", list_locations(usable.into_iter()));
        findings.add(Step::Identity, Passed, "certificate_valid", message);
    } else if side.holders.is_empty() && side.waiting.is_empty() {
        report_missing(diagnoser, side, findings);
    }
}

fn report_missing(diagnoser: &Diagnoser<'_>, side: &Side<'_>, findings: &mut Findings) {
    let message = format!("{} has no current certificate in {}", side.service, diagnoser.context.identity.datacenter);
    let finding = findings.add(Step::Identity, Failed, "no_certificate", message);

    if diagnoser.state.cluster().is_halted() {
        return advise(diagnoser, side, finding, false);
    }
    finding
        .advise("check the name and the namespace; then start its proxy or enroll its pods, or read the log of a proxy that runs")
        .run("carrack service list".into());
}

fn advise(diagnoser: &Diagnoser<'_>, side: &Side<'_>, finding: NewFinding<'_>, is_login_refused: bool) {
    if is_login_refused {
        let rule =
            format!("--method METHOD --selector SELECTOR --bind-type service --bind-name {}", side.service.local());
        finding
            .advise("create a binding rule whose selector matches the program, such as `unix.user == USER and node.name == HOST`; a program that has logged in also needs its token deleted")
            .run(format!("carrack acl binding-rule create {rule}"));
    } else if diagnoser.state.cluster().is_halted() {
        finding
            .advise(
                "issuance is halted, so it gets no new certificate; resume it once the reason for the halt is resolved",
            )
            .run("carrack ca unhalt".into());
    } else {
        finding
            .advise("an agent replaces the certificate within a minute, and if not, check the agent and the servers; any other program must request a new one")
            .run("carrack status".into());
    }
}

fn find_defect(diagnoser: &Diagnoser<'_>, holder: &Holder<'_>) -> Option<Defect> {
    if let Some(proxy) = holder.proxies().iter().find(|proxy| !proxy.login_refusal.is_empty()) {
        let description = format!("is refused its identity: {}", proxy.login_refusal);
        return Some(Defect { code: "login_refused", description });
    }

    if holder.proxies().iter().any(|proxy| proxy.has_expired_certificate) {
        return Some(Defect { code: "certificate_expired", description: "has an expired certificate".into() });
    }

    // A recovery loses the records of certificates that still work, so a missing record is no defect.
    let presented = holder.presented(diagnoser.state);
    let mut defects = Vec::from_iter(presented.iter().filter_map(|record| certificate_defect(diagnoser, record)));

    // Without a proxy's report, it is unknown which of several certificates is in use.
    if holder.proxies().is_empty() && defects.len() < presented.len() {
        return None;
    }
    defects.pop()
}

fn certificate_defect(diagnoser: &Diagnoser<'_>, record: &IssuanceRecord) -> Option<Defect> {
    let state = diagnoser.state;
    let issuance = &record.issuance;
    let serial = issuance.serial;

    let root = state.issuance().issuer(&issuance.issuer).map(|issuer| issuer.root);
    let (code, problem) = if state.revocation().revoked_leaves().find_by_serial(&serial).is_some() {
        ("certificate_revoked", "is revoked".into())
    } else if state.revocation().revoked_issuers().find(&issuance.issuer).is_some() {
        ("certificate_revoked", format!("comes from the revoked issuer {}", issuance.issuer))
    } else if issuance.not_after < diagnoser.context.now() {
        ("certificate_expired", format!("expired at {}", issuance.not_after))
    } else if let Some(root) = root.filter(|root| state.roots().mesh().find(root).is_none()) {
        ("certificate_untrusted", format!("leads to the root {root}, which has left the trust bundle"))
    } else {
        return None;
    };
    Some(Defect { code, description: format!("has the certificate {serial}, which {problem}") })
}
