//! Diagnoses a connection. If the destination is in another datacenter, this module queries that datacenter with the
//! caller's token, as `?dc=` does.

use std::{error::Error, time::Duration};

use axum::{
    body::{Bytes, to_bytes},
    http::{Request, StatusCode},
    response::Response,
};
use carrack_authority::{Rejection, access::intention::Party, spiffe::Name, text::redacted::Redacted};
use carrack_base::live_traffic::bounded_text;
use carrack_client::{
    diagnosis::{Diagnosis, SideSummary},
    endpoints::DIAGNOSE_CONNECTION,
};
use carrack_http::{error::HttpError, request::parameters::PresentedSecret, response::Reply};
use carrack_server::service::diagnosis::{Connection, Diagnoser, RemoteError, Side};
use tokio::time::timeout;

use super::reads::{http_request, required_source, required_target};
use crate::http::{
    forwarding::outbound::{ForwardableRequest, forwards_digest},
    request::context::{RequestContext, StateView},
};

const REMOTE_TIMEOUT: Duration = Duration::from_secs(8);
const REMOTE_RESPONSE_BYTES_MAX: usize = 1 << 20;

/// `GET /v1/carrack/diagnose`
pub(crate) async fn diagnose(request: RequestContext) -> Reply<Diagnosis> {
    let connection = parse_connection(&request)?;
    let view = request.view().await?;
    let diagnoser = Diagnoser::new(&request.api_state.context, view.state(), view.token()?, &connection)?;

    let requested = requested_datacenter(&request, &view)?;
    let handler = Handler { request: &request, view: &view, connection: &connection, diagnoser, requested };

    // Only a request that a secondary has returned to the primary still names another datacenter.
    let remote_source = request.parameters.text("dc").and_then(|text| Name::parse("datacenter", text).ok());
    let remote_source = remote_source.filter(|name| name != request.datacenter());

    let diagnosis = match (request.parameters.text("side"), remote_source) {
        (None, None) => handler.check_local_source().await?,
        (None, Some(datacenter)) => handler.check_remote_source(&datacenter).await?,
        (Some("source"), _) => handler.check_source_side(parse_peer(&request)?).await,
        (Some("destination"), _) => handler.diagnoser.check_destination_side(parse_peer(&request)?).await,
        (Some(_), _) => return Err(HttpError::BadRequest("`side` must be `source` or `destination`".into())),
    };
    Ok(request.json(&diagnosis)?.with_freshness(view.freshness))
}

struct Handler<'a> {
    request: &'a RequestContext,
    view: &'a StateView,
    connection: &'a Connection,
    diagnoser: Diagnoser<'a>,
    /// The destination's datacenter, if the caller has named it.
    requested: Option<Name>,
}

impl Handler<'_> {
    fn destination_datacenter(&self, source: &Side<'_>) -> Name {
        let selected = self.requested.clone().or_else(|| source.preferred_datacenter());
        selected.unwrap_or_else(|| self.request.datacenter().clone())
    }

    async fn check_local_source(&self) -> Result<Diagnosis, HttpError> {
        let own = self.request.datacenter();
        let source = self.diagnoser.read_source().await;
        let datacenter = self.destination_datacenter(&source);
        if datacenter == *own {
            return Ok(self.diagnoser.check_locally(&source).await);
        }

        // No datacenter accepts a token's digest from a secondary, so the primary must query both sides itself.
        if let (Some(PresentedSecret::Digest(_)), Some(primary)) =
            (&self.request.parameters.secret, self.view.state().cluster().primary())
        {
            let what = "the diagnosis of two datacenters".into();
            return Err(HttpError::Rejected(Rejection::InSecondary { what, primary: primary.clone() }));
        }

        let summary = self.diagnoser.check_source_side(&source, &datacenter, None).summary;
        let destination = self.check_destination(&datacenter, summary).await;
        let source = self.diagnoser.check_source_side(&source, &datacenter, summary_of(&destination));
        Ok(self.diagnoser.merge((own, source), (&datacenter, destination)))
    }

    async fn check_remote_source(&self, source_datacenter: &Name) -> Result<Diagnosis, HttpError> {
        let unavailable = |(RemoteError::Unreachable(reason) | RemoteError::Unchecked(reason))| {
            HttpError::Unavailable(format!("cannot check the source in {source_datacenter}: {reason}"))
        };

        let first = self.query(source_datacenter, "source", None).await.map_err(unavailable)?;
        let datacenter = Name::parse("datacenter", &first.destination_datacenter)
            .map_err(|error| unavailable(RemoteError::Unchecked(error.to_string())))?;

        let destination = self.check_destination(&datacenter, first.summary).await;
        let source = self.query(source_datacenter, "source", summary_of(&destination)).await.map_err(unavailable)?;
        Ok(self.diagnoser.merge((source_datacenter, source), (&datacenter, destination)))
    }

    async fn check_source_side(&self, destination: Option<SideSummary>) -> Diagnosis {
        let source = self.diagnoser.read_source().await;
        self.diagnoser.check_source_side(&source, &self.destination_datacenter(&source), destination)
    }

    async fn check_destination(
        &self,
        datacenter: &Name,
        source: Option<SideSummary>,
    ) -> Result<Diagnosis, RemoteError> {
        if datacenter == self.request.datacenter() {
            return Ok(self.diagnoser.check_destination_side(source).await);
        }

        let state = self.view.state();
        if state.federation().datacenter(datacenter).is_none() {
            return Err(RemoteError::Unreachable("it does not belong to the federation".into()));
        }

        // A tenant chooses its upstream, and must not be able to send an operator's secret to a compromised secondary.
        let is_safe = state.cluster().primary() == Some(datacenter) || forwards_digest(state, datacenter.as_str());
        if !is_safe && self.requested.as_ref() != Some(datacenter) {
            return Err(RemoteError::Unchecked(format!(
                "that would send it your token's secret; run the command in the primary, or pass --destination-dc {datacenter}"
            )));
        }
        self.query(datacenter, "destination", source).await
    }

    async fn query(&self, datacenter: &Name, side: &str, peer: Option<SideSummary>) -> Result<Diagnosis, RemoteError> {
        let Self { request, .. } = self;

        // A local token's secret must not leave this datacenter.
        if self.view.token().is_ok_and(|token| token.is_local) {
            return Err(RemoteError::Unchecked("a local token is not valid there, so use a global token".into()));
        }

        let forwardable = self.remote_request(side, peer).map_err(|error| RemoteError::Unchecked(error.to_string()))?;
        let forwarded =
            forwardable.forward_to(&request.api_state, request.route, &request.parameters, datacenter.as_str());
        match timeout(REMOTE_TIMEOUT, forwarded).await {
            Ok(Ok(response)) => decode_response(response).await,
            Ok(Err(HttpError::Unavailable(reason))) => Err(RemoteError::Unreachable(reason)),
            Ok(Err(error)) => Err(RemoteError::Unchecked(error.to_string())),
            Err(_) => {
                Err(RemoteError::Unreachable(format!("it did not respond within {} s", REMOTE_TIMEOUT.as_secs())))
            }
        }
    }

    fn remote_request(&self, side: &str, peer: Option<SideSummary>) -> Result<ForwardableRequest, HttpError> {
        let internal = |error: &dyn Error| HttpError::Internal(error.to_string());
        let peer = peer.as_ref().map(serde_json::to_string).transpose().map_err(|error| internal(&error))?;
        let mut remote = DIAGNOSE_CONNECTION
            .request()
            .query("ns", &self.connection.namespace)
            .query("side", side)
            .optional("other-side", peer);

        for name in ["source", "destination", "destination-dc", "path", "method", "header", "stale"] {
            remote = self.request.parameters.texts(name).fold(remote, |remote, value| remote.query(name, value));
        }

        let built = Request::get(remote.target()).body(()).map_err(|error| internal(&error))?;
        Ok(ForwardableRequest::new(built.into_parts().0, Bytes::new(), self.request.trail.source.clone()))
    }
}

fn summary_of(result: &Result<Diagnosis, RemoteError>) -> Option<SideSummary> {
    result.as_ref().ok()?.summary.clone()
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

fn parse_peer(request: &RequestContext) -> Result<Option<SideSummary>, HttpError> {
    let peer = request.parameters.text("other-side").map(serde_json::from_str).transpose();
    peer.map_err(|_| HttpError::BadRequest("`other-side` must be the `Summary` of a diagnosis, as JSON".into()))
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

async fn decode_response(response: Response) -> Result<Diagnosis, RemoteError> {
    let invalid = || RemoteError::Unchecked("its response is not a diagnosis".into());
    let (head, body) = response.into_parts();
    let body = to_bytes(body, REMOTE_RESPONSE_BYTES_MAX).await.map_err(|_| invalid())?;

    match head.status {
        StatusCode::OK => serde_json::from_slice(&body).map_err(|_| invalid()),
        status => {
            let message = bounded_text(String::from_utf8_lossy(&body).trim());
            Err(RemoteError::Unchecked(format!("it responded with status {}: {message}", status.as_u16())))
        }
    }
}
