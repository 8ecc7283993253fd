//! Templated policies: Consul's predefined rules for a service or a node. A token or role that links one gets the
//! equivalent service or node identity.

use std::{collections::BTreeMap, sync::LazyLock};

use carrack_authority::{
    access::acl::{Policy, PolicyId, parse_rules},
    id::Revision,
    spiffe::Name,
    text::redacted::Redacted,
};
use carrack_client::acl::{PolicyEntry, PolicyTemplate, TemplateVariables};
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::service::acl::{entries::policy_entry, links::non_empty};
use sha2::{Digest, Sha256};
use uuid::Uuid;

use crate::http::request::context::RequestContext;

/// The placeholder for the name in a template.
const NAME_PLACEHOLDER: &str = "{{.Name}}";
const SCHEMA: &str =
    r#"{"type": "object", "properties": {"name": {"type": "string", "minLength": 1}}, "required": ["name"]}"#;

static TEMPLATES: LazyLock<[PolicyTemplate; 2]> = LazyLock::new(|| {
    [
    PolicyTemplate {
        template_name: "builtin/service".into(),
        schema: SCHEMA.into(),
        template: "service \"{{.Name}}\" {\n  policy = \"write\"\n}\nservice \"{{.Name}}-sidecar-proxy\" \
             {\n  policy = \"write\"\n}\nservice_prefix \"\" {\n  policy = \"read\"\n}\nnode_prefix \"\" \
             {\n  policy = \"read\"\n}\n".into(),
        description: "Gives the token or role permission to act as a service and its sidecar proxy, and to read services and \
             nodes".into(),
    },
    PolicyTemplate {
        template_name: "builtin/node".into(),
        schema: SCHEMA.into(),
        template: "node \"{{.Name}}\" {\n  policy = \"write\"\n}\nservice_prefix \"\" {\n  policy = \"read\"\n}\n".into(),
        description: "Gives the token or role permission to act as a node, and to read services".into() } ]
});

/// `GET /v1/acl/templated-policies`
pub(crate) async fn list(request: RequestContext) -> Reply<BTreeMap<String, PolicyTemplate>> {
    request.view().await?;
    let templates: BTreeMap<_, _> =
        TEMPLATES.iter().map(|template| (template.template_name.clone(), template.clone())).collect();
    request.json(&templates)
}

/// `GET /v1/acl/templated-policy/name/<name>`
pub(crate) async fn read(request: RequestContext) -> Reply<PolicyTemplate> {
    request.view().await?;
    request.json(find_template(request.text())?)
}

/// `POST /v1/acl/templated-policy/preview/<name>`
pub(crate) async fn preview(request: RequestContext, body: TemplateVariables) -> Reply<PolicyEntry> {
    let template = find_template(request.text())?;
    let name = non_empty(body.name).ok_or_else(|| HttpError::BadRequest("the variable Name is missing".into()))?;
    let name = Name::parse("Name", &name).map_err(|error| HttpError::BadRequest(error.to_string()))?;

    let view = request.view().await?;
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
    request.json(&policy_entry(&policy, view.state()))
}

/// Returns the template with this name. The `builtin/` prefix is optional: Consul clients do not escape the slash, so
/// the route captures only the last segment, while other clients escape it.
fn find_template(name: &str) -> Result<&'static PolicyTemplate, HttpError> {
    let has_name = |template: &&PolicyTemplate| {
        template.template_name.trim_start_matches("builtin/") == name.trim_start_matches("builtin/")
    };
    let unknown = || HttpError::BadRequest(format!("Invalid templated policy Name: \"{}\"", Redacted::new(name)));
    TEMPLATES.iter().find(has_name).ok_or_else(unknown)
}
