//! Records the form in which a client writes an ACL object, and reproduces that form in responses.

use carrack_authority::{
    State,
    access::acl::{
        NodeIdentity, ServiceIdentity,
        annotations::{AclObjectId, TemplatedPolicy, WrittenForm},
    },
    spiffe::DEFAULT_NAMESPACE,
};
use carrack_base::json_body;
use carrack_client::{
    acl::{
        IdentityFields, NODE_TEMPLATE, NodeIdentityEntry, SERVICE_TEMPLATE, ServiceIdentityEntry, TemplateVariables,
        TemplatedPolicyEntry, TenancyFields,
    },
    value::{Ignored, Unsupported},
};
use serde_json::Value;

use super::entries::to_strings;
use crate::service::ServiceError;

pub const DEFAULT_PARTITION: &str = "default";

/// Returns the form of a request with these tenancy fields. Fails for a partition other than the default.
pub fn new(names_namespace: bool, partition: Value) -> Result<WrittenForm, ServiceError> {
    Ok(WrittenForm {
        names_namespace,
        names_partition: names_default("Partition", partition)?,
        ..WrittenForm::default()
    })
}

/// Returns whether a field that may only be empty or `default` is `default`.
pub fn names_default(field: &str, value: Value) -> Result<bool, ServiceError> {
    let is_default = value == "default";
    json_body::from_value::<Unsupported>(field, value)?;
    Ok(is_default)
}

pub fn stored(state: &State, id: &AclObjectId) -> WrittenForm {
    state.access().acl().annotations(id).map(|annotations| annotations.form.clone()).unwrap_or_default()
}

pub fn tenancy_fields(namespace: &str, form: &WrittenForm) -> TenancyFields {
    TenancyFields {
        namespace: (form.names_namespace || namespace != DEFAULT_NAMESPACE).then(|| namespace.to_owned()),
        partition: form.names_partition.then(|| DEFAULT_PARTITION.into()),
    }
}

pub fn identity_fields(services: &[ServiceIdentity], nodes: &[NodeIdentity]) -> IdentityFields {
    let service = |identity: &ServiceIdentity| ServiceIdentityEntry {
        service_name: identity.service.local().into(),
        datacenters: to_strings(&identity.datacenters),
    };
    let node = |identity: &NodeIdentity| NodeIdentityEntry {
        node_name: identity.node.to_string(),
        datacenter: identity.datacenter.to_string(),
    };

    IdentityFields {
        service_identities: services.iter().map(service).collect(),
        node_identities: nodes.iter().map(node).collect(),
        templated_policies: Vec::new(),
    }
}

/// Replaces the last identities with the templates that they were derived from. Templates that no longer match, as
/// after a restore, are ignored, so the response always shows the effective permissions.
pub fn restore_templates(fields: &mut IdentityFields, templates: &[TemplatedPolicy]) {
    let mut services = Vec::new();
    let mut nodes = Vec::new();
    for TemplatedPolicy { is_node, name, datacenters } in templates.iter().cloned() {
        if is_node {
            nodes.extend(datacenters.into_iter().map(|datacenter| NodeIdentity { node: name.clone(), datacenter }));
        } else {
            services.push(ServiceIdentity { service: name, datacenters });
        }
    }

    let derived = identity_fields(&services, &nodes);
    if fields.service_identities.ends_with(&derived.service_identities)
        && fields.node_identities.ends_with(&derived.node_identities)
    {
        fields.service_identities.truncate(fields.service_identities.len() - services.len());
        fields.node_identities.truncate(fields.node_identities.len() - nodes.len());
        fields.templated_policies = templates.iter().map(template_entry).collect();
    }
}

fn template_entry(template: &TemplatedPolicy) -> TemplatedPolicyEntry {
    TemplatedPolicyEntry {
        template_name: if template.is_node { NODE_TEMPLATE } else { SERVICE_TEMPLATE }.into(),
        template_variables: TemplateVariables { name: template.name.to_string() },
        datacenters: to_strings(&template.datacenters),
        template_id: Ignored,
    }
}
