//! Handlers that start, control and roll back rotations of the mesh CA's root. They run in the primary and apply to
//! every datacenter. The leader performs the rotation's steps.

use std::{sync::Arc, time::Duration};

use axum::response::Response;
use carrack_authority::{
    Command, Rejection, State,
    id::{KeyId, Revision},
    key::KeyKind,
    levels::{PARTNER_WAIT, ROTATIONS},
    plan::partner_wait::partner_wait,
    root::{Ca, Root},
    rotation::{ACK_TIMEOUT, RootSource, Rotation, RotationCause, RotationControl, RotationRequest},
    time::{Timestamp, format_go_duration},
    x509::{
        CertificateFacts,
        supplied::{can_cross_sign, has_parent_ca},
    },
};
use carrack_base::{json_fields::Fields, log};
use carrack_daemon::server::monitoring::meshes;
use carrack_integrations::provider::{ProviderError, Providers, RootRequest, signing::sha1_key_id};
use carrack_raft::error_chain::format_chain;
use serde::Serialize;

use super::{configuration::HSM, post_quantum, revoked_issuers::key_id};
use crate::http::{
    error::HttpError,
    request::{context::RequestContext, parameters::Parameters},
};

/// The field and the CLI flag that allow a rotation without cross-signing, as error messages name them.
pub(crate) const WITHOUT_CROSS_SIGNING_OPTION: &str = "ForceWithoutCrossSigning (`--without-cross-signing`)";

#[derive(Debug, Serialize)]
struct RotationStartResponse {
    #[serde(rename = "ID")]
    id: u64,
    /// How long the new root is published before it is activated.
    #[serde(rename = "PartnerWait", skip_serializing_if = "Option::is_none")]
    partner_wait: Option<String>,
    #[serde(rename = "Warnings", skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// `PUT /v1/carrack/ca/rotation`: starts a rotation and returns its id. `GET /v1/carrack/ca` reports its progress.
pub(crate) async fn start(call: RequestContext) -> Result<Response, HttpError> {
    let wanted = RotationOptions::read(&call.body)?;
    let view = call.committed_view().await?;
    let (partner_wait, skips_wait) = (wanted.partner_wait(&call, view.state())?, wanted.skips_partner_wait);
    let allows_self_signed = wanted.allows_self_signed;
    let request = wanted.request(view.state(), &call.api_state.context.providers, call.now())?;
    let warnings = review_next_root(&call, view.state(), &request.wanted, request.is_cross_signed, false)?;
    if involves_external_provider(view.state(), &request) {
        ensure_no_rotation(view.state())?;
        view.state().check_may_rotate()?;
        check_providers(&call, view.state(), &request, allows_self_signed).await?;
    }
    log::warn!(accessor = view.caller.accessor().map(log::display), "an operator is starting a rotation of the root");
    let proposed = call.propose(Command::StartRotation(Box::new(request))).await;
    let proposed = proposed.map_err(|error| match error {
        // Use the error that names the running rotation and explains how to end it.
        HttpError::Rejected(Rejection::AlreadyExists { .. }) => ensure_no_rotation(view.state()).err().unwrap_or(error),
        error => error,
    })?;
    if skips_wait && view.state().supports(PARTNER_WAIT) {
        skip_partner_wait(&call, Revision(proposed.index)).await?;
    }
    Ok(call
        .json(&RotationStartResponse { id: proposed.index, partner_wait, warnings })?
        .with_index(proposed.index)
        .into_response())
}

/// Checks a rotation to `next`, and returns its warnings. `is_plan` skips the check for an operator's confirmation.
pub(super) fn review_next_root(
    call: &RequestContext,
    state: &State,
    next: &RootSource,
    is_cross_signed: bool,
    is_plan: bool,
) -> Result<Vec<String>, HttpError> {
    let mut warnings = post_quantum::review(call, state, next, is_cross_signed, is_plan)?;
    let active = &active_root(state)?.made;
    if next.key_kind() == KeyKind::Ed25519 && active.key_kind != KeyKind::Ed25519 {
        warnings.push("Some TLS peers do not accept an ed25519 root: Envoy refuses it.".into());
    }
    warnings.extend(meshes::rotation_warnings(state, active.id, next, is_cross_signed, call.now()));
    Ok(warnings)
}

/// Skips the wait for federated trust domains in a rotation that has just started. This takes a second command, because
/// the stored rotation request has no field for it.
async fn skip_partner_wait(call: &RequestContext, rotation: Revision) -> Result<(), HttpError> {
    match call.propose(Command::ControlRotation { rotation, control: RotationControl::SkipPartnerWait }).await {
        // A rotation that does not wait may have finished already.
        Ok(_) | Err(HttpError::Rejected(Rejection::NotFound { .. })) => Ok(()),
        Err(error) => Err(HttpError::Conflict(format!(
            "rotation {rotation} has started, but may still wait for federated trust domains to fetch the new \
             root: {error}; to skip that wait, run `carrack ca resume --skip-partner-wait`"
        ))),
    }
}

fn require_skippable_wait(state: &State) -> Result<(), HttpError> {
    state.require(PARTNER_WAIT).map_err(|rejection| {
        HttpError::BadRequest(format!(
            "the partner wait (for federated trust domains to fetch the new root) cannot be skipped: {rejection}. \
             At this feature level, `carrack ca rotate --force-activate` skips that wait in a running rotation, \
             and also stops waiting for agents and datacenters"
        ))
    })
}

fn ensure_no_rotation(state: &State) -> Result<(), HttpError> {
    let Some(rotation) = state.rotation() else { return Ok(()) };
    let (id, began_at) = (rotation.id, rotation.began_at);
    Err(HttpError::Conflict(format!(
        "rotation {id}, started at {began_at}, is still in progress: see `carrack ca status`, or cancel it with \
         `carrack ca rollback {id}`"
    )))
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct RotationPlanResponse {
    #[serde(rename = "FormerRootID")]
    former_root: String,
    /// Whether the active root would cross-sign the new one.
    bridged: bool,
    /// How long the new root would be published before it is activated.
    partner_wait: Option<String>,
    /// An external provider's description of the next root.
    next_root: Option<String>,
    former_root_company_signed: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// `GET /v1/carrack/ca/rotation`: a dry run. Returns the error that starting a rotation would return, or that would
/// stall it later. Otherwise describes the rotation.
pub(crate) async fn plan(call: RequestContext) -> Result<Response, HttpError> {
    let wanted = RotationOptions::from_parameters(&call.parameters)?;
    let view = call.view().await?;
    ensure_no_rotation(view.state())?;
    view.state().check_may_rotate()?;
    let partner_wait = wanted.partner_wait(&call, view.state())?;
    let allows_self_signed = wanted.allows_self_signed;
    let request = wanted.request(view.state(), &call.api_state.context.providers, call.now())?;
    let warnings = review_next_root(&call, view.state(), &request.wanted, request.is_cross_signed, true)?;
    let next_root = check_providers(&call, view.state(), &request, allows_self_signed).await?;
    let possible = RotationPlanResponse {
        former_root: request.expected_active.to_string(),
        bridged: request.is_cross_signed,
        partner_wait,
        next_root: next_root.filter(|_| involves_external_provider(view.state(), &request)),
        former_root_company_signed: has_parent_ca(&active_root(view.state())?.made),
        warnings,
    };
    Ok(call.json(&possible)?.with_freshness(view.freshness).into_response())
}

/// Returns whether an external provider holds the active root or the next one.
pub(crate) fn involves_external_provider(state: &State, request: &RotationRequest) -> bool {
    let is_external = |provider: &str| state.external_provider(provider).is_some();
    state.roots(Ca::Mesh).active().is_some_and(|active| is_external(&active.made.provider))
        || matches!(&request.wanted, RootSource::Generated { provider, .. } if is_external(provider))
}

/// Fails if a provider would stall the rotation. Returns a description of the next root.
async fn check_providers(
    call: &RequestContext,
    state: &State,
    request: &RotationRequest,
    allows_self_signed: bool,
) -> Result<Option<String>, HttpError> {
    let RootSource::Generated { provider, key_kind } = &request.wanted else { return Ok(None) };
    let cluster =
        state.cluster().ok_or_else(|| HttpError::Unavailable("the datacenter is not initialized yet".into()))?;
    let name = format!("next-{}", state.index());
    let mut next = RootRequest { key_kind: *key_kind, ..RootRequest::new(state, cluster, call.now(), name) };
    next.history.allows_self_signed = allows_self_signed;
    let refused = |error: ProviderError| HttpError::BadRequest(format_chain(&error));
    let provider = call.api_state.context.providers.by_name(state, provider).map_err(refused)?;
    let description = provider.check_next_root(&next).await.map_err(refused)?;
    if request.is_cross_signed {
        probe_cross_signing(call, state, false, WITHOUT_CROSS_SIGNING_OPTION).await?;
    }
    Ok(Some(description))
}

/// The options of a request to start or plan a rotation.
struct RotationOptions {
    provider: Option<String>,
    key_kind: Option<KeyKind>,
    is_cross_signed: bool,
    pauses_before_activation: bool,
    ack_timeout: Duration,
    skips_partner_wait: bool,
    allows_self_signed: bool,
}

impl RotationOptions {
    fn read(body: &[u8]) -> Result<Self, HttpError> {
        let mut fields = Fields::from_body("the rotation request", body)?;
        let provider = fields.non_empty_text("Provider")?;
        let key_kind = fields.non_empty_text("KeyType")?;
        let without_bridge = fields.flag("ForceWithoutCrossSigning")?.unwrap_or_default();
        let pause_before = fields.non_empty_text("PauseBefore")?;
        let ack_timeout = fields.duration("AckTimeout")?.unwrap_or(ACK_TIMEOUT);
        let skips_partner_wait = fields.flag("SkipPartnerWait")?.unwrap_or_default();
        let allows_self_signed = fields.flag("AllowSelfSigned")?.unwrap_or_default();
        fields.finish()?;
        let pauses_before_activation = match pause_before.as_deref() {
            None => false,
            Some("activate") => true,
            Some(_) => {
                return Err(HttpError::BadRequest(
                    "PauseBefore is invalid: the only step that a rotation can pause before is `activate`".into(),
                ));
            }
        };
        let key_kind = key_kind.map(|text| text.parse::<KeyKind>()).transpose();
        let key_kind = key_kind.map_err(|error| HttpError::BadRequest(format!("KeyType: {error}")))?;
        Ok(Self {
            provider,
            key_kind,
            is_cross_signed: !without_bridge,
            pauses_before_activation,
            ack_timeout,
            skips_partner_wait,
            allows_self_signed,
        })
    }

    fn from_parameters(parameters: &Parameters) -> Result<Self, HttpError> {
        let key_kind = parameters.text("key-type").map(str::parse::<KeyKind>).transpose();
        Ok(Self {
            provider: None,
            key_kind: key_kind.map_err(|error| HttpError::BadRequest(format!("key-type: {error}")))?,
            is_cross_signed: !parameters.flag("without-cross-signing")?,
            pauses_before_activation: false,
            ack_timeout: ACK_TIMEOUT,
            skips_partner_wait: parameters.flag("skip-partner-wait")?,
            allows_self_signed: parameters.flag("allow-self-signed")?,
        })
    }

    /// Returns the formatted time that this rotation waits for federated trust domains. Fails if the request skips the
    /// wait and the feature level does not allow that.
    fn partner_wait(&self, call: &RequestContext, state: &State) -> Result<Option<String>, HttpError> {
        match partner_wait(state, RotationCause::Operator, call.now(), call.api_state.context.polled_refresh_hint) {
            Some(_) if self.skips_partner_wait => require_skippable_wait(state).map(|()| None),
            wait => Ok(wait.map(format_go_duration)),
        }
    }

    fn request(self, state: &State, providers: &Providers, now: Timestamp) -> Result<RotationRequest, HttpError> {
        let active = active_root(state)?;
        let leaf_ttl = state.ca_config().config.leaf_ttl;
        let is_cross_signed = will_cross_sign(
            state,
            active,
            providers,
            (now, leaf_ttl),
            !self.is_cross_signed,
            WITHOUT_CROSS_SIGNING_OPTION,
        )? && self.is_cross_signed;
        let key_kind = self.key_kind.unwrap_or(state.ca_config().config.key_kind);
        let provider = self.provider.unwrap_or_else(|| active.made.next_provider());
        providers.by_name(state, &provider).map_err(|error| HttpError::BadRequest(format!("Provider: {error}")))?;
        let wanted = RootSource::Generated { provider, key_kind };
        let is_cross_signed = is_cross_signed
            && provider_accepts_next_root(state, active, &wanted, providers, false, WITHOUT_CROSS_SIGNING_OPTION)?;
        Ok(RotationRequest {
            cause: RotationCause::Operator,
            expected_active: active.made.id,
            wanted,
            is_cross_signed,
            pauses_before_activation: self.pauses_before_activation,
            ack_timeout: self.ack_timeout,
        })
    }
}

/// Returns the active root, which a rotation replaces.
pub(crate) fn active_root(state: &State) -> Result<&Root, HttpError> {
    let active = state.roots(Ca::Mesh).active().map(|root| &**root);
    active.ok_or_else(|| HttpError::Unavailable("there is no active root to rotate yet: see `carrack status`".into()))
}

/// Returns whether the active root will cross-sign the next one. Fails if it cannot, unless `may_be_without` allows a
/// rotation without cross-signing. Returns `false` for an expired root, which cannot cross-sign.
pub fn will_cross_sign(
    state: &State,
    active: &Root,
    providers: &Providers,
    (now, leaf_ttl): (Timestamp, Duration),
    may_be_without: bool,
    flag: &str,
) -> Result<bool, HttpError> {
    let has_ended = active.made.not_after <= now;
    let signs = providers.for_root(state, active).is_ok_and(|provider| provider.can_cross_sign());
    if !signs && !has_ended && !may_be_without {
        return Err(HttpError::BadRequest(format!(
            "the CA provider `{}` of the active root {} is unavailable, or cannot cross-sign the next root: \
             verifiers without an agent that trust only the active root would fail when the next one is activated; \
             use {flag} to rotate anyway",
            active.made.provider, active.made.id
        )));
    }
    // A cross-signed certificate expires with the root that signs it, and is never served with a leaf that outlives it.
    let is_late = active.made.not_after < now.plus(leaf_ttl);
    if is_late && !has_ended && !may_be_without {
        return Err(HttpError::BadRequest(format!(
            "the active root {} expires at {}, before newly issued leaves would (LeafCertTTL is {}): no \
             cross-signed certificate could be served with those leaves, so verifiers without an agent that trust \
             only the active root would fail when the next one is activated; lower LeafCertTTL first, or use {flag} \
             to rotate anyway",
            active.made.id,
            active.made.not_after,
            format_go_duration(leaf_ttl)
        )));
    }
    let can_bridge = |root| signs && !is_late && can_cross_sign(root);
    if has_ended || can_bridge(&active.made) || may_be_without {
        return Ok(!has_ended && can_bridge(&active.made));
    }
    Err(HttpError::BadRequest(format!(
        "the active root {} cannot cross-sign the next root because of its path length constraint: verifiers \
         without an agent that trust only the active root would fail when the next one is activated; use {flag} to \
         rotate anyway",
        active.made.id
    )))
}

/// Returns whether the active root's provider would cross-sign the `next` root. Some providers sign only a CSR from the
/// new root, and assign their own key identifier. Fails if the provider would not, unless `may_be_without` allows a
/// rotation without cross-signing.
pub(crate) fn provider_accepts_next_root(
    state: &State,
    active: &Root,
    next: &RootSource,
    providers: &Providers,
    may_be_without: bool,
    flag: &str,
) -> Result<bool, HttpError> {
    // An HSM signs any bytes, but the other external CAs parse the key that they certify.
    let parser = state.external_provider(&active.made.provider).filter(|provider| provider.kind != HSM);
    if let Some(provider) = parser.filter(|_| next.key_kind().is_post_quantum()) {
        return may_be_without.then_some(false).ok_or_else(|| {
            HttpError::BadRequest(format!(
                "carrack's CA provider `{}` can neither hold nor cross-sign an ML-DSA root; first rotate to a classical \
                 root of the built-in provider `consul` with `carrack ca config`",
                provider.kind
            ))
        });
    }
    if !providers.for_root(state, active).is_ok_and(|provider| provider.needs_cross_sign_csr()) {
        return Ok(true);
    }
    let is_requested = match next {
        RootSource::Generated { provider, .. } => {
            providers.by_name(state, provider).is_ok_and(|next| next.supports_cross_sign_csr())
        }
        RootSource::Supplied(made) => {
            let facts = CertificateFacts::read(made.certificate.as_bytes());
            facts.is_ok_and(|facts| facts.key_id == Some(sha1_key_id(&facts.public_key)))
        }
    };
    if is_requested || may_be_without {
        return Ok(is_requested);
    }
    Err(HttpError::BadRequest(format!(
        "the CA provider `{}` of the active root can cross-sign only from a CSR, which the next root cannot \
         provide: verifiers without an agent that trust only the active root would fail; rotate to the provider \
         `consul` first, or use {flag} to rotate anyway",
        active.made.provider
    )))
}

/// Checks whether the active root's provider can cross-sign right now. Fails if it cannot, because the rotation would
/// stall at that step, unless `may_be_without` allows a rotation without cross-signing.
pub(crate) async fn probe_cross_signing(
    call: &RequestContext,
    state: &State,
    may_be_without: bool,
    flag: &str,
) -> Result<bool, HttpError> {
    let active = active_root(state)?;
    let tried = match call.api_state.context.providers.for_root(state, active) {
        Ok(provider) => provider.check_cross_signing(active).await,
        Err(error) => Err(error),
    };
    match tried {
        Ok(()) => Ok(true),
        Err(_) if may_be_without => Ok(false),
        Err(error) => Err(HttpError::BadRequest(format!(
            "nothing was changed: the active root {} cannot cross-sign the next root right now, so the rotation \
             would stall (use {flag} to rotate without cross-signing; verifiers without an agent then fail): {}",
            active.made.id,
            format_chain(&error)
        ))),
    }
}

/// `PUT /v1/carrack/ca/rotation/{id}`: pauses, resumes or forces a rotation, or skips its wait for federated trust
/// domains.
pub(crate) async fn control(call: RequestContext) -> Result<Response, HttpError> {
    let mut fields = Fields::from_body("the rotation control request", &call.body)?;
    let action = fields.non_empty_text("Action")?;
    fields.finish()?;
    let control = match action.as_deref() {
        Some("pause") => RotationControl::Pause,
        Some("resume") => RotationControl::Resume,
        Some("force") => RotationControl::Force,
        Some("skip-partner-wait") => RotationControl::SkipPartnerWait,
        _ => {
            let text = "Action is missing or unknown: expected pause, resume, force or skip-partner-wait";
            return Err(HttpError::BadRequest(text.into()));
        }
    };
    let rotation = id(call.text())?;
    let view = call.committed_view().await?;
    if control == RotationControl::SkipPartnerWait {
        require_skippable_wait(view.state())?;
    }
    log::warn!(%rotation, control = %carrack_authority::error_text::variant_words(&control), accessor = view.caller.accessor().map(log::display), "an \
        operator is pausing, resuming or forcing a root rotation, or skipping its wait for federated trust domains");
    call.propose(Command::ControlRotation { rotation, control }).await?;
    call.respond_true()
}

/// `PUT /v1/carrack/ca/rollback`: rolls back the running rotation or the most recent one. Older rotations cannot be
/// rolled back.
///
/// A rollback that has not activated its root yet is canceled only with `GiveUp`. Otherwise a repeated request would
/// undo the first one.
pub(crate) async fn roll_back(call: RequestContext) -> Result<Response, HttpError> {
    let mut fields = Fields::from_body("the rollback request", &call.body)?;
    let rotation = fields.index("ID")?;
    let gives_up = fields.flag("GiveUp")?.unwrap_or_default();
    fields.finish()?;
    let rotation = Revision(rotation.ok_or_else(|| {
        let text = "ID is missing: set it to the id of the rotation to roll back, which `carrack ca status` shows";
        HttpError::BadRequest(text.into())
    })?);
    let view = call.committed_view().await?;
    let is_roll_back =
        |it: &&Arc<Rotation>| it.id == rotation && it.cause == RotationCause::RollBack && it.activated_at.is_none();
    if view.state().rotation().filter(is_roll_back).is_some() {
        if !gives_up {
            return call.respond_true();
        }
        view.state().require(ROTATIONS)?;
    }
    log::warn!(%rotation, accessor = view.caller.accessor().map(log::display), "an operator is rolling back a rotation of the root");
    call.propose(Command::RollBack { rotation }).await?;
    call.respond_true()
}

/// `PUT /v1/carrack/ca/taint`: marks a retired root as untrustworthy, so that its leaves are renewed immediately.
pub(crate) async fn taint(call: RequestContext) -> Result<Response, HttpError> {
    let (root, reason, _) = read_root("the taint request", &call.body)?;
    let view = call.committed_view().await?;
    log::warn!(%root, accessor = view.caller.accessor().map(log::display), "an operator is tainting a root");
    call.propose(Command::TaintRoot { root, reason }).await?;
    call.respond_true()
}

/// `PUT /v1/carrack/ca/root-revocation`: removes a retired root from the trust bundle of every datacenter.
pub(crate) async fn revoke(call: RequestContext) -> Result<Response, HttpError> {
    let (root, reason, is_forced) = read_root("the revocation", &call.body)?;
    let view = call.committed_view().await?;
    log::warn!(%root, is_forced, accessor = view.caller.accessor().map(log::display), "an operator is revoking a root");
    call.propose(Command::RevokeRoot { root, reason, is_forced }).await?;
    call.respond_true()
}

fn read_root(what: &'static str, body: &[u8]) -> Result<(KeyId, String, bool), HttpError> {
    let mut fields = Fields::from_body(what, body)?;
    let root = fields.non_empty_text("RootID")?;
    let reason = fields.text("Reason")?.unwrap_or_default();
    let is_forced = fields.flag("Force")?.unwrap_or_default();
    fields.finish()?;
    let root = root.ok_or_else(|| {
        HttpError::BadRequest("RootID is missing: `carrack ca status` shows the ids of the roots".into())
    })?;
    Ok((key_id("RootID", &root)?, reason, is_forced))
}

/// `PUT /v1/carrack/ca/schedule`: sets the period of automatic root rotation. Without a period, only an operator starts
/// rotations.
pub(crate) async fn schedule(call: RequestContext) -> Result<Response, HttpError> {
    let mut fields = Fields::from_body("the schedule", &call.body)?;
    let period = fields.duration("RotationPeriod")?;
    fields.finish()?;
    let period = period.filter(|period| !period.is_zero());
    let view = call.committed_view().await?;
    let shown = period.map_or_else(|| "none".into(), format_go_duration);
    log::warn!(
        period = shown,
        accessor = view.caller.accessor().map(log::display),
        "an operator is setting the root rotation period"
    );
    call.propose(Command::SetRotationPeriod { period }).await?;
    call.respond_true()
}

fn id(text: &str) -> Result<Revision, HttpError> {
    let number = text.parse::<u64>().ok().filter(|number| *number > 0);
    number.map(Revision).ok_or_else(|| {
        let text = "the rotation id in the path must be a positive integer: `carrack ca status` shows the id";
        HttpError::BadRequest(text.into())
    })
}
