//! Checks a batch of permissions for the caller's token without performing any action. Consul's web UI and scripts use
//! this route.

use carrack_authority::{access::acl::rules::Resource, spiffe::Name, text::redacted::Redacted};
use carrack_client::acl::{PermissionCheck, PermissionCheckResult};
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::service::acl::links::namespace;

use crate::http::request::context::RequestContext;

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

    let default_namespace = request.namespace()?;
    let checks = body.into_iter().map(|check| parse_check(check, &default_namespace)).collect::<Result<Vec<_>, _>>()?;

    let view = request.view().await?;
    let authorizer = view.state().authorizer(view.token()?);
    let mut results = Vec::new();
    for (mut result, resource, namespace) in checks {
        result.allow = authorizer
            .allows_named(resource, &namespace, &result.segment, &result.access)
            .ok_or_else(|| HttpError::BadRequest(format!("Invalid access level: {}", quoted(&result.access))))?;
        results.push(result);
    }

    Ok(request.json(&results)?.with_freshness(view.freshness))
}

fn parse_check(
    check: PermissionCheck,
    default_namespace: &Name,
) -> Result<(PermissionCheckResult, Resource, Name), HttpError> {
    let PermissionCheck { resource, segment, access, .. } = check;
    let explicit_namespace = namespace(check.namespace)?;
    let parsed_resource = Resource::from_name(&resource);
    let parsed_resource = parsed_resource
        .ok_or_else(|| HttpError::BadRequest(format!("Invalid ACL resource requested: {}", quoted(&resource))))?;

    let namespace_text = explicit_namespace.as_ref().map(Name::to_string);
    Ok((
        PermissionCheckResult { resource, segment, access, namespace: namespace_text, allow: false },
        parsed_resource,
        explicit_namespace.unwrap_or_else(|| default_namespace.clone()),
    ))
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", Redacted::new(text))
}
