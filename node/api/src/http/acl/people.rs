//! The handler that finds people. `service::people::offboarding` calls it in every secondary.

use carrack_client::acl::PeopleSearch;
use carrack_http::response::Reply;
use carrack_server::service::people::{self, Detail};

use crate::http::request::context::RequestContext;

/// `GET /v1/carrack/acl/people`
pub(crate) async fn search(request: RequestContext) -> Reply<PeopleSearch> {
    let name = request.parameters.text("name").unwrap_or_default();
    let detail = if request.parameters.flag("summary")? { Detail::Counts } else { Detail::Credentials };

    let view = request.committed_view().await?;
    request.json(&people::search(view.state(), request.now(), name, detail)?)
}
