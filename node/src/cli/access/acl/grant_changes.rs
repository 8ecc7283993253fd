//! The flags with which `acl token update` and `acl role update` change policies, roles and identities.

use carrack_authority::{spiffe::DEFAULT_NAMESPACE, text::redacted::Redacted};
use carrack_cli::{error::CliError, output::Output};
use carrack_client::acl::{IdentityFields, Link, NodeIdentityEntry, ServiceIdentityEntry, TenancyFields};
use clap::Args;

use super::grants::{link_names, links_by_name, node_identity, replace_unless_empty, service_identity};

/// The flags that change the policies and identities of a token or role.
#[derive(Clone, Debug, Default, PartialEq, Args)]
pub struct GrantChanges {
    /// Replace all policies with this one; can be repeated
    #[arg(long, value_name = "NAME", conflicts_with_all = ["add_policy", "remove_policy"])]
    policy: Vec<String>,
    /// Add a policy and keep the others; can be repeated
    #[arg(long, value_name = "NAME")]
    add_policy: Vec<String>,
    /// Remove a policy; can be repeated
    #[arg(long, value_name = "NAME")]
    remove_policy: Vec<String>,

    /// Replace all service identities with this one, as NAME or NAME:DC,DC; can be repeated
    #[arg(long, value_name = "NAME", value_parser = service_identity)]
    #[arg(conflicts_with_all = ["add_service_identity", "remove_service_identity"])]
    service_identity: Vec<ServiceIdentityEntry>,
    /// Add a service identity, as NAME or NAME:DC,DC, and keep the others; can be repeated
    #[arg(long, value_name = "NAME", value_parser = service_identity)]
    add_service_identity: Vec<ServiceIdentityEntry>,
    /// Remove a service's identities; NAME:DC,DC removes only the one with exactly those datacenters; can be repeated
    #[arg(long, value_name = "NAME", value_parser = service_identity)]
    remove_service_identity: Vec<ServiceIdentityEntry>,

    /// Replace all node identities with this one; can be repeated
    #[arg(long, value_name = "NAME:DC", value_parser = node_identity)]
    #[arg(conflicts_with_all = ["add_node_identity", "remove_node_identity"])]
    node_identity: Vec<NodeIdentityEntry>,
    /// Add a node identity and keep the others; can be repeated
    #[arg(long, value_name = "NAME:DC", value_parser = node_identity)]
    add_node_identity: Vec<NodeIdentityEntry>,
    /// Remove a node identity; can be repeated
    #[arg(long, value_name = "NAME:DC", value_parser = node_identity)]
    remove_node_identity: Vec<NodeIdentityEntry>,
}

/// The flags that change the roles of a token.
#[derive(Clone, Debug, Default, PartialEq, Args)]
pub struct RoleChanges {
    /// Replace all roles with this one; can be repeated
    #[arg(long, value_name = "NAME", conflicts_with_all = ["add_role", "remove_role"])]
    role: Vec<String>,
    /// Add a role and keep the others; can be repeated
    #[arg(long, value_name = "NAME")]
    add_role: Vec<String>,
    /// Remove a role; can be repeated
    #[arg(long, value_name = "NAME")]
    remove_role: Vec<String>,
}

impl GrantChanges {
    /// Returns whether the result depends on the current lists, so that a concurrent update must be detected.
    pub(super) fn is_incremental(&self) -> bool {
        let incremental =
            Self { policy: Vec::new(), service_identity: Vec::new(), node_identity: Vec::new(), ..self.clone() };
        !incremental.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn apply_to(
        &self,
        policies: &mut Vec<Link>,
        identities: &mut IdentityFields,
        owner: &TenancyFields,
    ) -> Result<(), CliError> {
        replace_unless_empty(policies, links_by_name(&self.policy));
        remove("policy", policies, &links_by_name(&self.remove_policy), owner)?;
        add(policies, &links_by_name(&self.add_policy), owner);

        let (mut services, mut nodes) = identities.expanded();
        replace_unless_empty(&mut services, self.service_identity.clone());
        remove("service identity", &mut services, &self.remove_service_identity, owner)?;
        add(&mut services, &self.add_service_identity, owner);

        replace_unless_empty(&mut nodes, self.node_identity.clone());
        remove("node identity", &mut nodes, &self.remove_node_identity, owner)?;
        add(&mut nodes, &self.add_node_identity, owner);

        // Identities that were written as templated policies keep that form only while no identity changes.
        let changed = (services, nodes);
        if changed != identities.expanded() {
            (identities.service_identities, identities.node_identities) = changed;
            identities.templated_policies.clear();
        }
        Ok(())
    }
}

impl RoleChanges {
    pub(super) const fn is_incremental(&self) -> bool {
        !self.add_role.is_empty() || !self.remove_role.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn apply_to(&self, roles: &mut Vec<Link>, owner: &TenancyFields) -> Result<(), CliError> {
        replace_unless_empty(roles, links_by_name(&self.role));
        remove("role", roles, &links_by_name(&self.remove_role), owner)?;
        add(roles, &links_by_name(&self.add_role), owner);
        Ok(())
    }
}

/// An entry in a list of policies, roles or identities.
pub(crate) trait Grant: Clone {
    /// Returns the entry as it is written in a flag.
    fn flag_value(&self) -> String;

    /// Returns whether a `--remove-*` flag with this value selects the entry.
    fn is_selected_by(&self, value: &str) -> bool {
        self.flag_value() == value
    }
}

impl Grant for Link {
    fn flag_value(&self) -> String {
        link_names(std::slice::from_ref(self)).concat()
    }
}

impl Grant for ServiceIdentityEntry {
    fn flag_value(&self) -> String {
        if self.datacenters.is_empty() {
            return self.service_name.clone();
        }

        let mut datacenters = self.datacenters.clone();
        datacenters.sort();
        format!("{}:{}", self.service_name, datacenters.join(","))
    }

    fn is_selected_by(&self, value: &str) -> bool {
        self.service_name == value || self.flag_value() == value
    }
}

impl Grant for NodeIdentityEntry {
    fn flag_value(&self) -> String {
        format!("{}:{}", self.node_name, self.datacenter)
    }
}

/// Returns a flag's value without the owner's namespace, which is the form that the server sends.
fn unqualified(grant: &impl Grant, owner: &TenancyFields) -> String {
    let prefix = format!("{}/", owner.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE));
    let value = grant.flag_value();
    value.strip_prefix(&prefix).unwrap_or(&value).to_owned()
}

fn add<G: Grant>(grants: &mut Vec<G>, additions: &[G], owner: &TenancyFields) {
    for addition in additions {
        let value = unqualified(addition, owner);
        if grants.iter().all(|grant| unqualified(grant, owner) != value) {
            grants.push(addition.clone());
        }
    }
}

/// Fails if a removal matches nothing, because a typo would otherwise look like a revoked permission.
fn remove<G: Grant>(kind: &str, grants: &mut Vec<G>, removals: &[G], owner: &TenancyFields) -> Result<(), CliError> {
    let values: Vec<_> = removals.iter().map(|removal| unqualified(removal, owner)).collect();

    if let Some(unknown) = values.iter().find(|value| !grants.iter().any(|grant| grant.is_selected_by(value))) {
        let attached: Vec<_> = grants.iter().map(G::flag_value).collect();
        let advice = if attached.is_empty() {
            format!("omit the flag, because no {kind} is attached")
        } else {
            format!("name one that is attached: {}", attached.join(", "))
        };
        return Err(CliError::usage(format!("nothing was changed: the {kind} `{unknown}` is not attached"), advice));
    }

    grants.retain(|grant| !values.iter().any(|value| grant.is_selected_by(value)));
    Ok(())
}

/// Prints a note for each entry that an update has removed.
pub(crate) fn note_removed<G: Grant>(kind: &str, before: &[G], after: &[G], output: &mut Output<'_>) {
    let remaining: Vec<_> = after.iter().map(G::flag_value).collect();

    for value in before.iter().map(G::flag_value).filter(|value| !remaining.contains(value)) {
        // The entry may be a secret that was pasted in place of a name.
        output.note(&format!("removed the {kind} `{}`", Redacted::new(&value)));
    }
}

pub(super) fn note_removed_identities(before: &IdentityFields, after: &IdentityFields, output: &mut Output<'_>) {
    let (services_before, nodes_before) = before.expanded();
    let (services_after, nodes_after) = after.expanded();

    note_removed("service identity", &services_before, &services_after, output);
    note_removed("node identity", &nodes_before, &nodes_after, output);
}
