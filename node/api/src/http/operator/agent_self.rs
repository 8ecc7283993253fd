//! The response types of `GET /v1/agent/self`, in which a server or agent describes itself in Consul's format.

use std::collections::BTreeMap;

use carrack_authority::spiffe::Name;
use serde::Serialize;
use serde_json::{Value, json};

/// The version of this binary.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AgentSelf {
    pub(crate) config: AgentSelfConfig,
    pub(crate) member: GossipMember,
    pub(crate) stats: Stats,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AgentSelfConfig {
    pub(crate) datacenter: String,
    pub(crate) primary_datacenter: String,
    pub(crate) node_name: String,
    /// Only servers have a node ID.
    #[serde(rename = "NodeID", skip_serializing_if = "Option::is_none")]
    pub(crate) node_id: Option<String>,
    pub(crate) server: bool,
    pub(crate) version: &'static str,
}

/// Statistics grouped by subsystem. As in Consul, all values are strings.
#[derive(Serialize)]
pub(crate) struct Stats(BTreeMap<&'static str, BTreeMap<&'static str, String>>);

impl Stats {
    /// Builds the node's statistics from `groups`, plus the `build` and `runtime` groups that every node reports.
    pub(crate) fn with<const COUNT: usize>(groups: [(&'static str, BTreeMap<&'static str, String>); COUNT]) -> Self {
        let build = BTreeMap::from([("version", VERSION.to_owned())]);
        let runtime = [("arch", std::env::consts::ARCH), ("os", std::env::consts::OS)];
        let runtime = runtime.map(|(name, value)| (name, value.to_owned())).into();
        Self(groups.into_iter().chain([("build", build), ("runtime", runtime)]).collect())
    }
}

/// A node in the format of a Consul gossip member.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct GossipMember {
    name: String,
    addr: String,
    port: u16,
    tags: BTreeMap<&'static str, String>,
    status: u8,
    protocol_min: u8,
    protocol_max: u8,
    protocol_cur: u8,
    delegate_min: u8,
    delegate_max: u8,
    delegate_cur: u8,
}

/// Member status, with Serf's numeric values.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MemberStatus {
    Alive = 1,
    Leaving = 2,
    Failed = 4,
}

impl GossipMember {
    /// Creates a member whose `address` is `host:port`. `role` is `consul` for a server and `node` for an agent.
    pub(crate) fn new(name: &Name, address: &str, role: &str, datacenter: &str, status: MemberStatus) -> Self {
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        let tags = [("role", role), ("dc", datacenter), ("port", port)];
        Self {
            name: name.to_string(),
            addr: host.trim_matches(['[', ']']).to_owned(),
            port: port.parse().unwrap_or_default(),
            tags: tags.map(|(name, value)| (name, value.to_owned())).into(),
            status: status as u8,
            protocol_min: 1,
            protocol_max: 5,
            protocol_cur: 2,
            delegate_min: 2,
            delegate_max: 5,
            delegate_cur: 4,
        }
    }

    pub(crate) fn with_tag(mut self, name: &'static str, value: String) -> Self {
        self.tags.insert(name, value);
        self
    }
}

/// Returns the response for a token without `agent:read`. It contains only the datacenter name, which also appears in
/// every leaf certificate. `carrack leaf get` requests it with a service's token.
pub(crate) fn datacenter_only(datacenter: &Name) -> Value {
    json!({ "Config": { "Datacenter": datacenter.as_str() } })
}
