//! The settings with which servers form or join a datacenter without an operator.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket},
    path::PathBuf,
};

use carrack_authority::cluster::member::MEMBERS_MAX;

use super::{Config, read::Reader};

/// How a server with an empty data directory forms or joins its datacenter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FormationSettings {
    /// The number of servers that form a new datacenter together.
    pub expected_servers: Option<usize>,
    /// A file whose existence forbids a new datacenter.
    pub marker_file: Option<PathBuf>,
    /// Whether the servers may form a new datacenter although its backups exist.
    pub ignores_backups: bool,
    /// Whether a new primary may have a trust domain that some clients cannot parse.
    pub allows_any_trust_domain: bool,
    /// Whether a new datacenter must join a primary.
    pub is_secondary: bool,
    pub join_secret_file: Option<PathBuf>,
    /// The file with the secret of the first management token.
    pub management_token_file: Option<PathBuf>,
    /// The file with the first auth methods and binding rules.
    pub auth_file: Option<PathBuf>,
}

impl FormationSettings {
    pub(super) fn read(reader: &mut Reader) -> Self {
        const EXPECT: &str = "bootstrap_expect";
        let expected_servers = reader.number(EXPECT, 1, MEMBERS_MAX as u64).and_then(|count| count.try_into().ok());
        let join_secret_file = reader.file("join_secret_file");

        if expected_servers.is_some() {
            if reader.text("join_secret_file").is_none() {
                let remedy = "set join_secret_file to a file with the output of `openssl rand -base64 32`, the same on \
                              every server";
                reader.add_problem(EXPECT, "the servers need a shared secret to authenticate each other", remedy);
            }
            if reader.text("server_address").is_none() {
                let remedy = "set server_address to the servers' addresses, or to a name that resolves to all of them";
                reader.add_problem(EXPECT, "the servers need each other's addresses", remedy);
            }
        }

        Self {
            expected_servers,
            marker_file: reader.file("bootstrap_marker_file"),
            ignores_backups: reader.switch("bootstrap_despite_backups").unwrap_or_default(),
            allows_any_trust_domain: reader.switch("bootstrap_any_trust_domain").unwrap_or_default(),
            is_secondary: reader.switch("secondary").unwrap_or_default(),
            join_secret_file,
            management_token_file: reader.file("acl.initial_management_token_file"),
            auth_file: reader.file("acl.initial_auth_file"),
        }
    }
}

/// Returns the local IP address that this host uses to reach `servers`.
///
/// Many hosts resolve their own name to a loopback address. A name therefore selects such an address only if every
/// server is known to be on this host.
pub fn local_address_for(servers: impl IntoIterator<Item = impl AsRef<str>>) -> Option<IpAddr> {
    let mut loopback = None;
    let mut is_literal = false;
    let mut are_all_local = true;

    for server in servers {
        let sources =
            Vec::from_iter(server.as_ref().to_socket_addrs().into_iter().flatten().filter_map(source_address));
        if let Some(address) = sources.iter().find(|address| !address.is_loopback()) {
            return Some(*address);
        }

        are_all_local &= !sources.is_empty();
        is_literal |= !sources.is_empty() && server.as_ref().parse::<SocketAddr>().is_ok();
        loopback = loopback.or(sources.first().copied());
    }

    loopback.filter(|_| is_literal || are_all_local)
}

/// Returns why a new CA must not have this trust domain. Go and Java reject a URI whose host has an empty label.
pub fn trust_domain_problem(config: &Config) -> Option<String> {
    let trust_domain = config.trust_domain.as_ref().filter(|_| !config.formation.allows_any_trust_domain)?.to_string();
    trust_domain.split('.').any(str::is_empty).then(|| {
        format!(
            "the trust domain `{trust_domain}` has a leading, trailing or repeated dot, so Go and Java could not parse \
             its certificates. Remove the dot, or set bootstrap_any_trust_domain to rebuild a CA that has this name"
        )
    })
}

/// No packet is sent: connecting a UDP socket only looks up the route.
fn source_address(server: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(server).ok()?;
    socket.local_addr().ok().map(|own| own.ip()).filter(|own| !own.is_unspecified())
}
