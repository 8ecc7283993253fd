//! Validates requests for namespaces, and renders stored namespaces in the format of Consul Enterprise.

use std::collections::BTreeMap;

use carrack_authority::{
    State,
    access::acl::{
        Role, RoleId,
        annotations::{AclObjectId, WrittenForm},
        namespace::{Namespace, record_name},
    },
    id::Revision,
    spiffe::{DEFAULT_NAMESPACE, Name},
};
use carrack_client::acl::{AclDefaults, NamespaceEntry, NamespaceRequest};

use super::{
    entries::{policy_links, role_links},
    links::{LinkRef, links, namespace, policies, roles},
    written_form::{self, tenancy_fields},
};
use crate::service::ServiceError;

/// Returns the built-in `default` namespace.
pub fn default_namespace_entry() -> NamespaceEntry {
    let name = DEFAULT_NAMESPACE.into();
    let description = "Builtin Default Namespace".into();
    NamespaceEntry { name, description, create_index: 1, modify_index: 1, ..NamespaceEntry::default() }
}

/// A namespace as submitted by a client.
pub struct NamespaceDraft {
    pub name: Option<Name>,
    description: String,
    policies: Vec<LinkRef>,
    roles: Vec<LinkRef>,
    meta: BTreeMap<String, String>,
    pub form: WrittenForm,
}

impl NamespaceDraft {
    pub fn new(request: NamespaceRequest) -> Result<Self, ServiceError> {
        Ok(Self {
            name: namespace(request.name)?,
            description: request.description,
            policies: links(request.acls.policy_defaults, "policy")?,
            roles: links(request.acls.role_defaults, "role")?,
            meta: request.meta,
            form: written_form::new(false, request.partition)?,
        })
    }

    /// Applies the client's changes to the namespace's stored record.
    pub fn into_role(self, state: &State, mut role: Role) -> Result<Role, ServiceError> {
        let record = role.of_namespace.get_or_insert_default();
        let default = Name::default_namespace();

        role.policies = policies(&self.policies, state, &default, &role.policies)?;
        record.roles = roles(&self.roles, state, &default, &record.roles)?;
        role.description = self.description;
        record.meta = self.meta;
        Ok(role)
    }
}

pub fn namespace_entry(role: &Role, state: &State) -> NamespaceEntry {
    let of_namespace = role.of_namespace.clone().unwrap_or_default();
    let defaults = AclDefaults {
        policy_defaults: policy_links(&role.policies, state),
        role_defaults: role_links(&of_namespace.roles, state),
    };

    NamespaceEntry {
        name: role.namespace().into(),
        description: role.description.clone(),
        acls: defaults,
        tenancy: tenancy_fields(
            DEFAULT_NAMESPACE,
            &WrittenForm { names_namespace: false, ..written_form::stored(state, &AclObjectId::Role(role.id)) },
        ),
        meta: of_namespace.meta,
        deleted_at: of_namespace.deletion.map(|deletion| deletion.at.to_string()),
        create_index: role.created.0,
        modify_index: role.modified.0,
        warning: None,
    }
}

/// Returns the record of an empty namespace.
pub fn new_record(id: RoleId, name: &str) -> Role {
    Role {
        id,
        name: record_name(name),
        description: String::new(),
        policies: Vec::new(),
        service_identities: Vec::new(),
        node_identities: Vec::new(),
        of_namespace: Some(Namespace::default()),
        created: Revision::default(),
        modified: Revision::default(),
    }
}
