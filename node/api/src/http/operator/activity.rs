//! `GET /v1/carrack/activity`: issuance and denials per minute, for the last hour. It needs no quorum.

use axum::response::Response;
use carrack_daemon::server::monitoring::denial_history::{minutes_ago, per_minute};
use serde_json::json;

use crate::http::{error::HttpError, request::context::RequestContext};

pub(crate) async fn read(call: RequestContext) -> Result<Response, HttpError> {
    let (view, now, context) = (call.local_view()?, call.now(), &call.api_state.context);
    let times = view.state().issuances().before(u64::MAX).map(|record| record.recorded_at);
    let issued = times.take_while(|time| *time > now || minutes_ago(*time, now).is_some()).map(|time| (time, 1));
    let activity = json!({
        "Time": now.to_string(),
        "Issued": per_minute(issued, now),
        "DeniedConnections": context.denied_connections.last_hour(now),
        "DeniedRequests": context.denied_requests.last_hour(now),
    });
    Ok(call.json(&activity)?.with_freshness(view.freshness).into_response())
}
