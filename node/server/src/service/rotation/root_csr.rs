//! Creates a CSR for a root that an organization's own CA signs, and imports the certificate. The servers or an HSM
//! generate the key, so it never exists in an operator's file.

use carrack_authority::{
    Command, State,
    id::Revision,
    roots::{
        external_ca::RequestedRoot,
        rotation::{ACK_TIMEOUT, RootSource, RotationCause, RotationRequest},
    },
    x509::{CertificateFacts, pem, supplied::SuppliedError},
};
use carrack_base::{json_body::Object, log};
use carrack_client::ca::{RootCsrRequest, RootCsrResponse, RootImportRequest, RootImportResponse};
use carrack_integrations::provider::{
    ProviderError, RootRequest, SuppliedRootError, builtin::BUILTIN, external::Settings,
};
use carrack_ports::error_chain::format_chain;

use super::{
    Mode, WITHOUT_CROSS_SIGNING_OPTION, active_root,
    cross_signing::{probe_cross_signing, provider_accepts_next_root, will_cross_sign},
    parse_key_type, post_quantum, review_next_root,
};
use crate::service::{
    RootSession, ServiceError, Session, SessionView,
    ca_config::{ProviderChoice, check_supplied_root, provider_command, read_settings},
};

/// The location that messages show for a key that the built-in provider holds.
const ON_SERVERS: &str = "the servers";

fn csr_response(requested: &RequestedRoot, state: &State) -> RootCsrResponse {
    let config = &state.roots().ca_config().config;
    RootCsrResponse {
        key: requested.key.to_string(),
        key_type: requested.key_kind.to_string(),
        provider: requested.provider.clone(),
        csr: pem::encode(pem::CERTIFICATE_REQUEST, &requested.csr),
        trust_domain: state.cluster().identity().map(|cluster| cluster.trust_domain.to_string()).unwrap_or_default(),
        needed_until: state.now().plus(config.intermediate_ttl.saturating_add(config.leaf_ttl)).to_string(),
        requested_at: requested.requested_at.to_string(),
    }
}

/// Returns the pending CSR.
pub fn read(state: &State) -> Result<RootCsrResponse, ServiceError> {
    Ok(csr_response(pending_request(state)?, state))
}

fn pending_request(state: &State) -> Result<&RequestedRoot, ServiceError> {
    let requested = state.roots().requested_root().map(|requested| &**requested);
    requested.ok_or_else(|| {
        ServiceError::NotFound("there is no pending root CSR: create a key and a CSR with `carrack ca csr`".into())
    })
}

/// Generates a key and a CSR, or returns the pending CSR.
pub async fn create(session: &dyn RootSession, request: RootCsrRequest) -> Result<RootCsrResponse, ServiceError> {
    let key_kind = parse_key_type(request.key_type)?;
    let named = request.provider.map(|provider| provider.to_lowercase());
    let provider = named.clone().unwrap_or_else(|| BUILTIN.into());
    let mut config = Object::new("Config", request.config)?;
    if named.is_none() && ["Module", "TokenLabel", "KeyLabel"].iter().any(|key| config.has(key)) {
        let text = "Config contains HSM settings, but no provider is set: add Provider=pkcs11";
        return Err(ServiceError::Invalid(text.into()));
    }
    let settings = read_settings(&provider, &mut config)?;
    config.finish()?;

    let view = session.committed_view().await?;
    let state = view.state();
    state.cluster().require_primary("the mesh CA's roots")?;

    if let Some(pending) = state.roots().requested_root().filter(|pending| !is_in_bundle(state, pending)) {
        let other_key = key_kind.filter(|kind| *kind != pending.key_kind).map(|kind| kind.to_string());
        let pending_location = key_location(state, pending);
        let location = named.map(|_| settings.as_ref().map_or_else(|| ON_SERVERS.to_owned(), Settings::location));
        let kind = state.roots().external_provider(&pending.provider).map(|provider| provider.kind.as_str());
        // A provider name without valid settings refers to the provider that already holds the key.
        let is_same_provider =
            settings.as_ref().is_some_and(|settings| Some(settings.kind()) == kind && settings.check().is_err());
        let other_location = location.filter(|location| *location != pending_location && !is_same_provider);
        if let Some(other) = other_key.or(other_location) {
            return Err(ServiceError::Conflict(format!(
                "a root CSR is already pending (key type {}, key location: {pending_location}), but this request specifies \
                 {other}: import the pending CSR's certificate with `carrack ca import`, or discard it with `carrack \
                 ca csr --discard`",
                pending.key_kind
            )));
        }
        return Ok(csr_response(pending, state));
    }

    let mut root_request = next_root(session, &view, "requested")?;
    root_request.key_kind = key_kind.unwrap_or(root_request.key_kind);
    let providers = session.root_keys().providers();
    let unavailable = |error: ProviderError| ServiceError::Unavailable(format_chain(&error));
    let provider = match settings {
        None => providers.by_name(state, BUILTIN).map_err(unavailable)?,
        Some(settings) => {
            post_quantum::check_external_key(settings.kind(), root_request.key_kind)?;
            let (record, settings) = ProviderChoice::prepare_record(session, state, &root_request, &settings)?;
            let provider = providers.with_settings(&record.id, &settings);
            if let Some((expected, provider)) = record.new {
                session.propose(provider_command(session, state, expected, provider)?).await?;
            }
            provider
        }
    };

    let requested = provider.request_root(root_request).await;
    let requested = requested.map_err(|error| ServiceError::Invalid(format_chain(&error)))?;

    if let Some(former) = state.roots().requested_root() {
        session.propose(Command::DeleteRequestedRoot { key: former.key }).await?;
    }
    log::warn!(key = %requested.key, accessor = view.accessor.map(log::display), "an operator is creating a CSR for a root");
    let command = Command::PutRequestedRoot { expected: Revision::default(), requested: Box::new(requested.clone()) };
    session.propose(command).await?;
    Ok(csr_response(&requested, state))
}

/// Returns the human-readable location of the CSR's private key.
fn key_location(state: &State, requested: &RequestedRoot) -> String {
    state
        .roots()
        .external_provider(&requested.provider)
        .map_or_else(|| ON_SERVERS.to_owned(), |provider| provider.location.clone())
}

/// Returns whether a root with the CSR's key is in the trust bundle, which means that the CSR is no longer pending.
fn is_in_bundle(state: &State, requested: &RequestedRoot) -> bool {
    let facts = |certificate: &carrack_authority::key::Der| CertificateFacts::read(certificate.as_bytes());
    let bundle = state.roots().mesh().bundle();
    bundle.iter().any(|root| facts(&root.material.certificate).is_ok_and(|facts| facts.public_key.id == requested.key))
}

/// Discards the pending CSR and its key.
pub async fn discard(session: &dyn Session) -> Result<(), ServiceError> {
    let view = session.committed_view().await?;
    let key = pending_request(view.state())?.key;

    log::warn!(%key, accessor = view.accessor.map(log::display), "an operator is discarding the key of a pending root CSR");
    session.propose(Command::DeleteRequestedRoot { key }).await?;
    Ok(())
}

/// Imports the certificate for the pending CSR, and starts a rotation to that root.
pub async fn import(
    session: &dyn RootSession,
    request: RootImportRequest,
    allows_post_quantum: bool,
) -> Result<RootImportResponse, ServiceError> {
    let RootImportRequest { certificates, force_without_cross_signing: is_forced, plan: is_plan } = request;
    let mode = if is_plan { Mode::Plan } else { Mode::Apply { allows_post_quantum } };
    let certificates = certificates.ok_or_else(|| {
        ServiceError::Invalid(
            "Certificates is missing: supply the root's certificate and its chain, as PEM or base64".into(),
        )
    })?;

    let view = session.committed_view().await?;
    let state = view.state();
    state.roots().check_may_rotate(state.cluster())?;
    let requested = pending_request(state)?;

    let active = active_root(state)?;
    let providers = session.root_keys().providers();
    let times = (session.now(), state.roots().ca_config().config.leaf_ttl);
    let can_cross_sign =
        will_cross_sign(state, active, providers, times, is_forced, WITHOUT_CROSS_SIGNING_OPTION)? && !is_forced;

    let provider = providers.by_name(state, &requested.provider);
    let provider = provider.map_err(|error| ServiceError::Unavailable(format_chain(&error)))?;
    let root_request = next_root(session, &view, "requested")?;
    let root = provider.certify_root(requested, &certificates, root_request, is_forced).await;
    let root = root.map_err(|error| {
        ServiceError::Invalid(format!("{}; the CSR is still pending", import_error_message(&error)))
    })?;
    check_supplied_root(state, &root)?;

    let source = RootSource::Supplied(Box::new(root));
    let is_cross_signed = can_cross_sign
        && provider_accepts_next_root(state, active, &source, providers, is_forced, WITHOUT_CROSS_SIGNING_OPTION)?;
    let warnings = review_next_root(session, state, &source, is_cross_signed, mode)?.into();
    if is_plan {
        let is_cross_signed =
            is_cross_signed && probe_cross_signing(session, state, false, WITHOUT_CROSS_SIGNING_OPTION).await?;
        return Ok(RootImportResponse { id: None, is_cross_signed: Some(is_cross_signed), warnings });
    }

    let request = RotationRequest {
        cause: RotationCause::Operator,
        expected_active: active.material.id,
        source,
        is_cross_signed,
        pauses_before_activation: false,
        ack_timeout: ACK_TIMEOUT,
    };
    log::warn!(
        accessor = view.accessor.map(log::display),
        "an operator is importing the certificate for a pending root CSR"
    );
    let proposed = session.propose(Command::StartRotation(Box::new(request))).await?;

    // The rotation now holds the key. If this deletion fails, the next CSR replaces the leftover record.
    if let Err(error) = session.propose(Command::DeleteRequestedRoot { key: requested.key }).await {
        log::warn!(%error, "cannot delete the root CSR after importing its certificate");
    }
    Ok(RootImportResponse { id: Some(proposed.index), is_cross_signed: None, warnings })
}

/// Rewords a validation error for `carrack ca import`. The checks are those for `RootCert` in the CA configuration, but
/// here the certificates come from files and the key from the CSR.
fn import_error_message(error: &ProviderError) -> String {
    if let ProviderError::Supplied(SuppliedRootError::Certificates(SuppliedError::KeyMismatch {
        certificate, ..
    })) = error
    {
        let text = "does not match the key of the pending CSR: include the certificate that was issued for that key";
        return format!("the certificate with subject `{}` {text}", certificate.subject);
    }

    let text = format_chain(error).replace("RootCert", "the files");
    text.replace("ForceWithoutCrossSigning", WITHOUT_CROSS_SIGNING_OPTION)
}

fn next_root(session: &dyn Session, view: &SessionView, what: &str) -> Result<RootRequest, ServiceError> {
    let cluster = view.state().cluster().identity().ok_or_else(ServiceError::uninitialized)?;
    Ok(RootRequest::new(view.state(), cluster, session.now(), format!("{what}-{}", view.state().index())))
}
