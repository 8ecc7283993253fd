//! Reports removed datacenters and roots through which revoked keys may still be trusted, and handles an operator's
//! decision to revoke or dismiss them.

use carrack_authority::{
    Command, State,
    id::KeyId,
    plan::compromise::respond_to_datacenter,
    revocation::exposure::{Dismissal, IssuerSummary, RemovalDecision, RemovedDatacenter, RootWarning},
    roots::root::{Root, RootPhase},
    spiffe::Name,
    text::redacted::Redacted,
    x509::supplied::has_parent_ca,
};
use carrack_base::{
    log,
    telemetry::problems::{Problem, ProblemCode as Code},
};
use carrack_client::ca::{
    DatacenterRevocationRequest, DatacenterRevocationResponse, DismissalRequest, RemovedDatacenterEntry,
};

use super::{describe_step, provider_credentials};
use crate::{
    service::{ServiceError, Session, promotion},
    status::alerts::{self, REVOKE_ALL},
};

/// Maximum number of issuers that a problem names. The CA status lists all of them.
const ISSUERS_NAMED_MAX: usize = 5;
const RESTORE_COMPANY_ROOT: &str = "Have the company's CA revoke the old root and sign a new one, and rotate to it with \
                                    `carrack ca csr` and `carrack ca import`, or with `carrack ca config` for a provider";

pub fn removed_datacenter_entry(removed: &RemovedDatacenter) -> RemovedDatacenterEntry {
    let (decision, reason) = match &removed.decision {
        RemovalDecision::Pending => ("pending", None),
        RemovalDecision::Dismissed => ("dismissed", None),
        RemovalDecision::Revoked(reason) => ("revoked", Some(reason.clone())),
    };

    RemovedDatacenterEntry {
        name: removed.name.to_string(),
        decision: decision.into(),
        reason,
        until: removed.until.to_string(),
        issuers: removed.issuers.iter().map(|issuer| issuer.id.to_string()).collect(),
        roots: removed.roots.iter().map(KeyId::to_string).collect(),
    }
}

/// Returns the removed datacenters that can sign certificates that verify against the trust bundle.
pub fn trusted_removed_datacenters(state: &State) -> impl Iterator<Item = RemovedDatacenter> {
    state.removed_datacenters().into_iter().filter(|removed| state.roots().is_still_trusted(state.cluster(), removed))
}

/// Returns the problems that an operator must assess, because carrack cannot know whether they are harmless.
pub fn problems(state: &State) -> Vec<Problem> {
    let bundle = state.roots().mesh().bundle();
    let roots_with = |warning| bundle.iter().filter(move |root| state.has_root_warning(root, warning));
    let unknown = roots_with(RootWarning::UnknownCrossSignatures).map(|root| unknown_cross_signatures(root));
    let replaced = roots_with(RootWarning::ReplacedCompanyRoot).filter(|root| root.phase == RootPhase::Active).map(|root| {
        format!(
            "a compromise response replaced the company-signed root with the self-signed root {0}, so verifiers that \
             trust only the company's CA reject new certificates. {RESTORE_COMPANY_ROOT}. To keep the self-signed \
             root, run `carrack ca dismiss --root {0}`",
            root.material.id
        )
    });

    let pending = trusted_removed_datacenters(state).filter(|removed| removed.decision == RemovalDecision::Pending);
    let pending =
        Code::RemovedDatacenterTrusted.each(pending.map(|removed| removed_datacenter_trusted(state, &removed)));

    let credentials = Code::ProviderCredentialsExposed.each(provider_credentials::problems(state));
    credentials
        .chain(pending)
        .chain(Code::CrossSignaturesUnknown.each(unknown))
        .chain(Code::CompanyRootReplaced.each(replaced))
        .collect()
}

fn unknown_cross_signatures(root: &Root) -> String {
    let id = root.material.id;
    let rotate = if root.phase == RootPhase::Retired { "" } else { "`carrack ca rotate` and then " };
    format!(
        "root {id} may have cross-signed a root that was revoked later, and verifiers would then still accept the \
         revoked root; the records of that time are incomplete. To be safe, run {rotate}`carrack ca revoke --root \
         {id}`. If no root, issuer or server was revoked because of a compromise, run `carrack ca dismiss --root \
         {id}`"
    )
}

fn removed_datacenter_trusted(state: &State, removed: &RemovedDatacenter) -> String {
    let name = &removed.name;
    let accepted = state.accepted_issuers_of(removed);
    let mut named = Vec::from_iter(accepted.iter().take(ISSUERS_NAMED_MAX).map(|issuer| issuer.id.to_string()));
    named.extend((accepted.len() > named.len()).then(|| format!("and {} more", accepted.len() - ISSUERS_NAMED_MAX)));
    let issuers = if named.is_empty() { String::new() } else { format!(", with the issuers {}", named.join(", ")) };

    format!(
        "the removed datacenter `{name}` can sign trusted certificates until {}{issuers}. If its keys may be \
         compromised, run `carrack ca revoke --datacenter {name}`, which rotates the root. If they are destroyed, run \
         `carrack ca dismiss --datacenter {name}`",
        removed.until.floor_to_second()
    )
}

/// Explains what a compromise response does to the active root, if a company's CA has signed that root.
pub fn company_root_warning(state: &State) -> Option<String> {
    let id = state.roots().mesh().active().filter(|root| has_parent_ca(&root.material))?.material.id;
    Some(format!(
        "your company's CA signed the active root {id}. If the compromised keys can sign under that root, the response \
         replaces it with a self-signed root, and verifiers that trust only the company's CA reject new certificates. \
         {RESTORE_COMPANY_ROOT}"
    ))
}

/// Removes a secondary if it is a member, and revokes its issuers and JWT keys. The leader then replaces the roots
/// of those issuers. Runs in the primary, and is idempotent.
pub async fn revoke_datacenter(
    session: &dyn Session,
    request: DatacenterRevocationRequest,
) -> Result<DatacenterRevocationResponse, ServiceError> {
    let DatacenterRevocationRequest { datacenter: name, reason } = request;
    let name = datacenter_name(&name.ok_or_else(|| ServiceError::Invalid("Datacenter is missing".into()))?)?;

    let view = session.committed_view().await?;
    let state = view.state();
    state.cluster().require_primary("the list of datacenters")?;
    if name == session.server().identity.datacenter {
        return Err(ServiceError::Invalid(format!(
            "`{name}` is the primary datacenter: revoke its servers with `carrack ca revoke --server`, or promote a \
             secondary with `carrack federation promote`"
        )));
    }

    let is_member = state.federation().datacenter(&name).is_some();
    if !is_member && state.removed_datacenters().iter().all(|removed| removed.name != name) {
        return Err(ServiceError::NotFound(format!(
            "no member or removed datacenter with unexpired issuers is named `{}`: see `carrack federation list` and \
             `carrack ca status`",
            Redacted::new(name.as_str())
        )));
    }

    // A new datacenter may have taken the name, and must survive a request that concerns the removed one.
    let is_open = |removed: RemovedDatacenter| removed.name == name && removed.decision != RemovalDecision::Dismissed;
    let includes_member = !trusted_removed_datacenters(state).any(is_open);

    let mut warnings = Vec::from_iter(company_root_warning(state));
    warnings.extend(crate::service::crl::emergency_warning(state, session.now()));
    warnings.extend((is_member && !includes_member).then(|| {
        format!(
            "only the removed datacenter `{name}` is revoked, and NOT the current member with that name. To revoke the \
             member too, run `carrack federation remove {name}`, and then this command again"
        )
    }));
    let is_reused =
        is_member && includes_member && state.removed_datacenters().iter().any(|removed| removed.name == name);
    warnings
        .extend(is_reused.then(|| format!("the current member `{name}` is revoked, together with the removed one")));

    log::warn!(datacenter = %name, accessor = view.accessor.map(log::display), "an operator is revoking a datacenter");
    let index = session.propose(Command::RevokeDatacenter { name: name.clone(), includes_member, reason }).await?.index;
    let after = session.latest_state_after(index).await;
    let state = &after.state;
    warnings.extend(provider_credentials::datacenter_warning(state, &name));
    warnings.extend(promotion::policy(state, &session.server().identity.datacenter).warnings.messages);

    let revoked = Vec::from_iter(trusted_removed_datacenters(state).filter(|removed| removed.name == name));
    let is_revoked = |issuer: &&IssuerSummary| state.revocation().revoked_issuers().find(&issuer.id).is_some();
    Ok(DatacenterRevocationResponse {
        datacenter: name.to_string(),
        issuers: revoked
            .iter()
            .flat_map(|removed| &removed.issuers)
            .filter(is_revoked)
            .map(|issuer| issuer.id.to_string())
            .collect(),
        roots: revoked.iter().flat_map(|removed| &removed.roots).map(KeyId::to_string).collect(),
        waits: revoked
            .iter()
            .filter_map(|removed| describe_step(respond_to_datacenter(state, removed), None))
            .collect(),
        warnings,
    })
}

/// Stops reporting a removed datacenter, exposed provider credentials, or the warnings about a root.
pub async fn dismiss(session: &dyn Session, request: DismissalRequest) -> Result<(), ServiceError> {
    let dismissal = match (request.root_id, request.datacenter, request.provider_credentials) {
        (Some(root), None, false) => Dismissal::Root(key_id("RootID", &root)?),
        (None, None, true) => Dismissal::ProviderCredentials,
        (None, Some(name), false) => Dismissal::Datacenter(datacenter_name(&name)?),
        _ => {
            let text = "the dismissal must have exactly one of RootID, Datacenter and ProviderCredentials";
            return Err(ServiceError::Invalid(text.into()));
        }
    };

    session.committed_view().await?.state().cluster().require_primary("a dismissal")?;
    session.propose(Command::Dismiss(dismissal)).await?;
    Ok(())
}

fn datacenter_name(text: &str) -> Result<Name, ServiceError> {
    Name::parse("datacenter", text).map_err(|error| ServiceError::Invalid(error.to_string()))
}

/// Explains the consequences of a revoked issuer under `root`, and the remaining steps. Returns `None` if there is
/// no such issuer.
pub fn revoked_issuer_advice(state: &State, root: &Root) -> Option<String> {
    let id = root.material.id;
    state.revocation().revoked_issuers().all().find(|revoked| revoked.root == id)?;

    let steps = if root.phase == RootPhase::Retired {
        alerts::removal_advice(state, root)
    } else {
        format!("{}; then run {REVOKE_ALL}", alerts::replacement_advice(state, root))
    };

    let location =
        state.cluster().primary().map(|primary| format!(" in the primary datacenter {primary}")).unwrap_or_default();
    Some(format!(
        "an issuer under root {id} is revoked. While that root is in the trust bundle, verifiers that neither \
         enforce CRLs nor query carrack still accept the issuer's certificates, and `authorize` denies every request \
         without ClientCert. {steps}{location}"
    ))
}

/// Parses a key id: 20 pairs of hexadecimal digits, with or without colons.
pub fn key_id(field: &str, text: &str) -> Result<KeyId, ServiceError> {
    text.parse().map_err(|_| {
        let text = format!(
            "{field} is not a valid id: expected 20 pairs of hexadecimal digits, as shown by `carrack status` and \
             `carrack ca status`"
        );
        ServiceError::Invalid(text)
    })
}
