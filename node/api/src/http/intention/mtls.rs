//! Reports the readiness of Kubernetes namespaces for strict transparent mTLS.

use carrack_authority::{
    WatchKey,
    text::duration,
    transparent::{edge::PORT_EDGE_RETENTION, policy::is_object_name},
};
use carrack_client::mtls::MtlsStatus;
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::service::mtls_status::{self, DEFAULT_PERIOD};

use crate::http::request::context::{RequestContext, StateView};

/// `GET /v1/carrack/mtls`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<MtlsStatus>> {
    // The name appears in commands that an operator runs.
    let namespace = request.parameters.text("kubernetes-namespace");
    if namespace.is_some_and(|name| !is_object_name(name)) {
        return Err(HttpError::BadRequest("expected the name of a Kubernetes namespace, such as shop".into()));
    }

    let period = request.parameters.text("since").map_or(Ok(DEFAULT_PERIOD), duration::parse);
    let Some(period) = period.ok().filter(|period| !period.is_zero() && *period <= PORT_EDGE_RETENTION) else {
        return Err(HttpError::BadRequest(
            "`since` must be a duration from 1s to 192h, with its unit, such as 30m".into(),
        ));
    };

    let context = &request.api_state.context;
    let read = |view: &StateView| {
        let statuses = mtls_status::list(context, view.state(), namespace, period);
        statuses.map_err(|error| HttpError::Unavailable(error.to_string()))
    };
    request.read(WatchKey::Flows, read).await
}
