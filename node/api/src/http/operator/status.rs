//! `GET /v1/carrack/status`

use carrack_client::status::StatusResponse;
use carrack_daemon::service::{Session, status};

use crate::http::{request::context::RequestContext, response::Reply};

pub(crate) async fn read(call: RequestContext) -> Reply<StatusResponse> {
    let view = call.local_view()?;
    Ok(call.json(&status::read(call.server(), view.state()))?.with_freshness(view.freshness))
}
