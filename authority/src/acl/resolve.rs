//! What a token may do: the decision over its rules, as Consul takes it.
//!
//! The rule of the exact name decides, else that of the longest prefix; among rules of the same scope deny beats write, write beats list,
//! list beats read. No rule: denied. Rules for one namespace come before those for many, and a token's own before what all in its namespace
//! have. The order of policies and of rules never matters. Rules about intentions have no letter case, as their destinations have none.
//! Only names that were read can be asked about: a right on the text of a path would be another one than on what is done there.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    AccessorId,
    rules::{Access, Names, Resource, Rule, Scope},
};
use crate::{
    intention::Party,
    redacted::Given,
    spiffe::{DEFAULT_NAMESPACE, Name, SpiffePath},
};

/// What Consul appends to a service's name for its sidecar.
const SIDECAR_SUFFIX: &str = "-sidecar-proxy";

/// A permission that a token lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lacks<'a> {
    /// As Consul names it.
    pub permission: &'static str,
    /// What it would be on.
    pub on: &'a Name,
    /// Printed before the name; see [`Authorizer::qualifier`].
    qualifier: &'static str,
}

impl Lacks<'_> {
    /// Consul's sentence, without its beginning `Permission denied`.
    pub fn of(self, accessor: AccessorId) -> String {
        let Self { permission, on, qualifier } = self;
        let on = Given::new(on.as_str());
        format!("token with AccessorID '{accessor}' lacks permission '{permission}' on \"{qualifier}{on}\"")
    }
}

/// What one token may do.
#[derive(Clone, Debug, Default)]
pub struct Authorizer {
    is_management: bool,
    policies: Vec<Arc<[Rule]>>,
    services: Vec<Name>,
    nodes: Vec<Name>,
    /// What every token of its namespace may do.
    defaults: Option<Arc<Self>>,
}

impl Authorizer {
    /// Everything is allowed.
    pub fn management() -> Self {
        Self::default().with_management()
    }

    /// The same beside `global-management`, which allows everything that no rule of another policy denies.
    pub const fn with_management(mut self) -> Self {
        self.is_management = true;
        self
    }

    /// What the rules of these policies, being these services and being these nodes allow; nothing else is.
    pub fn new(
        policies: impl IntoIterator<Item = Arc<[Rule]>>,
        services: impl IntoIterator<Item = Name>,
        nodes: impl IntoIterator<Item = Name>,
    ) -> Self {
        Self {
            is_management: false,
            policies: policies.into_iter().collect(),
            services: services.into_iter().collect(),
            nodes: nodes.into_iter().collect(),
            defaults: None,
        }
    }

    /// The same with what counts where this says nothing.
    pub fn with_defaults(mut self, defaults: Self) -> Self {
        self.defaults = Some(Arc::new(defaults));
        self
    }

    /// What counts where its own rules say nothing.
    pub fn defaults(&self) -> Option<&Self> {
        self.defaults.as_deref()
    }

    /// Whether everything is allowed that no rule denies.
    pub const fn is_management(&self) -> bool {
        self.is_management
    }

    /// Whether it allows anything at all.
    pub fn allows_something(&self) -> bool {
        let is_anybody = !self.services.is_empty() || !self.nodes.is_empty();
        let allows = |rule: &Rule| rule.access != Access::Deny;
        self.is_management
            || is_anybody
            || self.rules().any(allows)
            || self.defaults().is_some_and(Self::allows_something)
    }

    /// The rules of its policies.
    pub fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.policies.iter().flat_map(|policy| policy.iter())
    }

    /// The services that it may be.
    pub fn services(&self) -> &[Name] {
        &self.services
    }

    /// The nodes that it may be.
    pub fn nodes(&self) -> &[Name] {
        &self.nodes
    }

    /// Whether a service may be seen.
    pub fn service_read(&self, name: &Name) -> bool {
        self.allows(Resource::Service, name.namespace(), name.local(), Access::Read)
    }

    /// Whether a service may be registered, and be.
    pub fn service_write(&self, name: &Name) -> bool {
        self.allows(Resource::Service, name.namespace(), name.local(), Access::Write)
    }

    /// Whether the intentions of a destination may be seen; of `*`: those of any.
    pub fn intention_read(&self, destination: &Party) -> bool {
        match destination {
            Party::Service(name) => self.allows(Resource::Intention, name.namespace(), name.local(), Access::Read),
            // No rule names one.
            Party::Account(_) | Party::Foreign(_) => self.allows_all(Resource::Intention, Region::Every, Access::Read),
            wide => self.allows_any(Resource::Intention, Region::of(wide), Access::Read),
        }
    }

    /// Whether the intentions of a destination may be written; of `*`: those of all.
    pub fn intention_write(&self, destination: &Party) -> bool {
        match destination {
            Party::Service(name) => self.allows(Resource::Intention, name.namespace(), name.local(), Access::Write),
            wide => self.allows_all(Resource::Intention, Region::of(wide), Access::Write),
        }
    }

    /// Whether a leaf with this name may be issued to the token.
    pub fn may_be<'a>(&self, identity: &'a SpiffePath) -> Result<(), Lacks<'a>> {
        let (permission, on, is_given) = match identity {
            SpiffePath::Service { service, .. } => ("service:write", service, self.service_write(service)),
            SpiffePath::Agent { node, .. } => ("node:write", node, self.node_write(node)),
            SpiffePath::Server { datacenter } => {
                ("acl:write", datacenter, self.allows_here(Resource::Acl, "", Access::Write))
            }
            // Kubernetes says who that is, and no token.
            SpiffePath::Account { account, .. } => ("kubernetes:review", account, false),
        };
        if is_given {
            return Ok(());
        }
        let is_service = matches!(identity, SpiffePath::Service { .. });
        Err(Lacks { permission, on, qualifier: if is_service { self.qualifier(on.as_str()) } else { "" } })
    }

    /// The prefix that makes a service name in a refusal unambiguous. A name in `default` is stored without its namespace, but to the holder
    /// of a token that works in other namespaces, a bare `web` means the `web` of one of those.
    pub fn qualifier(&self, service: &str) -> &'static str {
        let uses_namespaces =
            self.defaults.is_some() || self.rules().any(|rule| matches!(rule.scope, Scope::In { .. }));
        if uses_namespaces && !service.contains('/') { "default/" } else { "" }
    }

    /// Whether a node may be seen.
    pub fn node_read(&self, name: &Name) -> bool {
        self.allows_here(Resource::Node, name.as_str(), Access::Read)
    }

    /// Whether a node may be registered, and be.
    pub fn node_write(&self, name: &Name) -> bool {
        self.allows_here(Resource::Node, name.as_str(), Access::Write)
    }

    /// Whether an agent's own state may be seen.
    pub fn agent_read(&self, node: &Name) -> bool {
        self.allows_here(Resource::Agent, node.as_str(), Access::Read)
    }

    /// Whether an agent may be told what to do.
    pub fn agent_write(&self, node: &Name) -> bool {
        self.allows_here(Resource::Agent, node.as_str(), Access::Write)
    }

    /// Whether the tokens and policies of a namespace may be seen.
    pub fn acl_read(&self, namespace: &Name) -> bool {
        self.allows(Resource::Acl, namespace.as_str(), "", Access::Read)
    }

    /// Whether the tokens and policies of some namespace may be seen.
    pub fn acl_read_somewhere(&self) -> bool {
        self.allows_any(Resource::Acl, Region::Every, Access::Read)
    }

    /// Whether the token has `acl:write` in at least one namespace.
    pub fn acl_write_somewhere(&self) -> bool {
        self.allows_any(Resource::Acl, Region::Every, Access::Write)
    }

    /// Whether the tokens and policies of a namespace may be written.
    pub fn acl_write(&self, namespace: &Name) -> bool {
        self.allows(Resource::Acl, namespace.as_str(), "", Access::Write)
    }

    /// Whether a namespace may be seen: as Consul has it, by whoever may see anything in it.
    pub fn namespace_read(&self, namespace: &Name) -> bool {
        let region = || Region::Of(namespace.as_str());
        let seen = [Resource::Acl, Resource::Service, Resource::Intention, Resource::Key, Resource::Session];
        self.operator_read()
            || self.allows_here(Resource::Namespace, namespace.as_str(), Access::Read)
            || seen.into_iter().any(|resource| self.allows_any(resource, region(), Access::Read))
    }

    /// Whether a namespace may be made, changed and deleted.
    pub fn namespace_write(&self, namespace: &Name) -> bool {
        self.operator_write() || self.allows_here(Resource::Namespace, namespace.as_str(), Access::Write)
    }

    /// Whether configuration and members may be seen.
    pub fn operator_read(&self) -> bool {
        self.allows_here(Resource::Operator, "", Access::Read)
    }

    /// Whether configuration and members may be changed.
    pub fn operator_write(&self) -> bool {
        self.allows_here(Resource::Operator, "", Access::Write)
    }

    /// Whether what concerns the mesh as a whole may be seen.
    pub fn mesh_read(&self) -> bool {
        self.allows_here(Resource::Mesh, "", Access::Read)
    }

    /// Whether what concerns the mesh as a whole may be changed.
    pub fn mesh_write(&self) -> bool {
        self.allows_here(Resource::Mesh, "", Access::Write)
    }

    /// Whether an access of this name is allowed on a resource; `None`: there is no such access.
    pub fn allows_named(&self, resource: Resource, namespace: &Name, name: &str, access: &str) -> Option<bool> {
        let wanted = [Access::Read, Access::List, Access::Write].into_iter().find(|it| it.to_string() == access)?;
        let namespace = if resource.is_of_datacenter() { DEFAULT_NAMESPACE } else { namespace.as_str() };
        Some(self.allows(resource, namespace, name, wanted))
    }

    /// The same of what lies in no namespace but `default`.
    fn allows_here(&self, resource: Resource, name: &str, wanted: Access) -> bool {
        self.allows(resource, DEFAULT_NAMESPACE, name, wanted)
    }

    /// Whether this much is allowed on the resource of this name; the name is empty where a resource has none.
    fn allows(&self, resource: Resource, namespace: &str, name: &str, wanted: Access) -> bool {
        self.decide(resource, namespace, name).is_some_and(|access| access.allows(wanted))
    }

    /// Whether some rule allows this much on some name.
    fn allows_any(&self, resource: Resource, region: Region<'_>, wanted: Access) -> bool {
        let rules = self.by_place(resource, region);
        let is_about_all = rules.keys().any(|place| place.is_all_of(region));
        let of_defaults = || self.defaults.as_ref().is_some_and(|it| it.allows_any(resource, region, wanted));
        rules.values().any(|access| access.allows(wanted)) || (!is_about_all && of_defaults())
    }

    /// Whether this much is allowed on every name: a rule for all allows it, and none that comes before it takes it back.
    fn allows_all(&self, resource: Resource, region: Region<'_>, wanted: Access) -> bool {
        let rules = self.by_place(resource, region);
        if rules.is_empty() {
            return self.defaults.as_ref().is_some_and(|defaults| defaults.allows_all(resource, region, wanted));
        }
        let whole =
            rules.keys().filter(|place| place.is_all_of(region)).map(|place| place.namespaces.specificity()).max();
        let mut deciding = rules.iter().filter(|(place, _)| Some(place.namespaces.specificity()) >= whole);
        // Beside `global-management` a rule for all names that allows less takes nothing back, as where one name is asked about.
        let is_overruled =
            |place: &Place<'_>, access: Access| self.is_management && place.names.is_all() && access != Access::Deny;
        whole.is_some() && deciding.all(|(place, access)| access.allows(wanted) || is_overruled(place, *access))
    }

    /// The access that the deciding rule gives; `None`: no rule speaks of it.
    fn decide(&self, resource: Resource, namespace: &str, name: &str) -> Option<Access> {
        let own = self.decide_by_own(resource, namespace, name);
        own.or_else(|| self.defaults.as_ref()?.decide(resource, namespace, name))
    }

    fn decide_by_own(&self, resource: Resource, namespace: &str, name: &str) -> Option<Access> {
        let mut best: Option<(Place<'_>, Access)> = None;
        self.for_each(resource, |place, access| {
            let is_better = |former: &(Place<'_>, Access)| {
                (place.specificity(), strength(access)) > (former.0.specificity(), strength(former.1))
            };
            if place.covers(resource, namespace, name) && best.as_ref().is_none_or(is_better) {
                best = Some((place, access));
            }
        });
        match best {
            // Consul's: without a rule of their own, the mesh and peerings follow the rule for operators.
            None if matches!(resource, Resource::Mesh | Resource::Peering) => {
                self.decide_by_own(Resource::Operator, namespace, name)
            }
            best => best.map(|(_, access)| access),
        }
    }

    /// The rules of a resource that reach into a region, those of the same place merged.
    fn by_place<'a>(&'a self, resource: Resource, region: Region<'_>) -> BTreeMap<Place<'a>, Access> {
        let mut merged = BTreeMap::new();
        self.for_each(resource, |place, access| {
            if !place.is_in(region) {
                return;
            }
            let kept = merged.entry(place).or_insert(access);
            if strength(access) > strength(*kept) {
                *kept = access;
            }
        });
        merged
    }

    fn for_each<'a>(&'a self, resource: Resource, mut visit: impl FnMut(Place<'a>, Access)) {
        if self.is_management {
            visit(Place { namespaces: Part::Every, names: Part::Prefix("") }, Access::Write);
        }
        for rule in self.rules().filter(|rule| rule.resource == resource) {
            visit(Place::of(&rule.scope), rule.access);
        }
        for service in &self.services {
            let (namespaces, name) = (Part::Exact(service.namespace()), service.local());
            let at = |names| Place { namespaces, names };
            match resource {
                Resource::Service => {
                    visit(at(Part::Exact(name)), Access::Write);
                    visit(at(Part::Sidecar(name)), Access::Write);
                    visit(at(Part::Prefix("")), Access::Read);
                }
                Resource::Intention => {
                    visit(at(Part::Exact(name)), Access::Read);
                    visit(at(Part::Sidecar(name)), Access::Read);
                    visit(at(Part::Prefix("")), Access::Read);
                }
                // Nodes belong to the whole datacenter.
                Resource::Node => visit(Place::here(Part::Prefix("")), Access::Read),
                _ => {}
            }
        }
        for node in self.nodes.iter().map(Name::as_str) {
            match resource {
                Resource::Node => visit(Place::here(Part::Exact(node)), Access::Write),
                Resource::Service | Resource::Intention => visit(Place::here(Part::Prefix("")), Access::Read),
                _ => {}
            }
        }
    }
}

/// What a wildcard stands for.
#[derive(Clone, Copy, Debug)]
enum Region<'a> {
    /// Every name of this namespace.
    Of(&'a str),
    /// Every name there is.
    Every,
}

impl<'a> Region<'a> {
    fn of(party: &'a Party) -> Self {
        match party {
            Party::Everywhere => Self::Every,
            Party::Service(_) | Party::Any | Party::AllOf(_) | Party::Account(_) | Party::Foreign(_) => {
                Self::Of(party.namespace())
            }
        }
    }
}

/// Where a rule holds: in which namespaces, and for which names there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place<'a> {
    namespaces: Part<'a>,
    names: Part<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part<'a> {
    /// All of them, as exactly as if each were named.
    Every,
    /// This name.
    Exact(&'a str),
    /// The name of this service's sidecar.
    Sidecar(&'a str),
    /// Names that begin so.
    Prefix(&'a str),
}

impl<'a> Place<'a> {
    fn of(scope: &'a Scope) -> Self {
        match scope {
            Scope::All => Self::here(Part::Prefix("")),
            Scope::Exact(name) => Self::here(Part::Exact(name)),
            Scope::Prefix(prefix) => Self::here(Part::Prefix(prefix)),
            Scope::In { namespaces, names } => Self { namespaces: Part::of(namespaces), names: Part::of(names) },
        }
    }

    /// In the namespace of everything that names no other.
    const fn here(names: Part<'a>) -> Self {
        Self { namespaces: Part::Exact(DEFAULT_NAMESPACE), names }
    }

    fn covers(self, resource: Resource, namespace: &str, name: &str) -> bool {
        let names = self.names;
        // `DB` and `db` are one destination: a deny of the one that left the other open would deny nothing.
        let is_named = if resource == Resource::Intention { names.covers_any_case(name) } else { names.covers(name) };
        is_named && self.namespaces.covers(namespace)
    }

    /// Whether it has any name of the region.
    fn is_in(self, region: Region<'_>) -> bool {
        match region {
            Region::Of(namespace) => self.namespaces.covers(namespace),
            Region::Every => true,
        }
    }

    /// Whether it has every name of the region.
    fn is_all_of(self, region: Region<'_>) -> bool {
        self.names.is_all() && (matches!(region, Region::Of(_)) || self.namespaces.is_all())
    }

    const fn specificity(self) -> (usize, usize) {
        (self.namespaces.specificity(), self.names.specificity())
    }
}

impl<'a> Part<'a> {
    fn of(names: &'a Names) -> Self {
        match names {
            Names::Exact(name) => Self::Exact(name),
            Names::Prefix(prefix) => Self::Prefix(prefix),
        }
    }

    fn covers(self, name: &str) -> bool {
        match self {
            Self::Every => true,
            Self::Exact(exact) => name == exact,
            Self::Sidecar(service) => name.strip_suffix(SIDECAR_SUFFIX) == Some(service),
            Self::Prefix(prefix) => name.starts_with(prefix),
        }
    }

    /// The same where letter case does not tell names apart.
    fn covers_any_case(self, name: &str) -> bool {
        match self {
            Self::Every => true,
            Self::Exact(exact) => name.eq_ignore_ascii_case(exact),
            Self::Sidecar(service) => {
                name.len() == service.len() + SIDECAR_SUFFIX.len()
                    && begins(name, service)
                    && name.as_bytes()[service.len()..].eq_ignore_ascii_case(SIDECAR_SUFFIX.as_bytes())
            }
            Self::Prefix(prefix) => begins(name, prefix),
        }
    }

    const fn is_all(self) -> bool {
        matches!(self, Self::Every) || matches!(self, Self::Prefix(prefix) if prefix.is_empty())
    }

    const fn specificity(self) -> usize {
        match self {
            Self::Every | Self::Exact(_) | Self::Sidecar(_) => usize::MAX,
            Self::Prefix(prefix) => prefix.len(),
        }
    }
}

/// Whether a name begins so, in any letter case.
fn begins(name: &str, prefix: &str) -> bool {
    name.as_bytes().get(..prefix.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(prefix.as_bytes()))
}

/// Which of two rules of the same scope decides.
const fn strength(access: Access) -> u8 {
    match access {
        Access::Deny => 3,
        Access::Write => 2,
        Access::List => 1,
        Access::Read => 0,
    }
}

#[cfg(test)]
mod tests;
