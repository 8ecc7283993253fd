//! Handlers for the parties that changes of trust wait for.

use carrack_client::ca::{PartyDismissalRequest, PartyDismissalResponse, ProgramReportRequest};
use carrack_http::response::Reply;
use carrack_server::service::{Session, parties};

use super::crls::{parse_expiry, program_token};
use crate::http::request::context::RequestContext;

/// `PUT /v1/carrack/ca/parties/dismiss`
pub(crate) async fn dismiss(request: RequestContext, body: PartyDismissalRequest) -> Reply<PartyDismissalResponse> {
    request.json(&parties::dismiss(&request, body).await?)
}

/// `PUT /v1/carrack/ca/parties/program/<service>`
pub(crate) async fn report_program(request: RequestContext, body: ProgramReportRequest) -> Reply<bool> {
    let expires_at = parse_expiry(&body.expires_at)?;
    // Every program reports every few seconds, so this does not cost a round trip to the leader.
    let view = request.local_view()?;

    parties::report_program(
        request.server(),
        view.state(),
        request.service()?,
        &body,
        expires_at,
        program_token(&view),
    )
    .await?;
    request.respond_true()
}
