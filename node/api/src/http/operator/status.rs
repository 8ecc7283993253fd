//! `GET /v1/carrack/status`

use carrack_client::status::StatusResponse;
use carrack_http::response::Reply;
use carrack_server::{service::Session, status};

use crate::http::request::context::RequestContext;

pub(crate) async fn read(request: RequestContext) -> Reply<StatusResponse> {
    let view = request.local_view()?;
    Ok(request.json(&status::read(request.server(), view.state()))?.with_freshness(view.freshness))
}
