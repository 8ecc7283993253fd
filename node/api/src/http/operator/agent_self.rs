//! `GET /v1/agent/self`: what servers and agents say of themselves, in the shape that Consul's clients read.

use std::collections::BTreeMap;

use carrack_authority::spiffe::Name;
use serde::Serialize;
use serde_json::{Value, json};

/// The version that runs here.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct About {
    pub(crate) config: AboutConfig,
    pub(crate) member: AboutMember,
    pub(crate) stats: Stats,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AboutConfig {
    pub(crate) datacenter: String,
    pub(crate) primary_datacenter: String,
    pub(crate) node_name: String,
    /// Servers alone have one.
    #[serde(rename = "NodeID", skip_serializing_if = "Option::is_none")]
    pub(crate) node_id: Option<String>,
    pub(crate) server: bool,
    pub(crate) version: &'static str,
}

/// Numbers and states in groups, all of them texts, as Consul has them.
#[derive(Serialize)]
pub(crate) struct Stats(BTreeMap<&'static str, BTreeMap<&'static str, String>>);

impl Stats {
    /// What every machine says, and these groups.
    pub(crate) fn with<const COUNT: usize>(groups: [(&'static str, BTreeMap<&'static str, String>); COUNT]) -> Self {
        let build = BTreeMap::from([("version", VERSION.to_owned())]);
        let runtime = [("arch", std::env::consts::ARCH), ("os", std::env::consts::OS)];
        let runtime = runtime.map(|(name, value)| (name, value.to_owned())).into();
        Self(groups.into_iter().chain([("build", build), ("runtime", runtime)]).collect())
    }
}

/// A machine as Consul's gossip has it.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AboutMember {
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

/// Serf's numbers of what a member is.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MemberStatus {
    Alive = 1,
    Leaving = 2,
    Failed = 4,
}

impl AboutMember {
    /// A machine at `host:port`. `role`: `consul` for a server, `node` for an agent.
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

    /// The same with another tag.
    pub(crate) fn tagged(mut self, name: &'static str, value: String) -> Self {
        self.tags.insert(name, value);
        self
    }
}

/// What every token learns of a machine: its datacenter, which stands in each leaf as well. `carrack leaf get` asks for it with the
/// token of a service.
pub(crate) fn about_datacenter(datacenter: &Name) -> Value {
    json!({ "Config": { "Datacenter": datacenter.as_str() } })
}
