//! Parses the parts of a request that select instances of the catalog.

use carrack_authority::spiffe::Name;
use carrack_http::error::HttpError;
use carrack_server::service::catalog::VisibleInstance;

use crate::http::request::context::RequestContext;

/// The parameters that would change Consul's result, each with the feature that it needs.
const UNSUPPORTED_PARAMETERS: [(&str, &str); 3] =
    [("near", "sorting by network distance"), ("node-meta", "node metadata"), ("sameness-group", "sameness groups")];

/// Returns the service in the path, in the request's namespace.
pub(super) fn service(request: &RequestContext) -> Result<Name, HttpError> {
    Ok(request.name("service")?.within(&request.namespace()?))
}

/// Returns the request's namespace, or `None` for all namespaces.
pub(super) fn listed_namespace(request: &RequestContext) -> Option<Name> {
    (!request.parameters.is_of_every_namespace).then(|| request.listed_namespace())
}

/// Returns whether an instance has every `?tag=` of the request.
pub(super) fn has_tags(request: &RequestContext, instance: &VisibleInstance<'_>) -> bool {
    request.parameters.texts("tag").all(|tag| instance.has_tag(tag))
}

/// Parses `?passing`, which is also true without a value.
pub(super) fn is_only_passing(request: &RequestContext) -> Result<bool, HttpError> {
    Ok(request.parameters.texts("passing").any(str::is_empty) || request.parameters.flag("passing")?)
}

pub(super) fn refuse_unsupported(request: &RequestContext) -> Result<(), HttpError> {
    for (name, feature) in UNSUPPORTED_PARAMETERS {
        if request.parameters.texts(name).any(|value| !value.is_empty()) {
            return Err(HttpError::BadRequest(format!(
                "Invalid query parameter: \"{name}\" - carrack does not support {feature}; remove the parameter"
            )));
        }
    }
    Ok(())
}
