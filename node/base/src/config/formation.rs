//! The settings with which servers form or join a datacenter without an operator.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket},
    path::PathBuf,
};

use carrack_authority::member::MEMBERS_MAX;

use super::read::Reader;

/// How a server with an empty data directory forms or joins its datacenter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FormationSettings {
    /// The number of servers that form a new datacenter together.
    pub expected_servers: Option<usize>,
    /// A file whose existence forbids a new datacenter.
    pub marker_file: Option<PathBuf>,
    /// Whether the servers may form a new datacenter although its backups exist.
    pub ignores_backups: bool,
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
            is_secondary: reader.switch("secondary").unwrap_or_default(),
            join_secret_file,
            management_token_file: reader.file("acl.initial_management_token_file"),
            auth_file: reader.file("acl.initial_auth_file"),
        }
    }
}

/// Returns the local IP address that this host uses to reach `servers`. A loopback address is the last choice, because
/// many hosts resolve their own name to one.
pub fn local_address_for(servers: impl IntoIterator<Item = impl AsRef<str>>) -> Option<IpAddr> {
    let resolved = servers.into_iter().filter_map(|server| server.as_ref().to_socket_addrs().ok()).flatten();
    let mut loopback = None;
    for address in resolved.filter_map(source_address) {
        if !address.is_loopback() {
            return Some(address);
        }
        loopback.get_or_insert(address);
    }
    loopback
}

/// No packet is sent: connecting a UDP socket only looks up the route.
fn source_address(server: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(server).ok()?;
    socket.local_addr().ok().map(|own| own.ip()).filter(|own| !own.is_unspecified())
}
