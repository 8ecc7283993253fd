//! The search across services, certificates, ACL objects and agents. It reads only the lists that the user may read,
//! because the audit log would record each refused request.

pub(super) mod certificates;
pub(super) mod objects;
pub(super) mod services;
pub(crate) mod term;

use axum::response::Response;
use carrack_authority::text::redacted::{Redacted, UNMARKED};
use serde::Serialize;
use serde_json::{Value, json};

use self::term::SearchTerm;
use super::{paginate, revocations, services::Scope};
use crate::{api::Failure, visit::Visit};

/// The number of results of each kind, until the user selects one kind.
const PREVIEW_ROWS: usize = 10;

/// One result of a search.
#[derive(Serialize)]
struct SearchHit {
    name: String,
    link: String,
    detail: String,
}

pub(crate) async fn show(visit: &Visit<'_>) -> Result<Response, Failure> {
    let term = SearchTerm::parse(visit.field("q"));
    let secret_kind = pasted_secret_kind(&term);
    if term.text.is_empty() || secret_kind.is_some() {
        return visit.render("search.html", json!({ "secret_kind": secret_kind }));
    }

    let scope = Scope::for_namespace(visit, visit.namespace()).await?;
    let mut results = vec![("services", services::hits(visit, scope, &term).await)];
    if visit.may_read_acls {
        results.push(("tokens", objects::tokens(visit, &term).await));
        results.push(("policies", objects::policies(visit, &term).await));
        results.push(("roles", objects::roles(visit, &term).await));
    }
    if visit.may_inspect {
        results.push(("agents", objects::agents(visit, &term).await));
    }

    let sections = results.into_iter().filter_map(|(kind, hits)| section(visit, kind, hits));
    let sections = Vec::from_iter(sections);
    let certificates = certificates::by_datacenter(visit, scope, &term).await?;
    let status = revocations::read_status(visit, &term).await?;

    let values = json!({
        "text": term.text, "sections": sections, "certificates": certificates, "status": status,
        "short_accessor": term.short_accessor(), "is_foreign": is_foreign(visit, &term),
        "may_list_certificates": !matches!(scope, Scope::Nothing),
    });
    visit.render("search.html", values)
}

/// Describes the term if it looks like a secret. Serial numbers look as random as secrets, and a host name can contain a
/// marker such as `carrack-agent-`.
pub(crate) fn pasted_secret_kind(term: &SearchTerm) -> Option<&'static str> {
    const DNS_LABEL_BYTES_MAX: usize = 63;

    let is_too_long_for_a_name = term.text.split('.').any(|label| label.len() > DNS_LABEL_BYTES_MAX);
    if !is_too_long_for_a_name || term.serial.is_some() || term.spiffe_id.is_some() {
        return None;
    }
    Redacted::new(&term.text).secret_kind().filter(|kind| *kind != UNMARKED)
}

/// Returns whether the term is a SPIFFE ID of another trust domain.
fn is_foreign(visit: &Visit<'_>, term: &SearchTerm) -> bool {
    term.spiffe_id.as_ref().is_some_and(|id| id.trust_domain != visit.ui.context.identity.trust_domain)
}

/// Returns `None` if nothing matches, or if the user has selected another kind.
fn section(visit: &Visit<'_>, kind: &str, hits: Result<Vec<SearchHit>, Failure>) -> Option<Value> {
    let hits = match hits {
        Ok(hits) if hits.is_empty() => return None,
        Ok(hits) => hits,
        Err(failure) => return Some(json!({ "kind": kind, "error": failure.message })),
    };

    if visit.field("kind").is_empty() {
        return Some(json!({ "kind": kind, "hits": hits.chunks(PREVIEW_ROWS).next(), "total": hits.len() }));
    }

    let (rows, pages) = paginate(visit, &hits);
    (visit.field("kind") == kind).then(|| json!({ "kind": kind, "hits": rows, "total": hits.len(), "pages": pages }))
}
