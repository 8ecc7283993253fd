//! Reports ACME clients that have stopped renewing, exposed credentials, and the effect of a root rotation on ACME.

use std::collections::BTreeMap;

use carrack_authority::{State, acme::AcmeCredential, issuance::IssuanceRecord, time::Timestamp};
use carrack_base::telemetry::problems::{Problem, ProblemCode};
use carrack_client::warning::{Warning, WarningCode};

/// Maximum number of certificates, and of credentials, that the status names.
const NAMED_MAX: usize = 10;

/// Returns the ACME leaves in use that are past 80 % of their lifetime.
fn overdue_leaves(state: &State, now: Timestamp) -> impl Iterator<Item = (&AcmeCredential, &IssuanceRecord)> {
    let all = state.acme().credentials().flat_map(|it| state.acme_leaves_in_use(it).map(move |leaf| (&**it, leaf)));
    all.filter(move |(_, IssuanceRecord { issuance, .. })| {
        now > issuance.not_before.plus(issuance.not_after.since(issuance.not_before) * 4 / 5)
    })
}

/// Returns the number of overdue leaves of each service that has any.
pub fn overdue_counts(state: &State, now: Timestamp) -> BTreeMap<String, i64> {
    let mut counts = BTreeMap::new();
    overdue_leaves(state, now)
        .for_each(|(credential, _)| *counts.entry(credential.service.to_string()).or_default() += 1);
    counts
}

pub fn problems(state: &State, now: Timestamp) -> Vec<Problem> {
    let mut overdue = overdue_leaves(state, now);
    let mut messages = Vec::from_iter(overdue.by_ref().take(NAMED_MAX).map(|(credential, record)| {
        let names = state.issuances().names_of(record.sequence).into_iter().flatten().filter_map(|name| name.as_dns());
        let (serial, not_after) = (record.issuance.serial, record.issuance.not_after);
        format!(
            "the ACME client of service {} has not renewed its certificate for {}, which expires at {not_after}: check \
             its renewal schedule and its log. If the client no longer exists, run `carrack leaf revoke {serial}`",
            credential.service,
            Vec::from_iter(names).join(", ")
        )
    }));
    let more = Some(overdue.count()).filter(|count| *count > 0);
    messages.extend(more.map(|count| format!("{count} more ACME certificates are overdue: see `carrack leaf list`")));
    let exposed = state.acme().credentials().filter(|credential| credential.is_exposed).take(NAMED_MAX).map(|it| {
        format!(
            "a compromised server had the MAC key of the ACME credential {0} of service {1}: after that server is \
             removed, create a new credential, and run `carrack acme credential delete {0}` and `carrack leaf revoke \
             --accessor {0}`",
            it.id, it.service
        )
    });
    ProblemCode::AcmeCertificateOverdue.each(messages).chain(ProblemCode::AcmeCredentialExposed.each(exposed)).collect()
}

pub fn rotation_warning(state: &State) -> Option<Warning> {
    let count: usize = state.acme().credentials().map(|it| state.acme_leaves_in_use(it).count()).sum();
    let message = format!(
        "ACME certificates in use in this datacenter: {count}. ACME delivers no roots, so update the trust bundle of \
         the programs that verify them. A fixed root file survives one cross-signed rotation, but not two."
    );
    (count > 0).then(|| Warning::new(WarningCode::AcmeTrustAnchors, message))
}
