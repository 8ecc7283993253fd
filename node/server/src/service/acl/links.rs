//! Parses and resolves the links of tokens and roles in Consul's JSON format: policies and roles by id or name, service
//! identities and node identities.

use carrack_authority::{
    State,
    access::acl::{
        NodeIdentity, Policy, PolicyId, Role, RoleId, ServiceIdentity,
        annotations::TemplatedPolicy,
        built_in::global_management,
        namespace::{join, split},
        policy::{GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY},
    },
    spiffe::Name,
    text::redacted::Redacted,
};
use carrack_base::identifiers::parse_uuid;
use carrack_client::acl::{
    IdentityFields, Link, NODE_TEMPLATE, SERVICE_TEMPLATE, ServiceIdentityEntry, TemplatedPolicyEntry,
};
use uuid::Uuid;

use super::entries::policy_exists;
use crate::service::{ServiceError, parse_service};

/// A reference to a policy or a role, by id or name.
#[derive(Debug)]
pub enum LinkRef {
    Id(Uuid),
    Name(String),
}

/// The service and node identities of a token or a role.
#[derive(Debug, Default)]
pub struct Identities {
    services: Vec<ServiceIdentityDraft>,
    nodes: Vec<NodeIdentity>,
    /// The templated policies from which the last entries of both lists were derived.
    pub templates: Vec<TemplatedPolicy>,
}

/// A service identity with the name as the client sent it. The name may include a namespace.
#[derive(Debug)]
struct ServiceIdentityDraft {
    text: String,
    datacenters: Vec<Name>,
}

impl ServiceIdentityDraft {
    fn read(text: &str, datacenters: &[String]) -> Result<Self, ServiceError> {
        // Reject an invalid name early, before the namespace is known.
        parse_service("service", text, &Name::default_namespace())?;
        Ok(Self { text: text.to_owned(), datacenters: parse_datacenters(datacenters)? })
    }
}

/// Parses a list of links. `kind` is `"policy"` or `"role"`.
pub fn links(links: Vec<Link>, kind: &str) -> Result<Vec<LinkRef>, ServiceError> {
    links.into_iter().map(|entry| link(entry, kind)).collect()
}

fn link(link: Link, kind: &str) -> Result<LinkRef, ServiceError> {
    match (non_empty(link.id), non_empty(link.name)) {
        (Some(id), _) => match parse_uuid(&id) {
            Some(id) => Ok(LinkRef::Id(id)),
            None => Err(ServiceError::Invalid(format!("the ID of a {kind} link is not a UUID"))),
        },
        (None, Some(name)) => Ok(LinkRef::Name(name)),
        (None, None) => Err(ServiceError::Invalid(format!("Encountered a {kind} link with neither ID nor Name"))),
    }
}

/// Resolves references to policies or roles to ids, without duplicates. `find` returns the id for a name. A reference
/// to a deleted policy or role is dropped if it is among the existing links (`former`), so that a client can write back
/// what it read.
fn resolve_links<I: Copy + PartialEq + ToString>(
    links: &[LinkRef],
    kind: &str,
    former: &[I],
    to_id: impl Fn(Uuid) -> I,
    find: impl Fn(&str) -> Option<I>,
    exists: impl Fn(I) -> bool,
) -> Result<Vec<I>, ServiceError> {
    let mut ids = Vec::with_capacity(links.len());
    for link in links {
        let id = match link {
            LinkRef::Id(id) => to_id(*id),
            LinkRef::Name(name) => {
                let unknown = || format!("No such ACL {kind} with name \"{}\"", Redacted::new(name));
                find(name).ok_or_else(|| ServiceError::Invalid(unknown()))?
            }
        };

        if !exists(id) {
            if former.contains(&id) {
                continue;
            }
            let text = format!("No such ACL {kind} with ID \"{}\"", Redacted::new(&id.to_string()));
            return Err(ServiceError::Invalid(text));
        }

        if !ids.contains(&id) {
            ids.push(id);
        }
    }
    Ok(ids)
}

/// Resolves policy links. Names are looked up in `namespace`.
pub fn policies(
    links: &[LinkRef],
    state: &State,
    namespace: &Name,
    former: &[PolicyId],
) -> Result<Vec<PolicyId>, ServiceError> {
    let find = |name: &str| policy_named(name, state, namespace).map(|policy| policy.id);
    resolve_links(links, "policy", former, PolicyId, find, |id| policy_exists(id, state))
}

/// Resolves role links. Names are looked up in `namespace`.
pub fn roles(
    links: &[LinkRef],
    state: &State,
    namespace: &Name,
    former: &[RoleId],
) -> Result<Vec<RoleId>, ServiceError> {
    let find = |name: &str| role_named(name, state, namespace).map(|role| role.id);
    let exists = |id| state.access().acl().role(id).is_some_and(|role| role.of_namespace.is_none());
    resolve_links(links, "role", former, RoleId, find, exists)
}

/// Returns the policy with this name in `namespace`.
pub fn policy_named<'a>(name: &str, state: &'a State, namespace: &Name) -> Option<&'a Policy> {
    // Consul's Go client escapes the slash twice.
    if namespace.is_default() && name.replace("%2F", "/") == GLOBAL_READ_ONLY {
        return state.access().policy(state.cluster(), PolicyId::GLOBAL_READ_ONLY);
    }

    let acl = state.access().acl();
    let name = stored_name(namespace, name)?;
    let built_in = (name == GLOBAL_MANAGEMENT).then(global_management);
    let exact = built_in.or_else(|| acl.policy_by_name(&name).map(|policy| &**policy));

    let all = std::iter::once(global_management()).chain(acl.policies().map(|policy| &**policy));
    exact.or_else(|| single_match(all.filter(|policy| policy.name.eq_ignore_ascii_case(&name))))
}

/// Returns the role with this name in `namespace`.
pub fn role_named<'a>(name: &str, state: &'a State, namespace: &Name) -> Option<&'a Role> {
    let acl = state.access().acl();
    let name = stored_name(namespace, name)?;
    let role = acl
        .role_by_name(&name)
        .or_else(|| single_match(acl.roles().filter(|role| role.name.eq_ignore_ascii_case(&name))));
    role.filter(|role| role.of_namespace.is_none()).map(|role| &**role)
}

/// Returns the only item, or `None` if there are several. Consul matches names case-insensitively, but a stored state
/// can have names that differ only in case, and an ambiguous name matches none of them.
fn single_match<T>(mut similar: impl Iterator<Item = T>) -> Option<T> {
    similar.next().filter(|_| similar.next().is_none())
}

/// Rejects a new policy name that differs from another policy's name only in case.
pub fn check_policy_name(name: &str, former: Option<&Policy>, state: &State) -> Result<(), ServiceError> {
    let names = std::iter::once(GLOBAL_MANAGEMENT).chain(state.access().acl().policies().map(|policy| &*policy.name));
    check_similar("Policy", name, former.map(|former| &*former.name), names)
}

/// Rejects a new role name that differs from another role's name only in case.
pub fn check_role_name(name: &str, former: Option<&Role>, state: &State) -> Result<(), ServiceError> {
    let names = state.access().acl().roles().map(|role| &*role.name);
    check_similar("Role", name, former.map(|former| &*former.name), names)
}

/// Rejects a name that differs from another only in case. An exact duplicate is left to the state machine, which
/// rejects it consistently on every server.
fn check_similar<'a>(
    kind: &str,
    name: &str,
    former: Option<&str>,
    mut names: impl Iterator<Item = &'a str>,
) -> Result<(), ServiceError> {
    if former == Some(name) {
        return Ok(());
    }

    let is_similar = |other: &&str| *other != name && Some(*other) != former && other.eq_ignore_ascii_case(name);
    let Some(other) = names.find(is_similar) else { return Ok(()) };

    let other = Redacted::new(split(other).1);
    let text = format!("Invalid {kind}: A {kind} with Name \"{other}\" already exists; names are case-insensitive");
    Err(ServiceError::Invalid(text))
}

/// Returns the namespace-qualified name under which a policy or a role is stored. Returns `None` if `name` contains a
/// slash, which no valid name does.
fn stored_name(namespace: &Name, name: &str) -> Option<String> {
    (!name.contains('/')).then(|| join(namespace, name))
}

/// Parses the `Namespace` field of a request body.
pub fn namespace(text: Option<String>) -> Result<Option<Name>, ServiceError> {
    let named = text.map(|text| Name::parse_namespace(&text.to_ascii_lowercase()));
    named.transpose().map_err(|error| ServiceError::Invalid(error.to_string()))
}

impl Identities {
    /// Returns the service and node identities. A service whose name includes no namespace is placed in `namespace`.
    pub fn in_namespace(self, namespace: &Name) -> Result<(Vec<ServiceIdentity>, Vec<NodeIdentity>), ServiceError> {
        let services = self.services.into_iter().map(|ServiceIdentityDraft { text, datacenters }| {
            Ok(ServiceIdentity { service: parse_service("service", &text, namespace)?, datacenters })
        });
        Ok((services.collect::<Result<_, ServiceError>>()?, self.nodes))
    }
}

/// Parses `ServiceIdentities`, `NodeIdentities` and the equivalent `TemplatedPolicies`. `what` names the owning object
/// in error messages.
pub fn identities(fields: IdentityFields, what: &str) -> Result<Identities, ServiceError> {
    let mut parsed = Identities::default();

    for ServiceIdentityEntry { service_name, datacenters } in fields.service_identities {
        let name = non_empty(service_name).ok_or_else(|| {
            ServiceError::Invalid(format!("Service identity is missing the service name field on this {what}"))
        })?;
        parsed.services.push(ServiceIdentityDraft::read(&name, &datacenters)?);
    }

    for identity in fields.node_identities {
        let missing =
            |field: &str| ServiceError::Invalid(format!("Node identity is missing the {field} field on this {what}"));
        let name = non_empty(identity.node_name).ok_or_else(|| missing("node name"))?;
        let datacenter = non_empty(identity.datacenter).ok_or_else(|| missing("datacenter"))?;
        parsed.nodes.push(NodeIdentity {
            node: self::name("node", &name)?,
            datacenter: self::name("datacenter", &datacenter)?,
        });
    }

    for template in fields.templated_policies {
        add_template(&mut parsed, template)?;
    }
    Ok(parsed)
}

fn add_template(parsed: &mut Identities, entry: TemplatedPolicyEntry) -> Result<(), ServiceError> {
    let template = non_empty(entry.template_name);
    let name = non_empty(entry.template_variables.name);
    let datacenters = entry.datacenters;
    let missing = || ServiceError::Invalid("a templated policy lacks the variable Name in TemplateVariables".into());

    match template.as_deref() {
        Some(SERVICE_TEMPLATE) => {
            let draft = ServiceIdentityDraft::read(&name.ok_or_else(missing)?, &datacenters)?;
            let name = self::name("service", split(&draft.text).1)?;
            parsed.templates.push(TemplatedPolicy { is_node: false, name, datacenters: draft.datacenters.clone() });
            parsed.services.push(draft);
        }
        Some(NODE_TEMPLATE) if datacenters.is_empty() => {
            let text = "the templated policy `builtin/node` requires Datacenters in carrack, because a node belongs to one \
                 datacenter";
            return Err(ServiceError::Invalid(text.into()));
        }
        Some(NODE_TEMPLATE) => {
            let node = self::name("node", &name.ok_or_else(missing)?)?;
            let datacenters = parse_datacenters(&datacenters)?;
            parsed
                .nodes
                .extend(datacenters.iter().cloned().map(|datacenter| NodeIdentity { node: node.clone(), datacenter }));
            parsed.templates.push(TemplatedPolicy { is_node: true, name: node, datacenters });
        }
        Some(other) => {
            let other = Redacted::new(other);
            return Err(ServiceError::Unsupported(format!(
                "the templated policy `{other}` is not supported: only `{SERVICE_TEMPLATE}` and `{NODE_TEMPLATE}` \
                 are; write its rules as a regular policy"
            )));
        }
        None => return Err(ServiceError::Invalid("a templated policy lacks the field TemplateName".into())),
    }
    Ok(())
}

/// Parses a list of datacenter names.
pub fn parse_datacenters(datacenters: &[String]) -> Result<Vec<Name>, ServiceError> {
    datacenters.iter().map(|datacenter| name("datacenter", datacenter)).collect()
}

fn name(what: &str, text: &str) -> Result<Name, ServiceError> {
    Name::parse(what, text).map_err(|error| ServiceError::Invalid(error.to_string()))
}

pub fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_name_matches_nothing() {
        assert_eq!(
            (single_match(["a"].iter()), single_match(["a", "A"].iter()), single_match([""; 0].iter())),
            (Some(&"a"), None, None)
        );
    }
}
