//! The flags and output formatting that ACL tokens and roles share: policies, service identities and node identities.

use carrack_authority::spiffe::{Name, SpiffeError};
use carrack_client::acl::expand_templates;
use clap::Args;
use serde_json::{Value, json};

use crate::cli::{
    api::{AclLink, AclNodeIdentity, AclServiceIdentity},
    client::Client,
    error::CliError,
    namespace::scope::{ServiceArg, ServiceNameFormat},
};

/// The flags that grant permissions to a token or role.
#[derive(Clone, Debug, Args)]
pub struct GrantArgs {
    /// Name of a policy to attach; can be repeated
    #[arg(long = "policy", value_name = "NAME")]
    pub policies: Vec<String>,
    /// Service identity to grant, as NAME, or as NAME:DC,DC to limit it to those datacenters; can be repeated
    #[arg(long = "service-identity", value_name = "NAME", value_parser = service_identity)]
    pub service_identities: Vec<ServiceIdentityArg>,
    /// Node identity to grant, as NAME:DC; can be repeated
    #[arg(long = "node-identity", value_name = "NAME:DC", value_parser = node_identity)]
    pub node_identities: Vec<NodeIdentityArg>,
}

/// A parsed `--service-identity`: a service and the datacenters in which the identity is valid.
#[derive(Clone, Debug)]
pub struct ServiceIdentityArg {
    service: ServiceArg,
    datacenters: Vec<String>,
}

/// A parsed `--node-identity`: a node and its datacenter.
#[derive(Clone, Debug)]
pub struct NodeIdentityArg {
    node: Name,
    datacenter: Name,
}

fn service_identity(text: &str) -> Result<ServiceIdentityArg, SpiffeError> {
    let (service, datacenters) = text.split_once(':').unwrap_or((text, ""));
    let names = datacenters.split(',').filter(|name| !name.is_empty());
    let datacenters = names.map(|name| Name::parse("datacenter", name).map(|name| name.to_string()));
    Ok(ServiceIdentityArg { service: service.parse()?, datacenters: datacenters.collect::<Result<_, _>>()? })
}

fn node_identity(text: &str) -> Result<NodeIdentityArg, String> {
    let (node, datacenter) = text.split_once(':').ok_or("expected NAME:DC, a node name and its datacenter")?;
    let name = |what, text| Name::parse(what, text).map_err(|error| error.to_string());
    Ok(NodeIdentityArg { node: name("node", node)?, datacenter: name("datacenter", datacenter)? })
}

impl GrantArgs {
    /// Converts the policy and identity flags that the user passed to JSON fields of a token or role.
    pub(crate) fn changes(&self) -> Vec<(&'static str, Value)> {
        let services = self.service_identities.iter();
        let services =
            services.map(|of| json!({ "ServiceName": of.service.to_string(), "Datacenters": of.datacenters }));
        let nodes = self.node_identities.iter();
        let nodes = nodes.map(|of| json!({ "NodeName": of.node.as_str(), "Datacenter": of.datacenter.as_str() }));
        let lists = [
            ("Policies", links_by_name(&self.policies)),
            ("ServiceIdentities", services.collect::<Value>()),
            ("NodeIdentities", nodes.collect::<Value>()),
        ];
        lists.into_iter().filter(|(_, list)| list.as_array().is_some_and(|list| !list.is_empty())).collect()
    }
}

/// Builds a JSON list of links that refer to policies or roles by name.
pub(crate) fn links_by_name(names: &[String]) -> Value {
    names.iter().map(|name| json!({ "Name": name })).collect()
}

/// Updates an ACL object, such as a token or role: reads it from the API path `route`, replaces the given fields, and
/// writes it back.
pub(crate) async fn update_record(
    client: &Client,
    route: &str,
    changes: Vec<(&str, Value)>,
) -> Result<Value, CliError> {
    if changes.is_empty() {
        return Err(CliError::usage(
            "no fields to update were specified",
            "pass at least one flag to update; `--help` lists them",
        ));
    }
    let mut record = client.read(route, &[]).await?;
    // New identities must also replace those that were written as templated policies.
    if changes.iter().any(|(field, _)| ["ServiceIdentities", "NodeIdentities", "BindType", "BindName"].contains(field))
    {
        record = expand_templates(&record);
    }
    for (field, value) in changes {
        record[field] = value;
    }
    client.write(route, &record).await
}

/// Returns the name of each linked policy or role, or its ID if the link has no name.
pub(crate) fn link_names(links: Option<&[AclLink]>) -> Vec<String> {
    let links = links.unwrap_or_default().iter();
    links.map(|link| if link.name.is_empty() { link.id.clone() } else { link.name.clone() }).collect()
}

/// Formats the service identities of a token or role. The server sends their names without the owner's `namespace`.
pub(crate) fn format_service_identities(
    identities: Option<&[AclServiceIdentity]>,
    namespace: Option<&str>,
    spelling: ServiceNameFormat,
) -> Vec<String> {
    let text = |identity: &AclServiceIdentity| {
        let service = spelling.format_in(namespace.unwrap_or_default(), &identity.service_name);
        match identity.datacenters.as_deref() {
            None | Some([]) => service,
            Some(datacenters) => format!("{service} in {}", datacenters.join(", ")),
        }
    };
    identities.unwrap_or_default().iter().map(text).collect()
}

/// Formats the node identities of a token or role.
pub(crate) fn format_node_identities(identities: Option<&[AclNodeIdentity]>) -> Vec<String> {
    let identities = identities.unwrap_or_default().iter();
    identities.map(|identity| format!("{} in {}", identity.node_name, identity.datacenter)).collect()
}
