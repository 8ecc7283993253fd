//! Reports removed datacenters and roots through which revoked keys may still be trusted, and handles an operator's
//! decision to revoke or dismiss them.

use std::collections::BTreeSet;

use axum::response::Response;
use carrack_authority::{
    Command, State,
    exposure::{Dismissal, IssuerSummary, RemovalDecision, RemovedDatacenter, RootWarning},
    id::KeyId,
    levels::EXPOSURE,
    plan::compromise::respond_to_datacenter,
    redacted::Redacted,
    root::{Ca, Root, RootPhase},
    spiffe::Name,
    x509::supplied::has_parent_ca,
};
use carrack_base::{
    json_fields::Fields,
    log,
    telemetry::problems::{Problem, ProblemCode as Code},
};
use serde::Serialize;

use super::{compromise::describe_step, revoked_issuers::key_id};
use crate::http::{error::HttpError, request::context::RequestContext};

/// Maximum number of issuers that a problem names. The CA status lists all of them.
const ISSUERS_NAMED_MAX: usize = 5;
const RESTORE_COMPANY_ROOT: &str = "Have the company's CA revoke the old root and sign a new one, and rotate to it with \
                                    `carrack ca csr` and `carrack ca import`, or with `carrack ca config` for a provider";

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct RemovedDatacenterEntry {
    name: String,
    /// `pending`, `dismissed` or `revoked`.
    decision: &'static str,
    reason: Option<String>,
    /// The time at which the datacenter's last issuer expires.
    until: String,
    #[serde(rename = "IssuerIDs")]
    issuers: Vec<String>,
    #[serde(rename = "RootIDs")]
    roots: Vec<String>,
}

impl RemovedDatacenterEntry {
    pub(crate) fn new(removed: &RemovedDatacenter) -> Self {
        let (decision, reason) = match &removed.decision {
            RemovalDecision::Pending => ("pending", None),
            RemovalDecision::Dismissed => ("dismissed", None),
            RemovalDecision::Revoked(reason) => ("revoked", Some(reason.clone())),
        };
        Self {
            name: removed.name.to_string(),
            decision,
            reason,
            until: removed.until.to_string(),
            issuers: removed.issuers.iter().map(|issuer| issuer.id.to_string()).collect(),
            roots: removed.roots.iter().map(KeyId::to_string).collect(),
        }
    }
}

/// Returns the removed datacenters that can sign certificates that verify against the trust bundle.
pub(super) fn trusted_removed_datacenters(state: &State) -> impl Iterator<Item = RemovedDatacenter> {
    state.removed_datacenters().into_iter().filter(|removed| state.is_still_trusted(removed))
}

/// Returns the problems that an operator must assess, because carrack cannot know whether they are harmless.
pub(crate) fn problems(state: &State) -> Vec<Problem> {
    let bundle = state.roots(Ca::Mesh).bundle();
    let with = |warning| bundle.iter().filter(move |root| state.has_root_warning(root, warning));
    let unknown = with(RootWarning::UnknownCrossSignatures).map(|root| unknown_cross_signatures(state, root));
    let replaced = with(RootWarning::ReplacedCompanyRoot).filter(|root| root.phase == RootPhase::Active).map(|root| {
        format!(
            "a compromise response replaced the company-signed root with the self-signed root {0}, so verifiers that \
             trust only the company's CA reject new certificates. {RESTORE_COMPANY_ROOT}. To keep the self-signed \
             root, run `carrack ca dismiss --root {0}`",
            root.made.id
        )
    });
    let pending = trusted_removed_datacenters(state).filter(|removed| removed.decision == RemovalDecision::Pending);
    let pending =
        Code::RemovedDatacenterTrusted.each(pending.map(|removed| removed_datacenter_trusted(state, &removed)));
    pending.chain(Code::CrossSignaturesUnknown.each(unknown)).chain(Code::CompanyRootReplaced.each(replaced)).collect()
}

fn needs_upgrade(state: &State) -> &'static str {
    if state.supports(EXPOSURE) { "" } else { " (after `carrack upgrade finish`)" }
}

fn unknown_cross_signatures(state: &State, root: &Root) -> String {
    let id = root.made.id;
    let rotate = if root.phase == RootPhase::Retired { "" } else { "`carrack ca rotate` and then " };
    format!(
        "root {id} may have cross-signed a root that was revoked later, and verifiers would then still accept the \
         revoked root; the records of that time are incomplete. To be safe, run {rotate}`carrack ca revoke --root \
         {id}`. If no root, issuer or server was revoked because of a compromise, run `carrack ca dismiss --root \
         {id}`{}",
        needs_upgrade(state)
    )
}

fn removed_datacenter_trusted(state: &State, removed: &RemovedDatacenter) -> String {
    let (name, accepted) = (&removed.name, state.accepted_issuers_of(removed));
    let mut named = Vec::from_iter(accepted.iter().take(ISSUERS_NAMED_MAX).map(|issuer| issuer.id.to_string()));
    named.extend((accepted.len() > named.len()).then(|| format!("and {} more", accepted.len() - ISSUERS_NAMED_MAX)));
    let issuers = if named.is_empty() { String::new() } else { format!(", with the issuers {}", named.join(", ")) };
    format!(
        "the removed datacenter `{name}` can sign trusted certificates until {}{issuers}. If its keys may be \
         compromised, run `carrack ca revoke --datacenter {name}`, which rotates the root. If they are destroyed, run \
         `carrack ca dismiss --datacenter {name}`{}",
        removed.until.floor_to_second(),
        needs_upgrade(state)
    )
}

/// Explains what a compromise response does to the active root, if a company's CA has signed that root.
pub(super) fn company_root_warning(state: &State) -> Option<String> {
    let id = state.roots(Ca::Mesh).active().filter(|root| has_parent_ca(&root.made))?.made.id;
    Some(format!(
        "your company's CA signed the active root {id}. If the compromised keys can sign under that root, the response \
         replaces it with a self-signed root, and verifiers that trust only the company's CA reject new certificates. \
         {RESTORE_COMPANY_ROOT}"
    ))
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct DatacenterRevocationResponse {
    datacenter: String,
    /// The datacenter's issuers that are revoked.
    issuers: BTreeSet<String>,
    /// The roots that the leader replaces or removes, because the datacenter can sign under them.
    roots: BTreeSet<String>,
    /// The conditions that block the replacement of those roots.
    waits: BTreeSet<String>,
    warnings: Vec<String>,
}

/// `PUT /v1/carrack/ca/datacenter-revocation`: removes a secondary if it is still a member, and revokes its issuers and
/// JWT keys. The leader then replaces the roots of those issuers. Runs in the primary, and is idempotent.
pub(crate) async fn revoke_datacenter(call: RequestContext) -> Result<Response, HttpError> {
    let mut fields = Fields::from_body("the datacenter revocation request", &call.body)?;
    let (name, reason) = (fields.non_empty_text("Datacenter")?, fields.text("Reason")?.unwrap_or_default());
    fields.finish()?;
    let name = datacenter_name(&name.ok_or_else(|| HttpError::BadRequest("Datacenter is missing".into()))?)?;
    let view = call.committed_view().await?;
    let state = view.state();
    state.require_primary("the list of datacenters")?;
    if name == call.api_state.context.identity.datacenter {
        return Err(HttpError::BadRequest(format!(
            "`{name}` is the primary datacenter: revoke its servers with `carrack ca revoke --server`, or promote a \
             secondary with `carrack federation promote`"
        )));
    }
    let is_member = state.datacenter(&name).is_some();
    if !is_member && state.removed_datacenters().iter().all(|removed| removed.name != name) {
        return Err(HttpError::NotFound(format!(
            "no member or removed datacenter with unexpired issuers is named `{}`: see `carrack federation list` and \
             `carrack ca status`",
            Redacted::new(name.as_str())
        )));
    }
    // A new datacenter may have taken the name, and must survive a request that concerns the removed one.
    let is_open = |removed: RemovedDatacenter| removed.name == name && removed.decision != RemovalDecision::Dismissed;
    let includes_member = !trusted_removed_datacenters(state).any(is_open);
    let mut warnings = Vec::from_iter(company_root_warning(state));
    warnings.extend((is_member && !includes_member).then(|| {
        format!(
            "only the removed datacenter `{name}` is revoked, and NOT the current member with that name. To revoke the \
             member too, run `carrack federation remove {name}`, and then this command again"
        )
    }));
    let is_reused = is_member && includes_member && state.removed_datacenters().iter().any(|it| it.name == name);
    warnings
        .extend(is_reused.then(|| format!("the current member `{name}` is revoked, together with the removed one")));
    log::warn!(datacenter = %name, accessor = view.caller.accessor().map(log::display), "an operator is revoking a datacenter");
    let index = call.propose(Command::RevokeDatacenter { name: name.clone(), includes_member, reason }).await?.index;
    let after = call.state_after(index).await.unwrap_or_else(|| call.api_state.context.replica.state());
    let state = &after.state;
    let revoked = Vec::from_iter(trusted_removed_datacenters(state).filter(|removed| removed.name == name));
    let is_revoked = |issuer: &&IssuerSummary| state.revoked_issuers().find(&issuer.id).is_some();
    let response = DatacenterRevocationResponse {
        datacenter: name.to_string(),
        issuers: revoked.iter().flat_map(|it| &it.issuers).filter(is_revoked).map(|it| it.id.to_string()).collect(),
        roots: revoked.iter().flat_map(|it| &it.roots).map(KeyId::to_string).collect(),
        waits: revoked.iter().filter_map(|it| describe_step(respond_to_datacenter(state, it), None)).collect(),
        warnings,
    };
    Ok(call.json(&response)?.into_response())
}

/// `PUT /v1/carrack/ca/dismissal`: stops reporting a removed datacenter, or the warnings about a root.
pub(crate) async fn dismiss(call: RequestContext) -> Result<Response, HttpError> {
    let mut fields = Fields::from_body("the dismissal", &call.body)?;
    let subject = (fields.non_empty_text("RootID")?, fields.non_empty_text("Datacenter")?);
    fields.finish()?;
    let dismissal = match subject {
        (Some(root), None) => Dismissal::Root(key_id("RootID", &root)?),
        (None, Some(name)) => Dismissal::Datacenter(datacenter_name(&name)?),
        _ => return Err(HttpError::BadRequest("the dismissal must have either RootID or Datacenter".into())),
    };
    call.committed_view().await?.state().require_primary("a dismissal")?;
    call.propose(Command::Dismiss(dismissal)).await?;
    call.respond_true()
}

fn datacenter_name(text: &str) -> Result<Name, HttpError> {
    Name::parse("datacenter", text).map_err(|error| HttpError::BadRequest(error.to_string()))
}
