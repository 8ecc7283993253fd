//! Diagnoses a connection. If the destination is in another datacenter, this module asks that datacenter with the
//! caller's token, as `?dc=` does.

use std::time::Duration;

use axum::{
    body::{Bytes, to_bytes},
    http::{Request, StatusCode},
};
use carrack_authority::{access::intention::Party, spiffe::Name, text::redacted::Redacted};
use carrack_base::live_traffic::bounded_text;
use carrack_client::{
    diagnosis::{Diagnosis, SideSummary},
    endpoints::DIAGNOSE_CONNECTION,
};
use carrack_server::service::diagnosis::{Connection, Diagnoser, RemoteError};
use tokio::time::timeout;

use super::reads::{http_request, required_source, required_target};
use crate::http::{
    error::HttpError,
    forwarding::outbound::ForwardableRequest,
    request::context::{RequestContext, StateView},
    response::Reply,
};

const REMOTE_TIMEOUT: Duration = Duration::from_secs(8);
const REMOTE_RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of the `source-root` parameters, and of the `source-issuer` parameters, that are read.
const SOURCE_KEYS_MAX: usize = 32;

/// `GET /v1/carrack/diagnose`
pub(crate) async fn diagnose(request: RequestContext) -> Reply<Diagnosis> {
    let connection = parse_connection(&request)?;
    let view = request.view().await?;
    let diagnoser = Diagnoser::new(&request.api_state.context, view.state(), view.token()?, &connection)?;

    if request.parameters.text("source-dc").is_some() {
        let diagnosis = diagnoser.check_for_remote_source(&parse_source_summary(&request)?).await;
        return Ok(request.json(&diagnosis)?.with_freshness(view.freshness));
    }

    let requested = requested_datacenter(&request, &view)?;
    let source = diagnoser.read_source().await;
    let datacenter = requested.or_else(|| source.preferred_datacenter()).filter(|name| name != request.datacenter());

    let diagnosis = match datacenter {
        None => diagnoser.check_locally(&source).await,
        Some(datacenter) => {
            let remote = ask_datacenter(&request, &view, &connection, &source.summary(&diagnoser), &datacenter).await;
            diagnoser.check_with_remote(&source, &datacenter, remote)
        }
    };
    Ok(request.json(&diagnosis)?.with_freshness(view.freshness))
}

fn parse_connection(request: &RequestContext) -> Result<Connection, HttpError> {
    let Party::Service(source) = required_source(request)? else {
        return Err(HttpError::BadRequest(
            "the source must be a service of this trust domain; for a SPIFFE ID, use `carrack intention explain`"
                .into(),
        ));
    };

    let (destination, port) = required_target(request)?;
    Ok(Connection { source, destination, port, request: http_request(request)?, namespace: request.namespace()? })
}

fn parse_source_summary(request: &RequestContext) -> Result<SideSummary, HttpError> {
    let keys = |name| request.parameters.texts(name).take(SOURCE_KEYS_MAX).map(String::from).collect();
    let change_age_ms = request.parameters.text("source-change-age").map(str::parse).transpose();
    let change_age_ms =
        change_age_ms.map_err(|_| HttpError::BadRequest("`source-change-age` must be a number".into()))?;

    Ok(SideSummary {
        roots: keys("source-root"),
        issuers: keys("source-issuer"),
        change_age_ms,
        ..SideSummary::default()
    })
}

fn requested_datacenter(request: &RequestContext, view: &StateView) -> Result<Option<Name>, HttpError> {
    let Some(text) = request.parameters.text("destination-dc").filter(|text| !text.is_empty()) else { return Ok(None) };

    match Name::parse("datacenter", text) {
        Ok(name) if name == *request.datacenter() || view.state().federation().datacenter(&name).is_some() => {
            Ok(Some(name))
        }
        _ => Err(HttpError::BadRequest(format!(
            "the federation has no datacenter `{}`; `carrack federation show` lists them",
            Redacted::new(text)
        ))),
    }
}

async fn ask_datacenter(
    request: &RequestContext,
    view: &StateView,
    connection: &Connection,
    source: &SideSummary,
    datacenter: &Name,
) -> Result<Diagnosis, RemoteError> {
    if view.state().federation().datacenter(datacenter).is_none() {
        return Err(RemoteError::Unreachable("it does not belong to the federation".into()));
    }
    // A local token's secret must not leave this datacenter.
    if view.token().is_ok_and(|token| token.is_local) {
        return Err(RemoteError::Unchecked("a local token is not valid there, so use a global token".into()));
    }

    let forwardable =
        remote_request(request, connection, source).map_err(|error| RemoteError::Unchecked(error.to_string()))?;
    let forwarded = forwardable.forward_to(&request.api_state, request.route, &request.parameters, datacenter.as_str());
    let response = match timeout(REMOTE_TIMEOUT, forwarded).await {
        Ok(Ok(response)) => response,
        Ok(Err(HttpError::Unavailable(reason))) => return Err(RemoteError::Unreachable(reason)),
        Ok(Err(error)) => return Err(RemoteError::Unchecked(error.to_string())),
        Err(_) => {
            return Err(RemoteError::Unreachable(format!("it did not respond within {} s", REMOTE_TIMEOUT.as_secs())));
        }
    };

    let invalid = || RemoteError::Unchecked("its response is not a diagnosis".into());
    let (head, body) = response.into_parts();
    let body = to_bytes(body, REMOTE_RESPONSE_BYTES_MAX).await.map_err(|_| invalid())?;

    match head.status {
        StatusCode::OK => serde_json::from_slice(&body).map_err(|_| invalid()),
        StatusCode::NOT_FOUND => Err(RemoteError::Unchecked("it runs an older release".into())),
        status => {
            let message = bounded_text(String::from_utf8_lossy(&body).trim());
            Err(RemoteError::Unchecked(format!("it responded with status {}: {message}", status.as_u16())))
        }
    }
}

fn remote_request(
    request: &RequestContext,
    connection: &Connection,
    source: &SideSummary,
) -> Result<ForwardableRequest, HttpError> {
    let mut remote = DIAGNOSE_CONNECTION
        .request()
        .query("ns", &connection.namespace)
        .query("source-dc", request.datacenter())
        .optional("source-change-age", source.change_age_ms);

    for name in ["source", "destination", "path", "method", "header"] {
        remote = request.parameters.texts(name).fold(remote, |remote, value| remote.query(name, value));
    }
    for (name, ids) in [("source-root", &source.roots), ("source-issuer", &source.issuers)] {
        remote = ids.iter().fold(remote, |remote, id| remote.query(name, id));
    }

    let built = Request::get(remote.target()).body(()).map_err(|error| HttpError::Internal(error.to_string()))?;
    Ok(ForwardableRequest::new(built.into_parts().0, Bytes::new(), request.trail.source.clone()))
}
