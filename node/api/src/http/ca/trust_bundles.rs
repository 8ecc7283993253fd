//! Handlers that publish this trust domain's bundle and manage the bundles of federated trust domains.

use std::time::Duration;

use carrack_authority::{
    Command, State, WatchKey,
    id::Revision,
    issuance::trust::{BundleEndpoint, BundleProfile, FederatedBundle},
    spiffe::{SpiffeUri, TrustDomain},
    time::Timestamp,
};
use carrack_base::{jwt::document, log};
use carrack_client::ca::{BundleRequest, FederatedBundleEntry};
use carrack_http::{error::HttpError, response::Reply};
use carrack_integrations::auth::endpoint::check_bundle_url;
use carrack_server::service::{Session, address_warnings};
use serde_json::Value;

use crate::http::request::context::{RequestContext, StateView};

/// The path at which other trust domains fetch this trust domain's bundle.
pub(crate) const BUNDLE: &str = "/v1/carrack/bundle";

/// `GET /v1/carrack/bundle`: returns the trust bundle in the SPIFFE bundle format. Requires no token.
pub(crate) async fn read_own(request: RequestContext) -> Reply<Value> {
    let view = request.local_view()?;
    super::roots::check_not_on_hold(&request.api_state.context, view.state())?;
    request.json(&own_document(view.state(), request.api_state.context.settings.refresh_hint))
}

fn own_document(state: &State, refresh_hint: Duration) -> Value {
    let roots = state.roots().mesh().bundle();
    let roots = roots.iter().map(|root| &root.material.certificate);
    document::write(
        roots,
        state.issuance().jwt_keys().map(|key| &key.public_key),
        state.roots().bundle_sequence(),
        refresh_hint,
    )
}

fn entry(bundle: &FederatedBundle, fetch_error: Option<String>) -> FederatedBundleEntry {
    let parsed = document::read(&bundle.document).unwrap_or_default();
    let endpoint = bundle.endpoint.as_ref();
    let spiffe_id = endpoint.and_then(|endpoint| match &endpoint.profile {
        BundleProfile::Spiffe(id) => Some(id.clone()),
        BundleProfile::Web => None,
    });

    FederatedBundleEntry {
        trust_domain: bundle.trust_domain.to_string(),
        bundle: (!bundle.document.is_empty()).then(|| parsed.to_json()),
        roots: parsed.roots.len(),
        jwt_keys: parsed.keys.len(),
        url: endpoint.map(|endpoint| endpoint.url.clone()),
        spiffe_id,
        stored_at: (!bundle.document.is_empty() && bundle.received_at > Timestamp::EPOCH)
            .then(|| bundle.received_at.to_string()),
        fetch_error,
        ignored: Vec::new(),
        create_index: bundle.created.0,
        modify_index: bundle.modified.0,
    }
}

/// `GET /v1/carrack/bundles`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<FederatedBundleEntry>> {
    let errors = &request.api_state.context.federation.bundle_fetches;
    let read = |view: &StateView| {
        let entries = view.state().federation().federated_bundles();
        let mut entries: Vec<FederatedBundleEntry> =
            entries.map(|bundle| entry(bundle, errors.last_error(bundle))).collect();
        entries.sort_by(|one, other| one.trust_domain.cmp(&other.trust_domain));
        Ok(entries)
    };
    request.read(WatchKey::FederatedBundles, read).await
}

/// The parsed body of a request to set a federated trust domain's bundle or bundle endpoint.
struct BundleUpdate {
    document: Option<String>,
    ignored: Vec<String>,
    endpoint: Option<BundleEndpoint>,
}

impl BundleUpdate {
    fn new(body: BundleRequest) -> Result<Self, HttpError> {
        let bad_request = |text: String| HttpError::BadRequest(text);
        let BundleRequest { bundle: document, url, spiffe_id } = body;

        let document = match document {
            Value::Null => None,
            Value::String(text) => Some(text),
            document => Some(document.to_string()),
        };
        let invalid_bundle = |reason: document::BundleError| bad_request(format!("the bundle is invalid: {reason}"));
        let supplied = document.as_deref().map(document::read_supplied).transpose().map_err(invalid_bundle)?;
        let document = supplied.as_ref().map(document::Bundle::to_stored).transpose().map_err(invalid_bundle)?;
        let ignored = supplied.map(|bundle| bundle.ignored).unwrap_or_default();

        let endpoint = match (url, spiffe_id) {
            (None, None) => None,
            (None, Some(_)) => {
                return Err(bad_request(
                    "SpiffeID requires URL: set URL to the bundle endpoint that has this SPIFFE ID".into(),
                ));
            }
            (Some(url), id) => {
                check_bundle_url(&url, id.is_some()).map_err(|reason| bad_request(format!("URL: {reason}")))?;
                id.as_deref().map(endpoint_id).transpose()?;
                Some(BundleEndpoint { url, profile: id.map_or(BundleProfile::Web, BundleProfile::Spiffe) })
            }
        };

        if document.is_none() && endpoint.is_none() {
            return Err(bad_request(
                "Bundle and URL are missing: supply the bundle in SPIFFE format, or the URL of a bundle endpoint"
                    .into(),
            ));
        }
        Ok(Self { document, ignored, endpoint })
    }
}

fn endpoint_id(text: &str) -> Result<SpiffeUri, HttpError> {
    let invalid = |reason: String| HttpError::BadRequest(format!("SpiffeID is invalid: {reason}"));
    let id = text.parse::<SpiffeUri>().map_err(|error| invalid(error.to_string()))?;
    if id.path().is_empty() {
        return Err(invalid(format!(
            "the SPIFFE ID needs the path that identifies the bundle endpoint's server, for example {id}/spire/server"
        )));
    }
    Ok(id)
}

/// An `https_spiffe` endpoint is authenticated with the bundle of its own trust domain, so that bundle must be
/// configured first.
fn check_first_fetch(state: &State, served: &TrustDomain, id: &SpiffeUri) -> Result<(), HttpError> {
    let domain = id.trust_domain();
    let is_own = state.cluster().identity().is_some_and(|cluster| cluster.trust_domain == *domain);
    let advice = if domain == served {
        "also set Bundle (--bundle FILE)".to_owned()
    } else if is_own || state.federation().federated_bundle(domain).is_some() {
        return Ok(());
    } else {
        format!("first run `carrack bundle set {domain} FILE`")
    };

    Err(HttpError::BadRequest(format!(
        "the endpoint {id} cannot be authenticated without the bundle of {domain}: {advice}"
    )))
}

/// `PUT /v1/carrack/bundles/<trust domain>`: creates or updates a federated bundle. Fields that the request omits keep
/// their values.
pub(crate) async fn put(request: RequestContext, body: BundleRequest) -> Reply<FederatedBundleEntry> {
    let trust_domain = trust_domain(&request)?;
    let update = BundleUpdate::new(body)?;
    let warning = update.endpoint.as_ref().and_then(|endpoint| address_warnings::for_url("URL", &endpoint.url));

    let view = request.committed_view().await?;
    view.state().cluster().require_primary("a bundle of another trust domain")?;

    let former = view.state().federation().federated_bundle(&trust_domain);
    let document = update.document.or_else(|| former.map(|former| former.document.clone())).unwrap_or_default();
    let endpoint = update.endpoint.or_else(|| former.and_then(|former| former.endpoint.clone()));
    if document.is_empty()
        && let Some(BundleEndpoint { profile: BundleProfile::Spiffe(id), .. }) = &endpoint
    {
        check_first_fetch(view.state(), &trust_domain, &endpoint_id(id)?)?;
    }

    let expected = former.map_or_else(Revision::default, |former| former.modified);
    let bundle = FederatedBundle {
        trust_domain: trust_domain.clone(),
        document,
        endpoint,
        received_at: Timestamp::EPOCH,
        created: Revision::default(),
        modified: Revision::default(),
    };
    let proposed = request.propose(Command::PutFederatedBundle { expected, bundle: Box::new(bundle.clone()) }).await?;
    log::info!(%trust_domain, accessor = view.caller.accessor().map(log::display), "stored the trust bundle of a federated trust domain");

    let applied = request.latest_state_after(proposed.index).await;
    let stored = applied.state.federation().federated_bundle(&trust_domain).map_or(&bundle, |stored| stored);
    request
        .json(&FederatedBundleEntry { ignored: update.ignored, ..entry(stored, None) })?
        .with_warnings(warning.as_slice())
}

/// `DELETE /v1/carrack/bundles/<trust domain>`
pub(crate) async fn delete(request: RequestContext) -> Reply<bool> {
    let trust_domain = trust_domain(&request)?;
    let view = request.committed_view().await?;
    view.state().cluster().require_primary("a bundle of another trust domain")?;
    if view.state().federation().federated_bundle(&trust_domain).is_none() {
        return Err(HttpError::NotFound("no bundle is configured for this trust domain".into()));
    }

    request.propose(Command::DeleteFederatedBundle { trust_domain: trust_domain.clone() }).await?;
    log::info!(%trust_domain, accessor = view.caller.accessor().map(log::display), "deleted the bundle of a federated \
        trust domain; that trust domain is no longer trusted");
    request.respond_true()
}

fn trust_domain(request: &RequestContext) -> Result<TrustDomain, HttpError> {
    let text = request.text();
    let text = text.strip_prefix("spiffe://").unwrap_or(text);
    text.parse().map_err(|error| HttpError::BadRequest(format!("{error}")))
}
