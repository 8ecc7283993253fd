//! Builds the response of `GET /v1/agent/self`, in which a server or agent describes itself in Consul's format.

use std::collections::BTreeMap;

use carrack_authority::{
    access::acl::{
        Authorizer,
        rules::{Access, Resource, Scope},
    },
    id::NodeId,
    spiffe::Name,
};
use carrack_base::address::Address;
use carrack_client::node::{AgentSelf, AgentSelfConfig, GossipMember};

/// The version of this binary.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Member status, with Serf's numeric values.
#[derive(Clone, Copy, Debug)]
pub enum MemberStatus {
    Alive = 1,
    Leaving = 2,
    Failed = 4,
}

/// Describes a node whose `address` is `host:port`. `role` is `consul` for a server and `node` for an agent.
pub fn gossip_member(name: &Name, address: &str, role: &str, datacenter: &str, status: MemberStatus) -> GossipMember {
    let address = Address::split(address);
    let port_tag = address.port().map(|port| port.to_string()).unwrap_or_default();
    let tags = [("role", role), ("dc", datacenter), ("port", port_tag.as_str())];

    GossipMember {
        name: name.to_string(),
        addr: address.host().to_owned(),
        port: address.port().unwrap_or_default(),
        tags: tags.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        status: status as u8,
        protocol_min: 1,
        protocol_max: 5,
        protocol_cur: 2,
        delegate_min: 2,
        delegate_max: 5,
        delegate_cur: 4,
    }
}

/// The ID of the responding node.
pub enum SelfId {
    Server(NodeId),
    /// The ID of the agent's node in the catalog.
    Agent(String),
}

/// Describes this node. Every node also reports the statistics `build` and `runtime`.
pub fn describe<'a>(
    datacenter: &Name,
    primary: String,
    id: SelfId,
    member: GossipMember,
    stats: impl IntoIterator<Item = (&'a str, BTreeMap<&'a str, String>)>,
) -> AgentSelf {
    let build = BTreeMap::from([("version", VERSION.into())]);
    let runtime = BTreeMap::from([("arch", std::env::consts::ARCH.into()), ("os", std::env::consts::OS.into())]);
    let owned = |group: BTreeMap<&str, String>| group.into_iter().map(|(name, value)| (name.into(), value)).collect();
    let stats = stats.into_iter().chain([("build", build), ("runtime", runtime)]);

    let (node_id, is_server) = match id {
        SelfId::Server(id) => (id.to_string(), true),
        SelfId::Agent(id) => (id, false),
    };
    let config = AgentSelfConfig {
        datacenter: datacenter.to_string(),
        primary_datacenter: Some(primary),
        node_name: Some(member.name.clone()),
        node_id: Some(node_id),
        server: Some(is_server),
        version: Some(VERSION.into()),
    };
    AgentSelf {
        config,
        member: Some(member),
        stats: Some(stats.map(|(name, group)| (name.into(), owned(group))).collect()),
    }
}

/// Returns the response for a token without `agent:read`. It contains the datacenter name, which also appears in every
/// leaf certificate. `carrack leaf get` requests it with a service's token.
///
/// A token that may register a service or drain the node also gets the node's name, without which `consul maint` panics.
pub fn describe_briefly(datacenter: &Name, node: &Name, authorizer: &Authorizer) -> AgentSelf {
    names_only(datacenter, (may_register_a_service(authorizer) || authorizer.node_write(node)).then_some(node))
}

pub fn names_only(datacenter: &Name, node: Option<&Name>) -> AgentSelf {
    let node_name = node.map(Name::to_string);
    let config = AgentSelfConfig { datacenter: datacenter.to_string(), node_name, ..AgentSelfConfig::default() };
    AgentSelf { config, member: None, stats: None }
}

/// Checks the name in each grant of `service:write`, because another rule can override that grant.
fn may_register_a_service(authorizer: &Authorizer) -> bool {
    let may_write = |namespace: &str, service: &str| {
        // The empty prefix is not a valid name, and matches `default`.
        let namespace = Name::parse_namespace(namespace).unwrap_or_else(|_| Name::default_namespace());
        authorizer.allows_named(Resource::Service, &namespace, service, "write") == Some(true)
    };

    let rules = authorizer.rules().chain(authorizer.defaults().into_iter().flat_map(Authorizer::rules));
    let mut grants = rules.filter(|rule| rule.resource == Resource::Service && rule.access == Access::Write);

    may_write("", "")
        || authorizer.services().iter().any(|service| authorizer.service_write(service))
        || grants.any(|rule| match &rule.scope {
            Scope::All => false,
            Scope::Exact(service) | Scope::Prefix(service) => may_write("", service),
            Scope::In { namespaces, names } => may_write(namespaces.as_str(), names.as_str()),
        })
}
