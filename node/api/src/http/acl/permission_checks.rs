//! Checks a batch of permissions for the caller's token without performing any action. Consul's web UI and scripts use
//! this route.

use axum::response::Response;
use carrack_authority::{acl::rules::Resource, redacted::Redacted, spiffe::Name};
use carrack_base::json_fields::{Fields, json};
use serde::Serialize;
use serde_json::Value;

use super::links::namespace;
use crate::http::{error::HttpError, request::context::RequestContext};

/// The maximum number of checks in one request, which matches Consul's limit.
const CHECKS_MAX: usize = 64;

/// One permission check and its result.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct PermissionCheckResult {
    resource: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    segment: String,
    access: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<String>,
    allow: bool,
}

/// `POST /v1/internal/acl/authorize`
pub(crate) async fn check_permissions(call: RequestContext) -> Result<Response, HttpError> {
    let Value::Array(questions) = json(&call.body)? else {
        return Err(HttpError::BadBody(
            "the request body must be a list of permission checks, such as \
             [{\"Resource\": \"acl\", \"Access\": \"read\"}]"
                .into(),
        ));
    };
    if questions.len() > CHECKS_MAX {
        let text = format!("Refusing to process more than {CHECKS_MAX} authorizations at once");
        return Err(HttpError::BadRequest(text));
    }
    let here = call.namespace()?;
    let read = questions.into_iter().map(|question| read(question, &here)).collect::<Result<Vec<_>, _>>()?;
    let view = call.view().await?;
    let authorizer = view.state().authorizer(view.token()?);
    let answers = read.into_iter().map(|(mut answered, resource, within)| {
        answered.allow = authorizer
            .allows_named(resource, &within, &answered.segment, &answered.access)
            .ok_or_else(|| HttpError::BadRequest(format!("Invalid access level: {}", quoted(&answered.access))))?;
        Ok(answered)
    });
    let answers = answers.collect::<Result<Vec<_>, HttpError>>()?;
    Ok(call.json(&answers)?.with_freshness(view.freshness).into_response())
}

fn read(question: Value, here: &Name) -> Result<(PermissionCheckResult, Resource, Name), HttpError> {
    let mut fields = Fields::from_value("a permission check", question)?;
    let resource = fields.text("Resource")?.unwrap_or_default();
    let segment = fields.text("Segment")?.unwrap_or_default();
    let access = fields.text("Access")?.unwrap_or_default();
    let named = namespace(&mut fields)?;
    fields.refuse_unless_empty("Partition")?;
    fields.finish()?;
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
