//! The form for a new token, and the list of ACME credentials with the form for a new one.

use axum::response::Response;
use carrack_base::identifiers::parse_uuid;
use carrack_client::endpoints::{LIST_ACME_CREDENTIALS, LIST_POLICIES, LIST_ROLES};
use carrack_server::service::random_uuid;
use serde_json::json;
use uuid::Uuid;

use super::{
    access::{matching_rows, search_text, writable_namespaces},
    paginate,
};
use crate::{api::Failure, visit::Visit};

/// The maximum number of policies, and of roles, that the form suggests. It also accepts other names.
const SUGGESTIONS_MAX: usize = 500;

pub(crate) async fn new_token(visit: &Visit<'_>) -> Result<Response, Failure> {
    render_token_form(visit, None).await
}

pub(crate) async fn list_acme(visit: &Visit<'_>) -> Result<Response, Failure> {
    render_acme_page(visit, None).await
}

pub(crate) async fn render_token_form(visit: &Visit<'_>, failure: Option<&Failure>) -> Result<Response, Failure> {
    let namespaces = writable_namespaces(visit).await?;
    if namespaces.is_empty() {
        return Err(Failure::forbidden("creating a token needs `acl:write`, which your token has in no namespace"));
    }

    let mut policies = visit.api.look_up(&LIST_POLICIES, &[("ns", "*")]).await?;
    let mut roles = visit.api.look_up(&LIST_ROLES, &[("ns", "*")]).await?;
    policies.truncate(SUGGESTIONS_MAX);
    roles.truncate(SUGGESTIONS_MAX);

    let values = json!({
        "writable_namespaces": namespaces,
        "policies": policies,
        "roles": roles,
        "default_scope": if visit.token.local { "local" } else { "global" },
        "form_id": form_id(visit),
        "error": failure.map(|failure| &failure.message),
    });
    visit.render("new_token.html", values)
}

pub(crate) async fn render_acme_page(visit: &Visit<'_>, failure: Option<&Failure>) -> Result<Response, Failure> {
    let listed = visit.api.read(LIST_ACME_CREDENTIALS.request(), &[("ns", "*")]).await?;
    let namespaces = writable_namespaces(visit).await?;

    let rows = matching_rows(visit, listed.bytes())?;
    let (rows, pages) = paginate(visit, &rows);

    let values = json!({
        "rows": rows,
        "pages": pages,
        "search": search_text(visit),
        "writable_namespaces": namespaces,
        "form_id": form_id(visit),
        "error": failure.map(|failure| &failure.message),
    });
    visit.render("acme.html", values)
}

/// A form keeps its ID after a failure, because a request that timed out may still create the credential.
fn form_id(visit: &Visit<'_>) -> Uuid {
    parse_uuid(visit.field("form-id")).unwrap_or_else(|| random_uuid(&visit.ui.context))
}
