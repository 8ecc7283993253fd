//! Starts, controls and rolls back rotations of the mesh CA's root. These operations run in the primary and apply to
//! every datacenter. The leader performs the rotation's steps.

pub mod cross_signing;
pub mod meshes;
pub mod post_quantum;
pub mod root_csr;
pub mod server_ca;

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, Rejection, State,
    id::{KeyId, Revision},
    key::KeyKind,
    plan::partner_wait::partner_wait,
    roots::{
        root::Root,
        rotation::{ACK_TIMEOUT, RootSource, Rotation, RotationCause, RotationControl, RotationRequest},
    },
    time::{Timestamp, format_go_duration},
    x509::{CertificateFacts, crl::check_crl_signer, supplied::has_parent_ca},
};
use carrack_base::log;
use carrack_client::{
    ca::{
        RetiredRootRequest, RollbackRequest, RotationControlRequest, RotationOptions, RotationPlan,
        RotationStartResponse, ScheduleRequest,
    },
    warning::{Warning, WarningCode},
};
use carrack_integrations::provider::{ProviderError, Providers, RootRequest};
use carrack_ports::error_chain::format_chain;

use self::cross_signing::{probe_cross_signing, provider_accepts_next_root, will_cross_sign};
use super::compromise::exposure::key_id;
use crate::{
    acme,
    service::{RootSession, ServiceError, Session},
    status::{lingering_leaves::long_lived_under, meshes::rotation_warnings, waits},
};

/// The field and the CLI flag that allow a rotation without cross-signing, as error messages name them.
pub const WITHOUT_CROSS_SIGNING_OPTION: &str = "ForceWithoutCrossSigning (`--without-cross-signing`)";

/// Whether a request only validates a change of the root, or carries it out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Plan,
    Apply { allows_post_quantum: bool },
}

/// Starts a rotation. The CA status reports its progress.
pub async fn start(
    session: &dyn RootSession,
    options: RotationOptions,
    allows_post_quantum: bool,
) -> Result<RotationStartResponse, ServiceError> {
    let options = ValidatedOptions::new(options)?;
    let mode = Mode::Apply { allows_post_quantum };
    let view = session.committed_view().await?;

    let partner_wait = options.partner_wait(session, view.state());
    let skips_wait = options.skips_partner_wait;
    let allows_self_signed = options.allows_self_signed;
    let request = options.request(view.state(), session.root_keys().providers(), session.now())?;
    let warnings = review_next_root(session, view.state(), &request.source, request.is_cross_signed, mode)?.into();

    if involves_external_provider(view.state(), &request) {
        ensure_no_rotation(view.state())?;
        view.state().roots().check_may_rotate(view.state().cluster())?;
        check_providers(session, view.state(), &request, allows_self_signed).await?;
    }

    log::warn!(accessor = view.accessor.map(log::display), "an operator is starting a rotation of the root");
    let proposed = session.propose(Command::StartRotation(Box::new(request))).await;
    let proposed = proposed.map_err(|error| match error {
        // Use the error that names the running rotation and explains how to end it.
        ServiceError::Rejected(Rejection::AlreadyExists { .. }) => {
            ensure_no_rotation(view.state()).err().unwrap_or(error)
        }
        error => error,
    })?;

    if skips_wait {
        skip_partner_wait(session, Revision(proposed.index)).await?;
    }
    Ok(RotationStartResponse { id: proposed.index, partner_wait, warnings })
}

/// Returns a warning if the key usage of a supplied CA certificate does not allow it to sign CRLs.
pub(super) fn crl_sign_warning(certificate: &[u8]) -> Option<Warning> {
    let lacks_crl_sign = CertificateFacts::read(certificate).is_ok_and(|facts| check_crl_signer(&facts).is_err());
    let message = "The CA certificate lacks the key usage cRLSign, so no program can subscribe to CRLs while it is in \
                   the trust bundle. To use CRLs, have the certificate reissued with keyCertSign and cRLSign.";

    lacks_crl_sign.then(|| Warning::new(WarningCode::RootWithoutCrlSign, message))
}

/// Returns a warning if a company CA has certified the root's key without `cRLSign`. The trust bundle then has a
/// self-signed certificate for the same key, which can sign CRLs.
fn company_crl_sign_warning(next: &RootSource) -> Option<Warning> {
    let RootSource::Supplied(root) = next else { return None };
    let certified = CertificateFacts::read(root.chain.first()?.as_bytes()).ok()?;

    let lacks_crl_sign = certified.key_id == Some(root.id) && check_crl_signer(&certified).is_err();
    let message = "The CA certificate lacks the key usage cRLSign, so a program that enforces CRLs must trust \
                   carrack's roots.pem instead of your company's root. To lift that restriction, have the certificate \
                   reissued with keyCertSign and cRLSign.";

    lacks_crl_sign.then(|| Warning::new(WarningCode::RootWithoutCrlSign, message))
}

/// Checks a rotation to `next`, and returns its warnings. Every request that changes the root passes through here.
pub(super) fn review_next_root(
    session: &dyn Session,
    state: &State,
    next: &RootSource,
    is_cross_signed: bool,
    mode: Mode,
) -> Result<Vec<Warning>, ServiceError> {
    let crl_warning = match next {
        RootSource::Supplied(root) => crl_sign_warning(root.certificate.as_bytes()),
        RootSource::Generated { .. } => None,
    };
    if crl_warning.is_some() && state.next_root_needs_crl() {
        state.require_no_crl_subscribers("the new root", "its certificate lacks the key usage cRLSign")?;
    }

    let mut warnings = post_quantum::review(session, state, next, is_cross_signed, mode)?;
    warnings.extend(crl_warning.or_else(|| company_crl_sign_warning(next)));
    let active = &active_root(state)?.material;
    warnings.extend(Warning::for_root_key(next.key_kind()).filter(|_| active.key_kind != next.key_kind()));
    let meshes = rotation_warnings(state, active.id, next, is_cross_signed, session.now());
    warnings.extend(meshes.into_iter().map(|message| Warning::new(WarningCode::MeshTrustAnchors, message)));
    warnings.extend(acme::monitoring::rotation_warning(state));
    warnings
        .extend(long_lived_under(state, active.id).map(|text| Warning::new(WarningCode::LongLivedCertificates, text)));

    let planned = waits::planned(session.server(), state, is_cross_signed.then_some(active.id).as_slice());
    warnings.extend(waits::warnings(&planned, session.now()));
    Ok(warnings)
}

/// Skips the wait for federated trust domains in a rotation that has just started. This takes a second command, because
/// the stored rotation request has no field for it.
async fn skip_partner_wait(session: &dyn Session, rotation: Revision) -> Result<(), ServiceError> {
    match session.propose(Command::ControlRotation { rotation, control: RotationControl::SkipPartnerWait }).await {
        // A rotation that does not wait may have finished already.
        Ok(_) | Err(ServiceError::Rejected(Rejection::NotFound { .. })) => Ok(()),
        Err(error) => Err(ServiceError::Conflict(format!(
            "rotation {rotation} has started, but may still wait for federated trust domains to fetch the new \
             root: {error}; to skip that wait, run `carrack ca resume --skip-partner-wait`"
        ))),
    }
}

fn ensure_no_rotation(state: &State) -> Result<(), ServiceError> {
    let Some(rotation) = state.roots().rotation() else { return Ok(()) };
    let id = rotation.id;
    let started_at = rotation.started_at;
    Err(ServiceError::Conflict(format!(
        "rotation {id}, started at {started_at}, is still in progress: see `carrack ca status`, or cancel it with \
         `carrack ca rollback {id}`"
    )))
}

/// A dry run. Returns the error that starting a rotation would return, or that would stall it later. Otherwise
/// describes the rotation.
pub async fn plan(
    session: &dyn RootSession,
    state: &State,
    options: RotationOptions,
) -> Result<RotationPlan, ServiceError> {
    let options = ValidatedOptions::new(options)?;
    ensure_no_rotation(state)?;
    state.roots().check_may_rotate(state.cluster())?;

    let partner_wait = options.partner_wait(session, state);
    let allows_self_signed = options.allows_self_signed;
    let request = options.request(state, session.root_keys().providers(), session.now())?;
    let warnings = review_next_root(session, state, &request.source, request.is_cross_signed, Mode::Plan)?.into();
    let next_root = check_providers(session, state, &request, allows_self_signed).await?;

    let cross_signer = request.is_cross_signed.then_some(request.expected_active);
    let planned = waits::planned(session.server(), state, cross_signer.as_slice());

    Ok(RotationPlan {
        waits: planned
            .iter()
            .filter(|wait| wait.is_blocking())
            .map(|wait| waits::entry(state, wait, session.now()))
            .collect(),
        former_root: request.expected_active.to_string(),
        is_cross_signed: request.is_cross_signed,
        partner_wait,
        next_root: next_root.filter(|_| involves_external_provider(state, &request)),
        former_root_company_signed: has_parent_ca(&active_root(state)?.material),
        renewals_per_second: session.server().settings.renewals_per_second,
        warnings,
    })
}

/// Returns whether an external provider holds the active root or the next one.
pub fn involves_external_provider(state: &State, request: &RotationRequest) -> bool {
    let is_external = |provider: &str| state.roots().external_provider(provider).is_some();
    state.roots().mesh().active().is_some_and(|active| is_external(&active.material.provider))
        || matches!(&request.source, RootSource::Generated { provider, .. } if is_external(provider))
}

/// Fails if a provider would stall the rotation. Returns a description of the next root.
async fn check_providers(
    session: &dyn RootSession,
    state: &State,
    request: &RotationRequest,
    allows_self_signed: bool,
) -> Result<Option<String>, ServiceError> {
    let RootSource::Generated { provider, key_kind } = &request.source else { return Ok(None) };
    let cluster = state.cluster().identity().ok_or_else(ServiceError::uninitialized)?;
    let name = format!("next-{}", state.index());
    let mut next = RootRequest { key_kind: *key_kind, ..RootRequest::new(state, cluster, session.now(), name) };
    next.history.allows_self_signed = allows_self_signed;

    let refused = |error: ProviderError| ServiceError::Invalid(format_chain(&error));
    let provider = session.root_keys().providers().by_name(state, provider).map_err(refused)?;
    let description = provider.check_next_root(&next).await.map_err(refused)?;
    if request.is_cross_signed {
        probe_cross_signing(session, state, false, WITHOUT_CROSS_SIGNING_OPTION).await?;
    }
    Ok(Some(description))
}

/// The options of a request to start or plan a rotation.
struct ValidatedOptions {
    provider: Option<String>,
    key_kind: Option<KeyKind>,
    is_cross_signed: bool,
    pauses_before_activation: bool,
    ack_timeout: Duration,
    skips_partner_wait: bool,
    allows_self_signed: bool,
}

/// Returns whether a request's `PauseBefore` pauses the rotation before activation.
pub fn parse_pause_before(step: Option<&str>) -> Result<bool, ServiceError> {
    match step {
        None => Ok(false),
        Some("activate") => Ok(true),
        Some(_) => Err(ServiceError::Invalid(
            "PauseBefore is invalid: the only step that a rotation can pause before is `activate`".into(),
        )),
    }
}

impl ValidatedOptions {
    fn new(options: RotationOptions) -> Result<Self, ServiceError> {
        let pauses_before_activation = parse_pause_before(options.pause_before.as_deref())?;
        Ok(Self {
            provider: options.provider,
            key_kind: parse_key_type(options.key_type)?,
            is_cross_signed: !options.force_without_cross_signing,
            pauses_before_activation,
            ack_timeout: options.ack_timeout.non_zero().unwrap_or(ACK_TIMEOUT),
            skips_partner_wait: options.skip_partner_wait,
            allows_self_signed: options.allow_self_signed,
        })
    }

    /// Returns the formatted time that this rotation waits for federated trust domains. Returns `None` if the request
    /// skips the wait.
    fn partner_wait(&self, session: &dyn Session, state: &State) -> Option<String> {
        if self.skips_partner_wait {
            return None;
        }

        let refresh_hint = session.server().settings.polled_refresh_hint;
        partner_wait(state, RotationCause::Operator, session.now(), refresh_hint).map(format_go_duration)
    }

    fn request(self, state: &State, providers: &Providers, now: Timestamp) -> Result<RotationRequest, ServiceError> {
        let active = active_root(state)?;
        let leaf_ttl = state.roots().ca_config().config.leaf_ttl;
        let is_cross_signed = will_cross_sign(
            state,
            active,
            providers,
            (now, leaf_ttl),
            !self.is_cross_signed,
            WITHOUT_CROSS_SIGNING_OPTION,
        )? && self.is_cross_signed;

        let key_kind = self.key_kind.unwrap_or(state.roots().ca_config().config.key_kind);
        let provider = self.provider.unwrap_or_else(|| active.material.next_provider());
        providers.by_name(state, &provider).map_err(|error| ServiceError::Invalid(format!("Provider: {error}")))?;
        let source = RootSource::Generated { provider, key_kind };
        let is_cross_signed = is_cross_signed
            && provider_accepts_next_root(state, active, &source, providers, false, WITHOUT_CROSS_SIGNING_OPTION)?;

        Ok(RotationRequest {
            cause: RotationCause::Operator,
            expected_active: active.material.id,
            source,
            is_cross_signed,
            pauses_before_activation: self.pauses_before_activation,
            ack_timeout: self.ack_timeout,
        })
    }
}

fn parse_key_type(text: Option<String>) -> Result<Option<KeyKind>, ServiceError> {
    text.map(|text| text.parse()).transpose().map_err(|error| ServiceError::Invalid(format!("KeyType: {error}")))
}

/// Returns the active root, which a rotation replaces.
pub fn active_root(state: &State) -> Result<&Root, ServiceError> {
    let active = state.roots().mesh().active().map(|root| &**root);
    active
        .ok_or_else(|| ServiceError::Unavailable("there is no active root to rotate yet: see `carrack status`".into()))
}

/// Pauses, resumes or forces a rotation, or skips its wait for federated trust domains.
pub async fn control(
    session: &dyn Session,
    rotation: Revision,
    request: RotationControlRequest,
) -> Result<(), ServiceError> {
    let control = match request.action.as_deref() {
        Some("pause") => RotationControl::Pause,
        Some("resume") => RotationControl::Resume,
        Some("force") => RotationControl::Force,
        Some("skip-partner-wait") => RotationControl::SkipPartnerWait,
        _ => {
            let text = "Action is missing or unknown: expected pause, resume, force or skip-partner-wait";
            return Err(ServiceError::Invalid(text.into()));
        }
    };

    let view = session.committed_view().await?;
    log::warn!(%rotation, control = %carrack_authority::text::error_text::variant_words(&control), accessor = view.accessor.map(log::display), "an \
        operator is pausing, resuming or forcing a root rotation, or skipping its wait for federated trust domains");
    session.propose(Command::ControlRotation { rotation, control }).await?;
    Ok(())
}

/// Rolls back the running rotation or the most recent one. Older rotations cannot be rolled back.
///
/// A rollback that has not activated its root yet is canceled only with `GiveUp`. Otherwise a repeated request would
/// undo the first one.
pub async fn roll_back(session: &dyn Session, request: RollbackRequest) -> Result<(), ServiceError> {
    let rotation = Revision(Some(request.id).filter(|id| *id > 0).ok_or_else(|| {
        let text = "ID is missing: set it to the id of the rotation to roll back, which `carrack ca status` shows";
        ServiceError::Invalid(text.into())
    })?);

    let view = session.committed_view().await?;
    let is_roll_back = |running: &Arc<Rotation>| {
        running.id == rotation && running.cause == RotationCause::RollBack && running.activated_at.is_none()
    };
    if view.state().roots().rotation().is_some_and(is_roll_back) && !request.cancels_rollback {
        return Ok(());
    }

    log::warn!(%rotation, accessor = view.accessor.map(log::display), "an operator is rolling back a rotation of the root");
    session.propose(Command::RollBack { rotation }).await?;
    Ok(())
}

/// Marks a retired root as untrustworthy, so that its leaves are renewed immediately.
pub async fn taint(session: &dyn Session, request: RetiredRootRequest) -> Result<(), ServiceError> {
    let root = root_id(request.root_id)?;
    let reason = request.reason;
    let view = session.committed_view().await?;

    log::warn!(%root, accessor = view.accessor.map(log::display), "an operator is tainting a root");
    session.propose(Command::TaintRoot { root, reason }).await?;
    Ok(())
}

/// Removes a retired root from the trust bundle of every datacenter.
pub async fn revoke(session: &dyn Session, request: RetiredRootRequest) -> Result<(), ServiceError> {
    let root = root_id(request.root_id)?;
    let reason = request.reason;
    let is_forced = request.force;
    let view = session.committed_view().await?;

    log::warn!(%root, is_forced, accessor = view.accessor.map(log::display), "an operator is revoking a root");
    session.propose(Command::RevokeRoot { root, reason, is_forced }).await?;
    Ok(())
}

fn root_id(root: Option<String>) -> Result<KeyId, ServiceError> {
    let root = root.ok_or_else(|| {
        ServiceError::Invalid("RootID is missing: `carrack ca status` shows the ids of the roots".into())
    })?;
    key_id("RootID", &root)
}

/// Sets the period of automatic root rotation. Without a period, only an operator starts rotations.
pub async fn schedule(session: &dyn Session, request: ScheduleRequest) -> Result<(), ServiceError> {
    let period = request.rotation_period.non_zero();
    let view = session.committed_view().await?;

    let formatted = period.map_or_else(|| "none".into(), format_go_duration);
    log::warn!(
        period = formatted,
        accessor = view.accessor.map(log::display),
        "an operator is setting the root rotation period"
    );
    session.propose(Command::SetRotationPeriod { period }).await?;
    Ok(())
}
