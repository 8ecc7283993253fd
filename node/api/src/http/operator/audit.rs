//! `/v1/carrack/audit`: reads the audit log of any server in the datacenter. It needs no quorum.

use carrack_authority::text::redacted::Redacted;
use carrack_client::audit::{AuditPage, AuditServers};
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::audit::{
    query::{self, Cursor, Filter, Page, Query},
    record::{LogName, parse_time},
};

use crate::http::request::context::RequestContext;

/// `GET /v1/carrack/audit`
pub(crate) async fn servers(request: RequestContext) -> Reply<AuditServers> {
    let view = request.local_view()?;
    let servers = view.state().cluster().members().map(|member| member.name.to_string()).collect();
    let node_ids = view.state().cluster().members().map(|member| (member.name.to_string(), member.node.0)).collect();
    let datacenter = request.api_state.context.identity.datacenter.to_string();
    request.json(&AuditServers { datacenter, servers, node_ids })
}

/// `GET /v1/carrack/audit/{server}`
pub(crate) async fn read(request: RequestContext) -> Reply<AuditPage> {
    let time = |text: &str| parse_time(text).ok_or("expected an RFC 3339 time, such as 2030-01-02T15:04:05Z");
    let text = |name| request.parameters.text(name).map(str::to_owned);
    let filter = Filter {
        since: request.parameters.parsed("since", time)?,
        until: request.parameters.parsed("until", time)?,
        actor: text("actor"),
        action: text("action"),
        target: text("target"),
        request_id: text("request-id"),
    };

    let log = request.parameters.parsed("log", str::parse::<LogName>)?.unwrap_or_default();
    let newest = request.parameters.parsed("newest", |text| text.parse().map_err(|_| "expected a positive number"))?;
    let start = if newest.is_some() { Cursor::END } else { Cursor::default() };
    let cursor = request.parameters.parsed("cursor", str::parse::<Cursor>)?.unwrap_or(start);

    let server = request
        .local_view()?
        .state()
        .cluster()
        .members()
        .find(|member| member.name.as_str() == request.text())
        .cloned();
    let server = server.ok_or_else(|| {
        let name = Redacted::new(request.text());
        HttpError::NotFound(format!(
            "this datacenter has no server `{name}`; `GET /v1/carrack/audit` lists its servers"
        ))
    })?;

    let page = query::read(&request.api_state.context, &server, Query { log, cursor, filter, newest }).await;
    let Page { lines, cursor, has_more } = page.map_err(|reason| {
        HttpError::Unavailable(format!("cannot read the audit log of server {}: {reason}", server.name))
    })?;
    Ok(request.json(&AuditPage { lines, cursor: cursor.to_string(), has_more })?.with_no_store())
}
