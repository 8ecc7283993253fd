//! The flags and output formatting that ACL tokens and roles share: policies, service identities and node identities.

use carrack_authority::spiffe::{Name, SpiffeError};
use carrack_cli::{
    error::CliError,
    namespace::{ServiceArg, ServiceNameFormat},
};
use carrack_client::acl::{IdentityFields, Link, NodeIdentityEntry, ServiceIdentityEntry, TenancyFields};
use clap::Args;

/// The flags that grant permissions to a new token or role.
#[derive(Clone, Debug, Args)]
pub struct GrantArgs {
    /// Name of a policy to attach; can be repeated
    #[arg(long = "policy", value_name = "NAME")]
    pub policies: Vec<String>,
    /// Service identity to grant, as NAME, or as NAME:DC,DC to limit it to those datacenters; can be repeated
    #[arg(long = "service-identity", value_name = "NAME", value_parser = service_identity)]
    pub service_identities: Vec<ServiceIdentityEntry>,
    /// Node identity to grant, as NAME:DC; can be repeated
    #[arg(long = "node-identity", value_name = "NAME:DC", value_parser = node_identity)]
    pub node_identities: Vec<NodeIdentityEntry>,
}

pub(super) fn service_identity(text: &str) -> Result<ServiceIdentityEntry, SpiffeError> {
    let (service, datacenters) = text.split_once(':').unwrap_or((text, ""));
    let names = datacenters.split(',').filter(|name| !name.is_empty());
    let datacenters = names.map(|name| Name::parse("datacenter", name).map(|name| name.to_string()));
    Ok(ServiceIdentityEntry {
        service_name: service.parse::<ServiceArg>()?.to_string(),
        datacenters: datacenters.collect::<Result<_, _>>()?,
    })
}

/// An invalid `NAME:DC` argument.
#[derive(Debug, thiserror::Error)]
pub(super) enum NodeIdentityError {
    #[error("expected NAME:DC, a node name and its datacenter")]
    MissingDatacenter,
    #[error(transparent)]
    Name(#[from] SpiffeError),
}

pub(super) fn node_identity(text: &str) -> Result<NodeIdentityEntry, NodeIdentityError> {
    let (node, datacenter) = text.split_once(':').ok_or(NodeIdentityError::MissingDatacenter)?;
    let name = |kind, text| Name::parse(kind, text).map(|name| name.to_string());
    Ok(NodeIdentityEntry { node_name: name("node", node)?, datacenter: name("datacenter", datacenter)? })
}

pub(crate) fn replace_unless_empty<T>(list: &mut Vec<T>, replacement: Vec<T>) {
    if !replacement.is_empty() {
        *list = replacement;
    }
}

/// Replaces a field if the user has passed its flag.
pub(crate) fn replace_if_set(field: &mut String, flag: Option<&String>) {
    if let Some(text) = flag {
        field.clone_from(text);
    }
}

/// Builds links that refer to policies or roles by name.
pub(crate) fn links_by_name(names: &[String]) -> Vec<Link> {
    names.iter().map(|name| Link { id: String::new(), name: name.clone() }).collect()
}

/// Fails if an `update` command has no flag that changes a field.
pub(crate) fn require_change(has_change: bool) -> Result<(), CliError> {
    let advice = "pass at least one flag to update; `--help` lists them";
    has_change.then_some(()).ok_or_else(|| CliError::usage("no fields to update were specified", advice))
}

/// Returns the name of each linked policy or role, or its ID if the link has no name.
pub(crate) fn link_names(links: &[Link]) -> Vec<String> {
    links.iter().map(|link| if link.name.is_empty() { link.id.clone() } else { link.name.clone() }).collect()
}

/// Formats the service identities of a token or role. The server sends their names without the owner's namespace.
pub(crate) fn format_service_identities(
    identities: &IdentityFields,
    owner: &TenancyFields,
    name_format: ServiceNameFormat,
) -> Vec<String> {
    let format_identity = |ServiceIdentityEntry { service_name, datacenters }| {
        let service = name_format.format_in(owner.namespace.as_deref().unwrap_or_default(), &service_name);
        if datacenters.is_empty() { service } else { format!("{service} in {}", datacenters.join(", ")) }
    };
    let (services, _) = identities.expanded();
    services.into_iter().map(format_identity).collect()
}

/// Formats the node identities of a token or role.
pub(crate) fn format_node_identities(identities: &IdentityFields) -> Vec<String> {
    let (_, nodes) = identities.expanded();
    nodes.iter().map(|identity| format!("{} in {}", identity.node_name, identity.datacenter)).collect()
}
