//! Parses and resolves the links of tokens and roles in Consul's JSON format: policies and roles by id or name, service
//! identities and node identities.

use carrack_authority::{
    State,
    acl::{
        NodeIdentity, Policy, PolicyId, Role, RoleId, ServiceIdentity,
        annotations::TemplatedPolicy,
        built_in::global_management,
        namespace::{join, split},
        policy::{GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY},
    },
    redacted::Redacted,
    spiffe::Name,
};
use carrack_base::json_fields::Fields;
use carrack_client::acl::{NODE_TEMPLATE, SERVICE_TEMPLATE};
use serde_json::Value;
use uuid::Uuid;

use super::json::policy_exists;
use crate::http::{
    error::HttpError,
    request::{authorization::service, parameters::parse_uuid},
};

/// A reference to a policy or a role, by id or name.
#[derive(Debug)]
pub(crate) enum LinkRef {
    Id(Uuid),
    Name(String),
}

/// The service and node identities of a token or a role.
#[derive(Debug, Default)]
pub(crate) struct Identities {
    services: Vec<ServiceIdentityDraft>,
    nodes: Vec<NodeIdentity>,
    /// The templated policies from which the last entries of both lists were derived.
    pub(crate) templates: Vec<TemplatedPolicy>,
}

/// A service identity with the name as the client sent it. The name may include a namespace.
#[derive(Debug)]
struct ServiceIdentityDraft {
    text: String,
    datacenters: Vec<Name>,
}

impl ServiceIdentityDraft {
    fn read(text: &str, datacenters: &[String]) -> Result<Self, HttpError> {
        // Reject an invalid name early, before the namespace is known.
        service("service", text, &Name::default_namespace())?;
        Ok(Self { text: text.to_owned(), datacenters: parse_datacenters(datacenters)? })
    }
}

/// Parses the list of links in field `name`. `kind` is `"policy"` or `"role"`.
pub(crate) fn links(fields: &mut Fields, name: &'static str, kind: &'static str) -> Result<Vec<LinkRef>, HttpError> {
    fields.list(name)?.into_iter().map(|value| link(value, kind)).collect()
}

fn link(value: Value, kind: &'static str) -> Result<LinkRef, HttpError> {
    let mut fields = Fields::from_value(if kind == "role" { "a role link" } else { "a policy link" }, value)?;
    let (id, name) = (fields.non_empty_text("ID")?, fields.non_empty_text("Name")?);
    fields.finish()?;
    match (id, name) {
        (Some(id), _) => match parse_uuid(&id) {
            Some(id) => Ok(LinkRef::Id(id)),
            None => Err(HttpError::BadRequest(format!("the ID of a {kind} link is not a UUID"))),
        },
        (None, Some(name)) => Ok(LinkRef::Name(name)),
        (None, None) => Err(HttpError::BadRequest(format!("Encountered a {kind} link with neither ID nor Name"))),
    }
}

/// Resolves references to policies or roles to ids, without duplicates. `find` returns the id for a name. A reference
/// to a deleted policy or role is dropped if it is among the existing links (`former`), so that a client can write back
/// what it read.
fn resolve_links<I: Copy + PartialEq + ToString>(
    links: &[LinkRef],
    kind: &str,
    former: &[I],
    of: impl Fn(Uuid) -> I,
    find: impl Fn(&str) -> Option<I>,
    is_there: impl Fn(I) -> bool,
) -> Result<Vec<I>, HttpError> {
    let mut found = Vec::with_capacity(links.len());
    for link in links {
        let id = match link {
            LinkRef::Id(id) => of(*id),
            LinkRef::Name(name) => {
                let unknown = || format!("No such ACL {kind} with name \"{}\"", Redacted::new(name));
                find(name).ok_or_else(|| HttpError::BadRequest(unknown()))?
            }
        };
        if !is_there(id) {
            if former.contains(&id) {
                continue;
            }
            let text = format!("No such ACL {kind} with ID \"{}\"", Redacted::new(&id.to_string()));
            return Err(HttpError::BadRequest(text));
        }
        if !found.contains(&id) {
            found.push(id);
        }
    }
    Ok(found)
}

/// Resolves policy links. Names are looked up in `namespace`.
pub(crate) fn policies(
    links: &[LinkRef],
    state: &State,
    namespace: &Name,
    former: &[PolicyId],
) -> Result<Vec<PolicyId>, HttpError> {
    let find = |name: &str| policy_named(name, state, namespace).map(|policy| policy.id);
    resolve_links(links, "policy", former, PolicyId, find, |id| policy_exists(id, state))
}

/// Resolves role links. Names are looked up in `namespace`.
pub(crate) fn roles(
    links: &[LinkRef],
    state: &State,
    namespace: &Name,
    former: &[RoleId],
) -> Result<Vec<RoleId>, HttpError> {
    let find = |name: &str| role_named(name, state, namespace).map(|role| role.id);
    let is_there = |id| state.acl().role(id).is_some_and(|role| role.of_namespace.is_none());
    resolve_links(links, "role", former, RoleId, find, is_there)
}

/// Returns the policy with this name in `namespace`.
pub(crate) fn policy_named<'a>(name: &str, state: &'a State, namespace: &Name) -> Option<&'a Policy> {
    // Consul's Go client escapes the slash twice.
    if namespace.is_default() && name.replace("%2F", "/") == GLOBAL_READ_ONLY {
        return state.policy(PolicyId::GLOBAL_READ_ONLY);
    }
    let (acl, name) = (state.acl(), stored_name(namespace, name)?);
    let built_in = (name == GLOBAL_MANAGEMENT).then(global_management);
    let exact = built_in.or_else(|| acl.policy_by_name(&name).map(|policy| &**policy));
    let all = std::iter::once(global_management()).chain(acl.policies().map(|policy| &**policy));
    exact.or_else(|| single_match(all.filter(|policy| policy.name.eq_ignore_ascii_case(&name))))
}

/// Returns the role with this name in `namespace`.
pub(crate) fn role_named<'a>(name: &str, state: &'a State, namespace: &Name) -> Option<&'a Role> {
    let (acl, name) = (state.acl(), stored_name(namespace, name)?);
    let role = acl
        .role_by_name(&name)
        .or_else(|| single_match(acl.roles().filter(|role| role.name.eq_ignore_ascii_case(&name))));
    role.filter(|role| role.of_namespace.is_none()).map(|role| &**role)
}

/// Returns the only item, or `None` if there are several. Consul matches names case-insensitively, but older carrack
/// releases allowed names that differ only in case, and an ambiguous name matches none of them.
fn single_match<T>(mut similar: impl Iterator<Item = T>) -> Option<T> {
    similar.next().filter(|_| similar.next().is_none())
}

/// Rejects a new policy name that differs from another policy's name only in case.
pub(crate) fn check_policy_name(name: &str, former: Option<&Policy>, state: &State) -> Result<(), HttpError> {
    let names = std::iter::once(GLOBAL_MANAGEMENT).chain(state.acl().policies().map(|policy| &*policy.name));
    check_similar("Policy", name, former.map(|former| &*former.name), names)
}

/// Rejects a new role name that differs from another role's name only in case.
pub(crate) fn check_role_name(name: &str, former: Option<&Role>, state: &State) -> Result<(), HttpError> {
    let names = state.acl().roles().map(|role| &*role.name);
    check_similar("Role", name, former.map(|former| &*former.name), names)
}

/// Rejects a name that differs from another only in case. An exact duplicate is left to the state machine, which
/// rejects it consistently on every server.
fn check_similar<'a>(
    kind: &str,
    name: &str,
    former: Option<&str>,
    mut names: impl Iterator<Item = &'a str>,
) -> Result<(), HttpError> {
    if former == Some(name) {
        return Ok(());
    }
    let is_similar = |other: &&str| *other != name && Some(*other) != former && other.eq_ignore_ascii_case(name);
    let Some(other) = names.find(is_similar) else { return Ok(()) };
    let other = Redacted::new(split(other).1);
    let text = format!("Invalid {kind}: A {kind} with Name \"{other}\" already exists; names are case-insensitive");
    Err(HttpError::BadRequest(text))
}

/// Returns the namespace-qualified name under which a policy or a role is stored. Returns `None` if `name` contains a
/// slash, which no valid name does.
fn stored_name(namespace: &Name, name: &str) -> Option<String> {
    (!name.contains('/')).then(|| join(namespace, name))
}

/// Parses the `Namespace` field of a request body.
pub(crate) fn namespace(fields: &mut Fields) -> Result<Option<Name>, HttpError> {
    let text = fields.non_empty_text("Namespace")?;
    let named = text.map(|text| Name::parse_namespace(&text.to_ascii_lowercase()));
    named.transpose().map_err(|error| HttpError::BadRequest(error.to_string()))
}

impl Identities {
    /// Returns the service and node identities. A service whose name includes no namespace is placed in `namespace`.
    pub(crate) fn in_namespace(self, namespace: &Name) -> Result<(Vec<ServiceIdentity>, Vec<NodeIdentity>), HttpError> {
        let services = self.services.into_iter().map(|ServiceIdentityDraft { text, datacenters }| {
            Ok(ServiceIdentity { service: service("service", &text, namespace)?, datacenters })
        });
        Ok((services.collect::<Result<_, HttpError>>()?, self.nodes))
    }
}

/// Parses `ServiceIdentities`, `NodeIdentities` and the equivalent `TemplatedPolicies`. `what` names the owning object
/// in error messages.
pub(crate) fn identities(fields: &mut Fields, what: &str) -> Result<Identities, HttpError> {
    let mut found = Identities::default();
    for value in fields.list("ServiceIdentities")? {
        let mut fields = Fields::from_value("a service identity", value)?;
        let (name, datacenters) = (fields.non_empty_text("ServiceName")?, fields.texts("Datacenters")?);
        fields.finish()?;
        let name = name.ok_or_else(|| {
            HttpError::BadRequest(format!("Service identity is missing the service name field on this {what}"))
        })?;
        found.services.push(ServiceIdentityDraft::read(&name, &datacenters)?);
    }
    for value in fields.list("NodeIdentities")? {
        let mut fields = Fields::from_value("a node identity", value)?;
        let (name, datacenter) = (fields.non_empty_text("NodeName")?, fields.non_empty_text("Datacenter")?);
        fields.finish()?;
        let lacks =
            |field: &str| HttpError::BadRequest(format!("Node identity is missing the {field} field on this {what}"));
        let (name, datacenter) =
            (name.ok_or_else(|| lacks("node name"))?, datacenter.ok_or_else(|| lacks("datacenter"))?);
        found.nodes.push(NodeIdentity {
            node: self::name("node", &name)?,
            datacenter: self::name("datacenter", &datacenter)?,
        });
    }
    for value in fields.list("TemplatedPolicies")? {
        add_template(&mut found, value)?;
    }
    Ok(found)
}

fn add_template(found: &mut Identities, value: Value) -> Result<(), HttpError> {
    let mut fields = Fields::from_value("a templated policy", value)?;
    let (template, datacenters) = (fields.non_empty_text("TemplateName")?, fields.texts("Datacenters")?);
    let mut variables = Fields::from_value("the variables of a templated policy", fields.value("TemplateVariables"))?;
    let name = variables.non_empty_text("Name")?;
    variables.finish()?;
    fields.ignore(&["TemplateID"]);
    fields.finish()?;
    let lacks = || HttpError::BadRequest("a templated policy lacks the variable Name in TemplateVariables".into());
    match template.as_deref() {
        Some(SERVICE_TEMPLATE) => {
            let draft = ServiceIdentityDraft::read(&name.ok_or_else(lacks)?, &datacenters)?;
            let name = self::name("service", split(&draft.text).1)?;
            found.templates.push(TemplatedPolicy { is_node: false, name, datacenters: draft.datacenters.clone() });
            found.services.push(draft);
        }
        Some(NODE_TEMPLATE) if datacenters.is_empty() => {
            let text = "the templated policy `builtin/node` requires Datacenters in carrack, because a node belongs to one \
                 datacenter";
            return Err(HttpError::BadRequest(text.into()));
        }
        Some(NODE_TEMPLATE) => {
            let node = self::name("node", &name.ok_or_else(lacks)?)?;
            let datacenters = parse_datacenters(&datacenters)?;
            found
                .nodes
                .extend(datacenters.iter().cloned().map(|datacenter| NodeIdentity { node: node.clone(), datacenter }));
            found.templates.push(TemplatedPolicy { is_node: true, name: node, datacenters });
        }
        Some(other) => {
            let other = Redacted::new(other);
            return Err(HttpError::NotImplemented(format!(
                "the templated policy `{other}` is not supported: only `{SERVICE_TEMPLATE}` and `{NODE_TEMPLATE}` \
                 are; write its rules as a regular policy"
            )));
        }
        None => return Err(HttpError::BadRequest("a templated policy lacks the field TemplateName".into())),
    }
    Ok(())
}

/// Parses a list of datacenter names.
pub(crate) fn parse_datacenters(datacenters: &[String]) -> Result<Vec<Name>, HttpError> {
    datacenters.iter().map(|datacenter| name("datacenter", datacenter)).collect()
}

fn name(what: &str, text: &str) -> Result<Name, HttpError> {
    Name::parse(what, text).map_err(|error| HttpError::BadRequest(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_several_names_that_are_alike_none_is_guessed() {
        assert_eq!(
            (single_match(["a"].iter()), single_match(["a", "A"].iter()), single_match([""; 0].iter())),
            (Some(&"a"), None, None)
        );
    }
}
