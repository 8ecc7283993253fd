//! Checks a batch of permissions for the caller's token without performing any action. Consul's web UI and scripts use
//! this route.

use carrack_authority::{acl::rules::Resource, redacted::Redacted, spiffe::Name};
use carrack_client::acl::{PermissionCheck, PermissionCheckResult};
use carrack_server::service::acl::links::namespace;

use crate::http::{error::HttpError, request::context::RequestContext, response::Reply};

/// The maximum number of checks in one request, which matches Consul's limit.
const CHECKS_MAX: usize = 64;

/// `POST /v1/internal/acl/authorize`
pub(crate) async fn check_permissions(
    request: RequestContext,
    body: Vec<PermissionCheck>,
) -> Reply<Vec<PermissionCheckResult>> {
    if body.len() > CHECKS_MAX {
        let text = format!("Refusing to process more than {CHECKS_MAX} authorizations at once");
        return Err(HttpError::BadRequest(text));
    }
    let here = request.namespace()?;
    let read = body.into_iter().map(|check| read(check, &here)).collect::<Result<Vec<_>, _>>()?;
    let view = request.view().await?;
    let authorizer = view.state().authorizer(view.token()?);
    let results = read.into_iter().map(|(mut result, resource, within)| {
        result.allow = authorizer
            .allows_named(resource, &within, &result.segment, &result.access)
            .ok_or_else(|| HttpError::BadRequest(format!("Invalid access level: {}", quoted(&result.access))))?;
        Ok(result)
    });
    let results = results.collect::<Result<Vec<_>, HttpError>>()?;
    Ok(request.json(&results)?.with_freshness(view.freshness))
}

fn read(check: PermissionCheck, here: &Name) -> Result<(PermissionCheckResult, Resource, Name), HttpError> {
    let PermissionCheck { resource, segment, access, .. } = check;
    let named = namespace(check.namespace)?;
    let found = Resource::from_name(&resource);
    let found =
        found.ok_or_else(|| HttpError::BadRequest(format!("Invalid ACL resource requested: {}", quoted(&resource))))?;
    let shown = named.as_ref().map(Name::to_string);
    Ok((
        PermissionCheckResult { resource, segment, access, namespace: shown, allow: false },
        found,
        named.unwrap_or_else(|| here.clone()),
    ))
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", Redacted::new(text))
}
