//! Handlers for a root that an organization's own CA signs: create a CSR, then import the certificate. The servers or
//! an HSM generate the key, so it never exists in an operator's file.

use axum::response::Response;
use carrack_authority::{
    Command, State,
    external_ca::RequestedRoot,
    id::Revision,
    key::KeyKind,
    levels::EXTERNAL_ROOTS,
    root::Ca,
    rotation::{ACK_TIMEOUT, RootSource, RotationCause, RotationRequest},
    x509::{CertificateFacts, pem, supplied::SuppliedError},
};
use carrack_base::{json_fields::Fields, log};
use carrack_integrations::provider::{
    ProviderError, RootRequest, SuppliedRootError, builtin::BUILTIN, external::Settings,
};
use carrack_raft::error_chain::format_chain;
use serde::Serialize;

use super::{
    configuration::{ProviderChoice, check_supplied_root, read_settings},
    post_quantum,
    rotation::{
        WITHOUT_CROSS_SIGNING_OPTION, active_root, probe_cross_signing, provider_accepts_next_root, review_next_root,
        will_cross_sign,
    },
};
use crate::http::{
    error::HttpError,
    request::context::{RequestContext, StateView},
};

/// The location that messages show for a key that the built-in provider holds.
const ON_SERVERS: &str = "the servers";

/// A pending root CSR, which is waiting for its certificate.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct RootCsrResponse {
    #[serde(rename = "KeyID")]
    key: String,
    key_type: &'static str,
    provider: String,
    #[serde(rename = "CSR")]
    csr: String,
    trust_domain: String,
    /// The root certificate must be valid at least until this time.
    needed_until: String,
    requested_at: String,
}

impl RootCsrResponse {
    fn new(requested: &RequestedRoot, state: &State) -> Self {
        let config = &state.ca_config().config;
        Self {
            key: requested.key.to_string(),
            key_type: requested.key_kind.as_str(),
            provider: requested.provider.clone(),
            csr: pem::encode(pem::CERTIFICATE_REQUEST, &requested.csr),
            trust_domain: state.cluster().map(|cluster| cluster.trust_domain.to_string()).unwrap_or_default(),
            needed_until: state.now().plus(config.intermediate_ttl.saturating_add(config.leaf_ttl)).to_string(),
            requested_at: requested.requested_at.to_string(),
        }
    }
}

/// `GET /v1/carrack/ca/root-request`
pub(crate) async fn read(call: RequestContext) -> Result<Response, HttpError> {
    let view = call.view().await?;
    let requested = pending_request(view.state())?;
    Ok(call.json(&RootCsrResponse::new(requested, view.state()))?.with_freshness(view.freshness).into_response())
}

fn pending_request(state: &State) -> Result<&RequestedRoot, HttpError> {
    let requested = state.requested_root().map(|requested| &**requested);
    requested.ok_or_else(|| {
        HttpError::NotFound("there is no pending root CSR: create a key and a CSR with `carrack ca csr`".into())
    })
}

/// `PUT /v1/carrack/ca/root-request`: generates a key and a CSR, or returns the pending CSR.
pub(crate) async fn request(call: RequestContext) -> Result<Response, HttpError> {
    let mut fields = Fields::from_body("the root CSR request", &call.body)?;
    let key_kind = fields.non_empty_text("KeyType")?.map(|text| text.parse::<KeyKind>()).transpose();
    let key_kind = key_kind.map_err(|error| HttpError::BadRequest(format!("KeyType: {error}")))?;
    let asked = fields.non_empty_text("Provider")?.map(|provider| provider.to_lowercase());
    let provider = asked.clone().unwrap_or_else(|| BUILTIN.into());
    let config = fields.take("Config").unwrap_or_default();
    fields.finish()?;
    let mut config = Fields::from_value("Config", config)?;
    if asked.is_none() && ["Module", "TokenLabel", "KeyLabel"].iter().any(|key| config.has(key)) {
        let text = "Config contains HSM settings, but no provider is set: add Provider=pkcs11";
        return Err(HttpError::BadRequest(text.into()));
    }
    let settings = read_settings(&provider, &mut config)?;
    config.finish()?;
    let view = call.committed_view().await?;
    let state = view.state();
    state.require_primary("the mesh CA's roots")?;
    state.require(EXTERNAL_ROOTS)?;
    if let Some(waiting) = state.requested_root().filter(|waiting| !is_in_bundle(state, waiting)) {
        let other_key = key_kind.filter(|kind| *kind != waiting.key_kind).map(|kind| kind.to_string());
        let waits_in = key_location(state, waiting);
        let asked = asked.map(|_| settings.as_ref().map_or_else(|| ON_SERVERS.to_owned(), Settings::location));
        let kind = state.external_provider(&waiting.provider).map(|provider| provider.kind.as_str());
        // A provider name without valid settings refers to the provider that already holds the key.
        let is_meant = settings.as_ref().is_some_and(|it| Some(it.kind()) == kind && it.check().is_err());
        let other_place = asked.filter(|asked| *asked != waits_in && !is_meant);
        if let Some(other) = other_key.or(other_place) {
            return Err(HttpError::Conflict(format!(
                "a root CSR is already pending (key type {}, key location: {waits_in}), but this request specifies \
                 {other}: import the pending CSR's certificate with `carrack ca import`, or discard it with `carrack \
                 ca csr --discard`",
                waiting.key_kind
            )));
        }
        return Ok(call.json(&RootCsrResponse::new(waiting, state))?.into_response());
    }
    let mut wanted = next_root(&call, &view, "requested")?;
    wanted.key_kind = key_kind.unwrap_or(wanted.key_kind);
    let providers = &call.api_state.context.providers;
    let unavailable = |error: ProviderError| HttpError::Unavailable(format_chain(&error));
    let provider = match settings {
        None => providers.by_name(state, BUILTIN).map_err(unavailable)?,
        Some(settings) => {
            post_quantum::check_external_key(settings.kind(), wanted.key_kind)?;
            let (record, settings) = ProviderChoice::prepare_record(&call, state, &wanted, &settings)?;
            let provider = providers.with_settings(&record.id, &settings);
            if let Some((expected, provider)) = record.new {
                call.propose(Command::PutExternalProvider { expected, provider }).await?;
            }
            provider
        }
    };
    let requested = provider.request_root(wanted).await;
    let requested = requested.map_err(|error| HttpError::BadRequest(format_chain(&error)))?;
    if let Some(former) = state.requested_root() {
        call.propose(Command::DeleteRequestedRoot { key: former.key }).await?;
    }
    log::warn!(key = %requested.key, accessor = view.caller.accessor().map(log::display), "an operator is creating a CSR for a root");
    let command = Command::PutRequestedRoot { expected: Revision::default(), requested: Box::new(requested.clone()) };
    call.propose(command).await?;
    Ok(call.json(&RootCsrResponse::new(&requested, state))?.into_response())
}

/// Returns the human-readable location of the CSR's private key.
fn key_location(state: &State, requested: &RequestedRoot) -> String {
    state
        .external_provider(&requested.provider)
        .map_or_else(|| ON_SERVERS.to_owned(), |provider| provider.place.clone())
}

/// Returns whether a root with the CSR's key is in the trust bundle, which means that the CSR is no longer pending.
fn is_in_bundle(state: &State, requested: &RequestedRoot) -> bool {
    let facts = |certificate: &carrack_authority::key::Der| CertificateFacts::read(certificate.as_bytes());
    let bundle = state.roots(Ca::Mesh).bundle();
    bundle.iter().any(|root| facts(&root.made.certificate).is_ok_and(|facts| facts.public_key.id == requested.key))
}

/// `DELETE /v1/carrack/ca/root-request`: discards the pending CSR and its key.
pub(crate) async fn discard(call: RequestContext) -> Result<Response, HttpError> {
    let view = call.committed_view().await?;
    let key = pending_request(view.state())?.key;
    log::warn!(%key, accessor = view.caller.accessor().map(log::display), "an operator is discarding the key of a pending root CSR");
    call.propose(Command::DeleteRequestedRoot { key }).await?;
    call.respond_true()
}

#[derive(Debug, Serialize)]
struct RootImportResponse {
    #[serde(rename = "ID")]
    id: u64,
}

/// The outcome that an import would have.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ImportPlan {
    /// Whether the active root would cross-sign the new one.
    bridged: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// `PUT /v1/carrack/ca/root-certificate`: imports the certificate for the pending CSR, and starts a rotation to that
/// root.
pub(crate) async fn import(call: RequestContext) -> Result<Response, HttpError> {
    let mut fields = Fields::from_body("the root import request", &call.body)?;
    let certificates = fields.non_empty_text("Certificates")?;
    let without_bridge = fields.flag("ForceWithoutCrossSigning")?.unwrap_or_default();
    // This is a field and not a query parameter, because an older server rejects an unknown field, but would ignore a
    // parameter and perform the import.
    let is_plan = fields.flag("Plan")?.unwrap_or_default();
    fields.finish()?;
    let certificates = certificates.ok_or_else(|| {
        HttpError::BadRequest(
            "Certificates is missing: supply the root's certificate and its chain, as PEM or base64".into(),
        )
    })?;
    let view = call.committed_view().await?;
    let state = view.state();
    state.check_may_rotate()?;
    let requested = pending_request(state)?;
    let (active, providers) = (active_root(state)?, &call.api_state.context.providers);
    let times = (call.now(), state.ca_config().config.leaf_ttl);
    let may_bridge = will_cross_sign(state, active, providers, times, without_bridge, WITHOUT_CROSS_SIGNING_OPTION)?
        && !without_bridge;
    let provider = providers.by_name(state, &requested.provider);
    let provider = provider.map_err(|error| HttpError::Unavailable(format_chain(&error)))?;
    let wanted = next_root(&call, &view, "requested")?;
    let made = provider.certify_root(requested, &certificates, wanted, without_bridge).await;
    let made = made.map_err(|error| {
        HttpError::BadRequest(format!("{}; the CSR is still pending", import_error_message(&error)))
    })?;
    check_supplied_root(state, &made)?;
    let wanted = RootSource::Supplied(Box::new(made));
    let is_cross_signed = may_bridge
        && provider_accepts_next_root(state, active, &wanted, providers, without_bridge, WITHOUT_CROSS_SIGNING_OPTION)?;
    let warnings = review_next_root(&call, state, &wanted, is_cross_signed, is_plan)?;
    if is_plan {
        let bridged = is_cross_signed && probe_cross_signing(&call, state, false, WITHOUT_CROSS_SIGNING_OPTION).await?;
        return Ok(call.json(&ImportPlan { bridged, warnings })?.into_response());
    }
    let request = RotationRequest {
        cause: RotationCause::Operator,
        expected_active: active.made.id,
        wanted,
        is_cross_signed,
        pauses_before_activation: false,
        ack_timeout: ACK_TIMEOUT,
    };
    log::warn!(
        accessor = view.caller.accessor().map(log::display),
        "an operator is importing the certificate for a pending root CSR"
    );
    let proposed = call.propose(Command::StartRotation(Box::new(request))).await?;
    // The rotation now holds the key. If this deletion fails, the next CSR replaces the leftover record.
    if let Err(error) = call.propose(Command::DeleteRequestedRoot { key: requested.key }).await {
        log::warn!(%error, "cannot delete the root CSR after importing its certificate");
    }
    Ok(call.json(&RootImportResponse { id: proposed.index })?.with_index(proposed.index).into_response())
}

/// Rewords a validation error for `carrack ca import`. The checks are those for `RootCert` in the CA configuration, but
/// here the certificates come from files and the key from the CSR.
fn import_error_message(error: &ProviderError) -> String {
    if let ProviderError::Supplied(SuppliedRootError::Certificates(SuppliedError::KeyMismatch { place, .. })) = error {
        let text = "does not match the key of the pending CSR: include the certificate that was issued for that key";
        return format!("the certificate with subject `{}` {text}", place.subject);
    }
    let text = format_chain(error).replace("RootCert", "the files");
    text.replace("ForceWithoutCrossSigning", WITHOUT_CROSS_SIGNING_OPTION)
}

fn next_root(call: &RequestContext, view: &StateView, what: &str) -> Result<RootRequest, HttpError> {
    let cluster = view.state().cluster();
    let cluster = cluster.ok_or_else(|| HttpError::Unavailable("the datacenter is not initialized yet".into()))?;
    Ok(RootRequest::new(view.state(), cluster, call.now(), format!("{what}-{}", view.state().index())))
}

/// Returns the body to forward to another datacenter. Rejects a request with provider settings, because HSM credentials
/// must not leave the datacenter that received them.
pub(crate) fn forwardable_body(body: &[u8]) -> Result<axum::body::Bytes, HttpError> {
    let fields = Fields::from_body("the root CSR request", body)?.has("Config");
    if fields {
        let text = "the settings of a CA provider are not forwarded to another datacenter: send the request to a server of \
             the primary";
        return Err(HttpError::BadRequest(text.into()));
    }
    Ok(axum::body::Bytes::copy_from_slice(body))
}
