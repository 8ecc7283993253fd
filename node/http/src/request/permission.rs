//! The permission that a request needs, and Consul's wording of its denial, which Consul clients match on.

use carrack_authority::{
    access::{
        acl::{AccessorId, policy::GLOBAL_MANAGEMENT, resolve::Authorizer},
        intention::Party,
    },
    spiffe::Name,
    text::redacted::Redacted,
};

use crate::error::HttpError;

/// A permission on a specific resource. Resources are identified by parsed names, never by raw text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredPermission<'a> {
    /// Any valid token.
    AnyToken,
    /// `service:read`
    ServiceRead(&'a Name),
    /// `service:write`
    ServiceWrite(&'a Name),
    /// `intention:read`
    IntentionRead(&'a Party),
    /// `intention:write`
    IntentionWrite(&'a Party),
    /// `node:write`
    NodeWrite(&'a Name),
    /// `query:read` on a prepared query's name. An unnamed query matches the rules for the empty name.
    QueryRead(Option<&'a Name>),
    /// Like [`Self::QueryRead`], with write access.
    QueryWrite(Option<&'a Name>),
    /// `query:write` on every name that a template with this name matches.
    TemplateWrite(Option<&'a Name>),
    /// `operator:read`
    OperatorRead,
    /// `operator:write`
    OperatorWrite,
    /// `acl:read` in a namespace.
    AclRead(&'a Name),
    /// `acl:read` in at least one namespace. A listing includes only the namespaces in which the caller has that
    /// permission.
    AclReadAnyNamespace,
    /// `acl:write` in a namespace.
    AclWrite(&'a Name),
    /// Permission to read a namespace.
    NamespaceRead(&'a Name),
    /// Permission to create, update and delete a namespace.
    NamespaceWrite(&'a Name),
    /// `agent:read`
    AgentRead(&'a Name),
    /// `audit:read`
    AuditRead,
    /// The `global-management` policy, without a rule that denies `operator:write` or `acl:write`.
    Management,
}

impl<'a> RequiredPermission<'a> {
    /// Returns the permission's name as it appears in Consul's error messages, and the resource that it applies to.
    fn name_and_resource(self) -> (&'static str, Option<&'a str>) {
        match self {
            Self::AnyToken => ("", None),
            Self::ServiceRead(service) => ("service:read", Some(service.as_str())),
            Self::ServiceWrite(service) => ("service:write", Some(service.as_str())),
            Self::IntentionRead(destination) => ("intention:read", Some(resource_name(destination))),
            Self::IntentionWrite(destination) => ("intention:write", Some(resource_name(destination))),
            Self::QueryRead(name) => ("query:read", Some(name.map_or("", Name::as_str))),
            Self::QueryWrite(name) => ("query:write", Some(name.map_or("", Name::as_str))),
            Self::NodeWrite(node) => ("node:write", Some(node.as_str())),
            Self::TemplateWrite(name) => ("query_prefix:write", Some(name.map_or("", Name::as_str))),
            Self::OperatorRead => ("operator:read", None),
            Self::OperatorWrite => ("operator:write", None),
            Self::AclReadAnyNamespace => ("acl:read", None),
            Self::AclRead(namespace) => ("acl:read", Some(namespace.as_str()).filter(|_| !namespace.is_default())),
            Self::AclWrite(namespace) => ("acl:write", Some(namespace.as_str()).filter(|_| !namespace.is_default())),
            Self::NamespaceRead(namespace) => ("namespace:read", Some(namespace.as_str())),
            Self::NamespaceWrite(namespace) => ("namespace:write", Some(namespace.as_str())),
            Self::AgentRead(node) => ("agent:read", Some(node.as_str())),
            Self::AuditRead => ("audit:read", None),
            Self::Management => (GLOBAL_MANAGEMENT, None),
        }
    }

    fn is_granted(self, authorizer: &Authorizer) -> bool {
        match self {
            Self::AnyToken => true,
            Self::ServiceRead(service) => authorizer.service_read(service),
            Self::ServiceWrite(service) => authorizer.service_write(service),
            Self::IntentionRead(destination) => authorizer.intention_read(destination),
            Self::IntentionWrite(destination) => authorizer.intention_write(destination),
            Self::QueryRead(name) => authorizer.query_read(name.map_or("", Name::as_str)),
            Self::QueryWrite(name) => authorizer.query_write(name.map_or("", Name::as_str)),
            Self::NodeWrite(node) => authorizer.node_write(node),
            Self::TemplateWrite(name) => authorizer.query_write_prefix(name.map_or("", Name::as_str)),
            Self::OperatorRead => authorizer.operator_read(),
            Self::OperatorWrite => authorizer.operator_write(),
            Self::AclRead(namespace) => authorizer.acl_read(namespace),
            Self::AclReadAnyNamespace => authorizer.acl_read_somewhere(),
            Self::AclWrite(namespace) => authorizer.acl_write(namespace),
            Self::NamespaceRead(namespace) => authorizer.namespace_read(namespace),
            Self::NamespaceWrite(namespace) => authorizer.namespace_write(namespace),
            Self::AgentRead(node) => authorizer.agent_read(node),
            Self::AuditRead => authorizer.audit_read(),
            Self::Management => {
                authorizer.is_management()
                    && authorizer.operator_write()
                    && authorizer.acl_write(&Name::default_namespace())
            }
        }
    }

    /// Returns an error if the token lacks this permission.
    pub fn check(self, accessor: AccessorId, authorizer: &Authorizer) -> Result<(), HttpError> {
        if self.is_granted(authorizer) { Ok(()) } else { Err(self.refusal(Some((accessor, authorizer)))) }
    }

    /// Builds the permission-denied error for a token, or for an anonymous caller if `token` is `None`.
    pub fn refusal(self, token: Option<(AccessorId, &Authorizer)>) -> HttpError {
        if self == Self::AnyToken {
            return HttpError::PermissionDenied("anonymous token: this request requires a token".into());
        }

        let subject = match token {
            None | Some((AccessorId::ANONYMOUS, _)) => "anonymous token".into(),
            Some((accessor, _)) => format!("token with AccessorID '{accessor}'"),
        };

        let (permission, resource) = self.name_and_resource();
        let is_service = matches!(
            self,
            Self::ServiceRead(_) | Self::ServiceWrite(_) | Self::IntentionRead(_) | Self::IntentionWrite(_)
        );
        let qualifier =
            |resource| token.filter(|_| is_service).map_or("", |(_, authorizer)| authorizer.qualifier(resource));
        let resource = resource
            .map(|resource| format!(" on \"{}{}\"", qualifier(resource), Redacted::new(resource)))
            .unwrap_or_default();

        HttpError::PermissionDenied(format!("{subject} lacks permission '{permission}'{resource}"))
    }
}

/// A port has the permissions of its service.
fn resource_name(destination: &Party) -> &str {
    destination.service().map_or(destination.as_str(), Name::as_str)
}
