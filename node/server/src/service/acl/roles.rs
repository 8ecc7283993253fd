//! Validates requests for roles, and renders stored roles.

use carrack_authority::{
    State,
    access::acl::{
        PolicyId, Role, RoleId,
        annotations::{AclObjectId, WrittenForm},
        namespace::{join, split},
    },
    id::Revision,
    spiffe::{DEFAULT_NAMESPACE, Name},
};
use carrack_client::acl::{IdentityFields, RoleEntry, RoleRequest};

use super::{
    entries::{content_hash, policy_links},
    links::{self, Identities, LinkRef, identities, links, policies},
    policies::check_name,
    written_form::{self, identity_fields, restore_templates, tenancy_fields},
};
use crate::service::{ServiceError, parse_id};

pub fn role_entry(role: &Role, state: &State) -> RoleEntry {
    let form = written_form::stored(state, &AclObjectId::Role(role.id));
    let mut entry = RoleEntry {
        id: role.id.to_string(),
        name: split(&role.name).1.into(),
        description: role.description.clone(),
        tenancy: tenancy_fields(role.namespace(), &form),
        policies: policy_links(&role.policies, state),
        identities: identity_fields(&role.service_identities, &role.node_identities),
        hash: String::new(),
        create_index: role.created.0,
        modify_index: role.modified.0,
    };

    let texts = (&entry.name, &entry.description);
    entry.hash = content_hash(&(
        texts,
        &entry.policies,
        &entry.identities.service_identities,
        &entry.identities.node_identities,
    ));

    restore_templates(&mut entry.identities, &form.templates);
    entry
}

/// A role as parsed from a request body.
pub struct RoleDraft {
    pub id: Option<RoleId>,
    pub namespace: Option<Name>,
    name: String,
    description: String,
    policies: Vec<LinkRef>,
    identities: Identities,
    pub form: WrittenForm,
}

impl RoleDraft {
    pub fn new(request: RoleRequest) -> Result<Self, ServiceError> {
        let RoleRequest { service_identities, node_identities, templated_policies, .. } = request;
        let identities =
            identities(IdentityFields { service_identities, node_identities, templated_policies }, "role")?;
        let form = written_form::new(request.namespace.as_deref() == Some(DEFAULT_NAMESPACE), request.partition)?;
        check_name("Role", &request.name)?;

        Ok(Self {
            form: WrittenForm { templates: identities.templates.clone(), ..form },
            id: request.id.map(|id| parse_id("role's ID", &id).map(RoleId)).transpose()?,
            namespace: links::namespace(request.namespace)?,
            name: request.name,
            description: request.description,
            policies: links(request.policies, "policy")?,
            identities,
        })
    }

    pub fn into_role(
        self,
        state: &State,
        namespace: &Name,
        former: &[PolicyId],
        complete: impl FnOnce(Role) -> Role,
    ) -> Result<Role, ServiceError> {
        let (service_identities, node_identities) = self.identities.in_namespace(namespace)?;
        Ok(complete(Role {
            id: RoleId(uuid::Uuid::nil()),
            policies: policies(&self.policies, state, namespace, former)?,
            name: join(namespace, &self.name),
            description: self.description,
            service_identities,
            node_identities,
            of_namespace: None,
            created: Revision::default(),
            modified: Revision::default(),
        }))
    }
}
