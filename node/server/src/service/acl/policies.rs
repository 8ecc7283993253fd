//! Validates requests for policies. Rules are parsed once here, and the log carries the parsed form.

use carrack_authority::{
    access::acl::{Policy, PolicyId, annotations::WrittenForm, namespace::join, parse_namespaced_rules},
    id::Revision,
    spiffe::{DEFAULT_NAMESPACE, Name},
};
use carrack_client::acl::PolicyRequest;

use super::{
    links::{self, parse_datacenters},
    written_form,
};
use crate::service::{ServiceError, parse_id};

/// A policy as parsed from a request body.
#[derive(Debug)]
pub struct PolicyDraft {
    pub id: Option<PolicyId>,
    pub namespace: Name,
    pub policy: Policy,
    pub form: WrittenForm,
    /// Warnings about rules that have no effect.
    pub warnings: Vec<String>,
    /// Whether the rules have a `partition` block, which carrack ignores.
    pub ignores_partition: bool,
}

impl PolicyDraft {
    /// The policy belongs to `namespace` unless the request names a namespace.
    pub fn new(
        request: PolicyRequest,
        namespace: impl FnOnce() -> Result<Name, ServiceError>,
    ) -> Result<Self, ServiceError> {
        let PolicyRequest { name, description, rules: source, .. } = request;
        let form = written_form::new(request.namespace.as_deref() == Some(DEFAULT_NAMESPACE), request.partition)?;
        let namespace = links::namespace(request.namespace)?.map_or_else(namespace, Ok)?;
        let id = request.id.map(|id| parse_id("policy's ID", &id).map(PolicyId)).transpose()?;
        let datacenters = parse_datacenters(&request.datacenters)?;
        check_name("Policy", &name)?;

        let parsed = parse_namespaced_rules(&namespace, &source);
        let parsed = parsed.map_err(|error| ServiceError::Invalid(format!("Invalid Policy: {error}")))?;

        let ignores_partition = parsed.ignored.iter().any(|warning| warning.contains("partition"));
        let warnings = [parsed.ignored, parsed.unmatchable].concat();
        let rules = parsed.rules;

        let policy = Policy {
            id: PolicyId(uuid::Uuid::nil()),
            name: join(&namespace, &name),
            description,
            source,
            rules: rules.into(),
            datacenters,
            created: Revision::default(),
            modified: Revision::default(),
        };
        Ok(Self { id, namespace, policy, form, warnings, ignores_partition })
    }
}

/// Checks a policy or role name against Consul's naming rules.
pub fn check_name(kind: &str, name: &str) -> Result<(), ServiceError> {
    if name.is_empty() {
        return Err(ServiceError::Invalid(format!("Invalid {kind}: no Name is set")));
    }

    let is_allowed = |character: char| character.is_ascii_alphanumeric() || matches!(character, '-' | '_');
    if name.len() <= 128 && name.chars().all(is_allowed) {
        return Ok(());
    }

    let text = format!(
        "Invalid {kind}: invalid {kind} name. Only alphanumeric characters, '-' and '_' are allowed, at most 128 \
         characters"
    );
    Err(ServiceError::Invalid(text))
}
