//! Templated policies: Consul's predefined rules for a service or a node. A token or role that links one gets the
//! equivalent service or node identity.

use std::collections::BTreeMap;

use axum::response::Response;
use carrack_authority::{
    acl::{Policy, PolicyId, parse_rules},
    id::Revision,
    redacted::Redacted,
    spiffe::Name,
};
use carrack_base::json_fields::Fields;
use serde::Serialize;
use sha2::{Digest, Sha256};
use uuid::Uuid;

use super::json::PolicyEntry;
use crate::http::{error::HttpError, request::context::RequestContext};

/// The placeholder for the name in a template.
const NAME_PLACEHOLDER: &str = "{{.Name}}";
const SCHEMA: &str =
    r#"{"type": "object", "properties": {"name": {"type": "string", "minLength": 1}}, "required": ["name"]}"#;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Template {
    template_name: &'static str,
    schema: &'static str,
    template: &'static str,
    description: &'static str,
}

static TEMPLATES: [Template; 2] = [
    Template {
        template_name: "builtin/service",
        schema: SCHEMA,
        template: "service \"{{.Name}}\" {\n  policy = \"write\"\n}\nservice \"{{.Name}}-sidecar-proxy\" \
             {\n  policy = \"write\"\n}\nservice_prefix \"\" {\n  policy = \"read\"\n}\nnode_prefix \"\" \
             {\n  policy = \"read\"\n}\n",
        description: "Gives the token or role permission to act as a service and its sidecar proxy, and to read services and \
             nodes",
    },
    Template {
        template_name: "builtin/node",
        schema: SCHEMA,
        template: "node \"{{.Name}}\" {\n  policy = \"write\"\n}\nservice_prefix \"\" {\n  policy = \"read\"\n}\n",
        description: "Gives the token or role permission to act as a node, and to read services",
    },
];

/// `GET /v1/acl/templated-policies`
pub(crate) async fn list(call: RequestContext) -> Result<Response, HttpError> {
    call.view().await?;
    let all: BTreeMap<_, _> = TEMPLATES.iter().map(|template| (template.template_name, template)).collect();
    Ok(call.json(&all)?.into_response())
}

/// `GET /v1/acl/templated-policy/name/<name>`
pub(crate) async fn read(call: RequestContext) -> Result<Response, HttpError> {
    call.view().await?;
    Ok(call.json(find_template(call.text())?)?.into_response())
}

/// `POST /v1/acl/templated-policy/preview/<name>`
pub(crate) async fn preview(call: RequestContext) -> Result<Response, HttpError> {
    let mut fields = Fields::from_body("the variables", &call.body)?;
    let name = fields.non_empty_text("Name")?;
    fields.finish()?;
    let template = find_template(call.text())?;
    let name = name.ok_or_else(|| HttpError::BadRequest("the variable Name is missing".into()))?;
    let name = Name::parse("Name", &name).map_err(|error| HttpError::BadRequest(error.to_string()))?;
    let view = call.view().await?;
    let source = template.template.replace(NAME_PLACEHOLDER, name.as_str());
    let rules = parse_rules(&source).map_err(|error| HttpError::Internal(error.to_string()))?.rules;
    let digest = Sha256::digest(&source);
    let id = Uuid::from_slice(&digest[..16]).map_err(|error| HttpError::Internal(error.to_string()))?;
    let policy = Policy {
        id: PolicyId(id),
        name: format!("synthetic-policy-{}", id.simple()),
        description: format!("synthetic policy generated from templated policy: {}", template.template_name),
        source,
        rules: rules.into(),
        datacenters: Vec::new(),
        created: Revision::default(),
        modified: Revision::default(),
    };
    Ok(call.json(&PolicyEntry::new(&policy, view.state()))?.into_response())
}

/// Returns the template with this name. The `builtin/` prefix is optional: Consul clients do not escape the slash, so
/// the route captures only the last segment, while other clients escape it.
fn find_template(name: &str) -> Result<&'static Template, HttpError> {
    let is_it = |template: &&Template| {
        template.template_name.trim_start_matches("builtin/") == name.trim_start_matches("builtin/")
    };
    let unknown = || HttpError::BadRequest(format!("Invalid templated policy Name: \"{}\"", Redacted::new(name)));
    TEMPLATES.iter().find(is_it).ok_or_else(unknown)
}
