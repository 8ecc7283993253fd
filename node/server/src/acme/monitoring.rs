//! Reports ACME clients that have stopped renewing, exposed credentials, and the effect of a root rotation on ACME.

use std::{collections::BTreeMap, sync::Arc};

use carrack_authority::{
    State,
    access::acme::{AcmeCredential, is_dry_run_slot},
    issuance::{Grant, IssuanceRecord},
    time::Timestamp,
};
use carrack_base::telemetry::problems::{Problem, ProblemCode};
use carrack_client::warning::{Warning, WarningCode};

/// Maximum number of certificates, and of credentials, that the status names.
const NAMED_MAX: usize = 10;

/// Returns the ACME leaves in use that are past 80 % of their lifetime.
fn overdue_leaves(state: &State, now: Timestamp) -> impl Iterator<Item = (&AcmeCredential, &IssuanceRecord)> {
    let in_use =
        state.access().acme().credentials().flat_map(|credential| {
            state.issuance().acme_leaves_in_use(credential).map(move |leaf| (&**credential, leaf))
        });
    in_use.filter(move |(_, IssuanceRecord { issuance, .. })| {
        !is_dry_run_slot(&issuance.holder.slot)
            && now > issuance.not_before.plus(issuance.not_after.since(issuance.not_before) * 4 / 5)
    })
}

/// Returns the number of overdue leaves of each service that has any.
pub fn overdue_counts(state: &State, now: Timestamp) -> BTreeMap<String, i64> {
    let mut counts = BTreeMap::new();
    for (credential, _) in overdue_leaves(state, now) {
        *counts.entry(credential.service.to_string()).or_default() += 1;
    }
    counts
}

pub fn problems(state: &State, now: Timestamp) -> Vec<Problem> {
    let mut overdue = overdue_leaves(state, now);
    let named = overdue.by_ref().take(NAMED_MAX);
    let mut messages = Vec::from_iter(named.map(|(credential, record)| {
        let names = state.issuance().log().names_of(record.sequence).into_iter().flatten();
        let names = names.filter(|name| name.as_common().is_none()).map(|name| name.value());
        let serial = record.issuance.serial;
        let not_after = record.issuance.not_after;
        format!(
            "the ACME client of service {} has not renewed its certificate for {}, which expires at {not_after}: check \
             its renewal schedule and its log. If the client no longer exists, run `carrack leaf revoke {serial}`",
            credential.service,
            Vec::from_iter(names).join(", ")
        )
    }));
    let more = Some(overdue.count()).filter(|count| *count > 0);
    messages.extend(more.map(|count| format!("{count} more ACME certificates are overdue: see `carrack leaf list`")));

    let exposed = state.access().acme().credentials().filter(|credential| credential.is_exposed);
    let exposed = exposed.take(NAMED_MAX).map(|credential| {
        format!(
            "a compromised server had the MAC key of the ACME credential {0} of service {1}: after that server is \
             removed, create a new credential, and run `carrack acme credential delete {0}` and `carrack leaf revoke \
             --accessor {0}`",
            credential.id, credential.service
        )
    });
    let exposed = exposed.chain(exposed_leaves(state));

    ProblemCode::AcmeCertificateOverdue.each(messages).chain(ProblemCode::AcmeCredentialExposed.each(exposed)).collect()
}

/// Describes the valid leaves that an attacker may have: those of an exposed credential that was deleted, and those with
/// a compromised key.
fn exposed_leaves(state: &State) -> impl Iterator<Item = String> {
    let has_valid_leaf = |credential: &&Arc<AcmeCredential>| {
        let mut records = state.issuance().log().for_grant(&Grant::Token(credential.id));
        records.any(|record| state.revocation().revoked_leaves().find_by_serial(&record.issuance.serial).is_none())
    };
    let deleted = state.access().acme().deleted_credentials().filter(has_valid_leaf);
    let of_credentials = deleted.take(NAMED_MAX).map(|credential| {
        format!(
            "a compromised server had the MAC key of the deleted ACME credential {0} of service {1}, whose certificates \
             are still valid: run `carrack leaf revoke --accessor {0}`",
            credential.id, credential.service
        )
    });

    let services = state.access().acme().services_with_compromised_keys();
    let leaves = services.into_iter().flat_map(|service| state.valid_acme_leaves(service));
    let compromised = leaves.filter(|leaf| state.access().acme().is_compromised(leaf.public_key));
    let with_keys = compromised.take(NAMED_MAX).map(|leaf| {
        format!(
            "the ACME certificate {0} of {1} is still valid, but its key was revoked as compromised: run `carrack leaf \
             revoke {0}`",
            leaf.serial, leaf.identity
        )
    });

    of_credentials.chain(with_keys)
}

pub fn rotation_warning(state: &State) -> Option<Warning> {
    // A datacenter without the key has never had a credential, so its issuance log need not be scanned.
    let roots = state.access().acme().key().map(|_| state.roots().mesh().bundle())?;
    let leaves = roots.iter().flat_map(|root| state.issuance().in_use_under(root.material.id));
    let count = leaves.filter(|leaf| leaf.issuance.acme_owner().is_some()).count();

    let message = format!(
        "ACME certificates in use in this datacenter: {count}. ACME delivers no roots, so update the trust bundle of \
         the programs that verify them. A fixed root file survives one cross-signed rotation, but not two."
    );
    (count > 0).then(|| Warning::new(WarningCode::AcmeTrustAnchors, message))
}
