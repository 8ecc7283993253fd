//! Protobuf conversions for the ACL tokens, policies and roles that are replicated between datacenters.

use std::sync::Arc;

use bytes::Bytes;
use carrack_authority::{
    access::acl::{
        AccessorId, Namespace, NodeIdentity, Policy, PolicyId, Role, RoleId, Rule, ServiceIdentity, Token,
        namespace::Deletion,
        rules::{Access, NamePattern, Resource, Scope},
    },
    id::{Digest, Revision},
    spiffe::Name,
    time::Timestamp,
};

use super::{
    MalformedMessage, malformed_field, name_from_wire, names, service_from_wire, uuid_from_wire, uuid_to_wire,
    uuids_from_wire,
};
use crate::wan;

pub(super) fn policy_to_wire(policy: &Policy) -> wan::Policy {
    wan::Policy {
        id: uuid_to_wire(policy.id.0),
        name: policy.name.clone(),
        description: policy.description.clone(),
        source: policy.source.clone(),
        rules: policy.rules.iter().map(rule_to_wire).collect(),
        datacenters: policy.datacenters.iter().map(Name::to_string).collect(),
    }
}

pub(super) fn policy_from_wire(policy: wan::Policy) -> Result<Policy, MalformedMessage> {
    let rules = policy.rules.into_iter().map(rule_from_wire).collect::<Result<Arc<[Rule]>, _>>()?;
    Ok(Policy {
        id: PolicyId(uuid_from_wire("policy", &policy.id)?),
        name: policy.name,
        description: policy.description,
        source: policy.source,
        rules,
        datacenters: names("policy", &policy.datacenters)?,
        created: Revision(0),
        modified: Revision(0),
    })
}

const RESOURCES: [(Resource, &str); 17] = [
    (Resource::Acl, "acl"),
    (Resource::Agent, "agent"),
    (Resource::Audit, "audit"),
    (Resource::Event, "event"),
    (Resource::Identity, "identity"),
    (Resource::IdentityIntention, "identity_intention"),
    (Resource::Intention, "intention"),
    (Resource::Key, "key"),
    (Resource::Keyring, "keyring"),
    (Resource::Mesh, "mesh"),
    (Resource::Namespace, "namespace"),
    (Resource::Node, "node"),
    (Resource::Operator, "operator"),
    (Resource::Peering, "peering"),
    (Resource::Query, "query"),
    (Resource::Service, "service"),
    (Resource::Session, "session"),
];
const ACCESSES: [Access; 4] = [Access::Deny, Access::Read, Access::List, Access::Write];

pub(in crate::convert) fn rule_to_wire(rule: &Rule) -> wan::Rule {
    let resource = RESOURCES.iter().find(|(resource, _)| *resource == rule.resource).map_or("", |(_, name)| name);
    let scope = match &rule.scope {
        Scope::All => wan::rule::Scope::All(true),
        Scope::Exact(name) => wan::rule::Scope::Exact(name.clone()),
        Scope::Prefix(prefix) => wan::rule::Scope::Prefix(prefix.clone()),
        Scope::In { namespaces, names } => wan::rule::Scope::Within(wan::Within {
            namespaces: Some(names_to_wire(namespaces)),
            names: Some(names_to_wire(names)),
        }),
    };
    wan::Rule { resource: resource.into(), scope: Some(scope), access: rule.access.to_string() }
}

pub(in crate::convert) fn rule_from_wire(rule: wan::Rule) -> Result<Rule, MalformedMessage> {
    let resource = RESOURCES.iter().find(|(_, name)| *name == rule.resource).map(|(resource, _)| *resource);
    let access = ACCESSES.into_iter().find(|access| access.to_string() == rule.access);

    Ok(Rule {
        resource: resource
            .ok_or_else(|| malformed_field("rule", format!("unknown resource `{}`", rule.resource.escape_debug())))?,
        scope: match rule.scope {
            Some(wan::rule::Scope::All(_)) => Scope::All,
            Some(wan::rule::Scope::Exact(name)) => Scope::Exact(name),
            Some(wan::rule::Scope::Prefix(prefix)) => Scope::Prefix(prefix),
            Some(wan::rule::Scope::Within(within)) => {
                Scope::In { namespaces: names_from_rule(within.namespaces)?, names: names_from_rule(within.names)? }
            }
            None => return Err(malformed_field("rule", "the scope is missing")),
        },
        access: access
            .ok_or_else(|| malformed_field("rule", format!("unknown access level `{}`", rule.access.escape_debug())))?,
    })
}

fn names_to_wire(names: &NamePattern) -> wan::Names {
    let names = match names {
        NamePattern::Exact(name) => wan::names::Names::Exact(name.clone()),
        NamePattern::Prefix(prefix) => wan::names::Names::Prefix(prefix.clone()),
    };
    wan::Names { names: Some(names) }
}

fn names_from_rule(names: Option<wan::Names>) -> Result<NamePattern, MalformedMessage> {
    match names.and_then(|names| names.names) {
        Some(wan::names::Names::Exact(name)) => Ok(NamePattern::Exact(name)),
        Some(wan::names::Names::Prefix(prefix)) => Ok(NamePattern::Prefix(prefix)),
        None => Err(malformed_field("rule", "the namespace scope lacks an exact name or a prefix to match")),
    }
}

pub(super) fn token_to_wire(token: &Token) -> wan::Token {
    wan::Token {
        accessor: uuid_to_wire(token.accessor.0),
        secret_digest: Bytes::copy_from_slice(&token.secret.0),
        description: token.description.clone(),
        policies: token.policies.iter().map(|id| uuid_to_wire(id.0)).collect(),
        service_identities: token.service_identities.iter().map(service_to_wire).collect(),
        node_identities: token.node_identities.iter().map(node_to_wire).collect(),
        expires_at_ms: token.expires_at.map(|time| time.0),
        created_at_ms: token.created_at.0,
        roles: token.roles.iter().map(|id| uuid_to_wire(id.0)).collect(),
        auth_method: token.auth_method.as_ref().map(Name::to_string).unwrap_or_default(),
    }
}

pub(super) fn token_from_wire(token: wan::Token) -> Result<Token, MalformedMessage> {
    let secret =
        <[u8; 32]>::try_from(&*token.secret_digest).map_err(|error| malformed_field("token secret digest", error))?;

    Ok(Token {
        accessor: AccessorId(uuid_from_wire("token", &token.accessor)?),
        secret: Digest(secret),
        description: token.description,
        policies: uuids_from_wire("policy of a token", &token.policies)?.into_iter().map(PolicyId).collect(),
        service_identities: token.service_identities.iter().map(identity_from_wire).collect::<Result<_, _>>()?,
        node_identities: token.node_identities.iter().map(node_from_wire).collect::<Result<_, _>>()?,
        roles: uuids_from_wire("role of a token", &token.roles)?.into_iter().map(RoleId).collect(),
        auth_method: match token.auth_method.as_str() {
            "" => None,
            method => Some(name_from_wire("auth method", method)?),
        },
        is_local: false,
        expires_at: token.expires_at_ms.map(Timestamp),
        created_at: Timestamp(token.created_at_ms),
        created: Revision(0),
        modified: Revision(0),
    })
}

pub(super) fn role_to_wire(role: &Role) -> wan::Role {
    wan::Role {
        id: uuid_to_wire(role.id.0),
        name: role.name.clone(),
        description: role.description.clone(),
        policies: role.policies.iter().map(|id| uuid_to_wire(id.0)).collect(),
        service_identities: role.service_identities.iter().map(service_to_wire).collect(),
        node_identities: role.node_identities.iter().map(node_to_wire).collect(),
        namespace: role.of_namespace.as_ref().map(namespace_to_wire),
    }
}

fn namespace_to_wire(namespace: &Namespace) -> wan::Namespace {
    let pair = |(key, value): (&String, &String)| wan::MetaPair { key: key.clone(), value: value.clone() };
    wan::Namespace {
        roles: namespace.roles.iter().map(|id| uuid_to_wire(id.0)).collect(),
        meta: namespace.meta.iter().map(pair).collect(),
        deletion: namespace.deletion.as_ref().map(|deletion| wan::Deletion {
            at_ms: deletion.at.0,
            unconfirmed: deletion.unconfirmed.iter().map(Name::to_string).collect(),
            free_at_ms: deletion.free_at.map(|time| time.0),
        }),
    }
}

fn namespace_from_wire(namespace: &wan::Namespace) -> Result<Namespace, MalformedMessage> {
    let deletion = namespace.deletion.as_ref().map(|deletion| {
        Ok(Deletion {
            at: Timestamp(deletion.at_ms),
            unconfirmed: names("datacenter", &deletion.unconfirmed)?.into_iter().collect(),
            free_at: deletion.free_at_ms.map(Timestamp),
        })
    });

    Ok(Namespace {
        roles: uuids_from_wire("role of a namespace", &namespace.roles)?.into_iter().map(RoleId).collect(),
        meta: namespace.meta.iter().map(|pair| (pair.key.clone(), pair.value.clone())).collect(),
        deletion: deletion.transpose()?,
    })
}

pub(super) fn role_from_wire(role: &wan::Role) -> Result<Role, MalformedMessage> {
    Ok(Role {
        id: RoleId(uuid_from_wire("role", &role.id)?),
        name: role.name.clone(),
        description: role.description.clone(),
        policies: uuids_from_wire("policy of a role", &role.policies)?.into_iter().map(PolicyId).collect(),
        service_identities: role.service_identities.iter().map(identity_from_wire).collect::<Result<_, _>>()?,
        node_identities: role.node_identities.iter().map(node_from_wire).collect::<Result<_, _>>()?,
        of_namespace: role.namespace.as_ref().map(namespace_from_wire).transpose()?,
        created: Revision(0),
        modified: Revision(0),
    })
}

fn service_to_wire(identity: &ServiceIdentity) -> wan::ServiceIdentity {
    let datacenters = identity.datacenters.iter().map(Name::to_string).collect();
    wan::ServiceIdentity { service: identity.service.to_string(), datacenters }
}

fn identity_from_wire(identity: &wan::ServiceIdentity) -> Result<ServiceIdentity, MalformedMessage> {
    let service = service_from_wire("service identity", &identity.service)?;
    Ok(ServiceIdentity { service, datacenters: names("service identity", &identity.datacenters)? })
}

fn node_to_wire(identity: &NodeIdentity) -> wan::NodeIdentity {
    wan::NodeIdentity { node: identity.node.to_string(), datacenter: identity.datacenter.to_string() }
}

fn node_from_wire(identity: &wan::NodeIdentity) -> Result<NodeIdentity, MalformedMessage> {
    let node = name_from_wire("node identity", &identity.node)?;
    Ok(NodeIdentity { node, datacenter: name_from_wire("node identity", &identity.datacenter)? })
}
