//! Reads and validates a server's listen and advertise addresses, individually and against each other.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::{
    Advertise, HostPort, Listen,
    read::Reader,
    validate::{http_connections, http_names},
};
use crate::address::{parse_host_name, without_brackets};

/// The default ports of the listeners.
const RAFT_PORT: u16 = 8300;
pub(super) const GRPC_PORT: u16 = 8503;
const WAN_PORT: u16 = 8302;
const HTTPS_PORT: u16 = 8501;

/// The parsed listener settings. `None` means that a problem was recorded, and `Some(None)` that the listener is
/// disabled.
pub(super) struct Listeners {
    raft: Option<SocketAddr>,
    grpc: Option<SocketAddr>,
    wan: Option<Option<SocketAddr>>,
    http: Option<Option<SocketAddr>>,
    https: Option<Option<SocketAddr>>,
    metrics: Option<Option<SocketAddr>>,
    linkerd: Option<Option<SocketAddr>>,
    istio: Option<Option<SocketAddr>>,
    bundle: Option<Option<SocketAddr>>,
    http_connections: Option<Option<usize>>,
    http_names: Option<Vec<String>>,
}

impl Listeners {
    /// `detected` is the address to advertise if none is set. `stored_ipv6` is `None` for a new server. An existing
    /// server keeps its address family, so that an upgrade opens no new port.
    pub(super) fn read(reader: &mut Reader, detected: Option<IpAddr>, stored_ipv6: Option<bool>) -> Self {
        let parse = |text: &str| without_brackets(text).parse::<IpAddr>();
        let address = reader.read("listen.address", "use an IP address such as 0.0.0.0", parse);

        // Peers could not reach a server that advertises an IPv6 address and listens only on IPv4.
        let advertised = reader.text("advertise.address").map_or(detected, |text| parse(text).ok());
        let is_configured = ["listen.address", "listen.raft"].into_iter().any(|name| reader.is_explicitly_set(name));
        let needs_ipv6 =
            !is_configured && stored_ipv6.unwrap_or(advertised.is_some_and(|ip| ip.to_canonical().is_ipv6()));
        let address = if needs_ipv6 { Some(Ipv6Addr::UNSPECIFIED.into()) } else { address };

        let at = |port| address.map(|address| SocketAddr::new(address, port));
        let listeners = Self {
            raft: required_listener(reader, "listen.raft", at(RAFT_PORT)),
            grpc: required_listener(reader, "listen.grpc", at(GRPC_PORT)),
            wan: listener(reader, "listen.wan", at(WAN_PORT)),
            http: listener(reader, "listen.http", None),
            https: listener(reader, "listen.https", at(HTTPS_PORT)),
            metrics: listener(reader, "listen.metrics", None),
            linkerd: listener(reader, "listen.linkerd", None),
            istio: listener(reader, "listen.istio", None),
            bundle: listener(reader, "listen.bundle", None),
            http_connections: http_connections(reader),
            http_names: http_names(reader),
        };

        listeners.refuse_http_beyond_loopback(reader);
        listeners.refuse_shared_ports(reader);
        listeners
    }

    pub(super) fn complete(self) -> Option<Listen> {
        let Self { raft, grpc, wan, http, https, metrics, linkerd, istio, bundle, http_connections, http_names } = self;
        Some(Listen {
            raft: raft?,
            grpc: grpc?,
            wan: wan?,
            http: http?,
            https: https?,
            metrics: metrics?,
            linkerd: linkerd?,
            istio: istio?,
            bundle: bundle?,
            http_connections: http_connections?,
            http_names: http_names?,
        })
    }

    fn refuse_http_beyond_loopback(&self, reader: &mut Reader) {
        let Some(http) = self.http.flatten().filter(|http| !http.ip().is_loopback()) else { return };
        let remedy = format!("use 127.0.0.1:{}, and use listen.https for remote clients", http.port());
        reader.add_problem(
            "listen.http",
            "plain HTTP would expose tokens, so it must listen on a loopback address",
            &remedy,
        );
    }

    fn refuse_shared_ports(&self, reader: &mut Reader) {
        let all = [
            ("listen.raft", self.raft),
            ("listen.grpc", self.grpc),
            ("listen.wan", self.wan.flatten()),
            ("listen.http", self.http.flatten()),
            ("listen.https", self.https.flatten()),
            ("listen.metrics", self.metrics.flatten()),
            ("listen.linkerd", self.linkerd.flatten()),
            ("listen.istio", self.istio.flatten()),
            ("listen.bundle", self.bundle.flatten()),
        ];
        refuse_shared_ports(reader, &all);
    }

    /// Determines the advertised addresses, and records a problem for one that no client could connect to.
    ///
    /// `detected` is a detected address of this host. `is_recorded` means that the datacenter has recorded
    /// this server's addresses, so a host may stay unspecified until the Raft log is open.
    pub(super) fn advertise(
        &self,
        reader: &mut Reader,
        detected: Option<IpAddr>,
        is_recorded: bool,
    ) -> Option<Advertise> {
        let host = reader.read("advertise.address", "use a host name or IP address without a port", parse_host_name);
        let (host, fallback) = if reader.is_explicitly_set("advertise.address") {
            (host, None)
        } else {
            (None, host.or_else(|| detected.map(|address| address.to_string())))
        };
        let host = host.filter(|host| !refuse_unspecified(reader, "advertise.address", host));

        // A detected address applies only to listeners bound to all interfaces. A listener bound to a specific IP
        // address advertises that address.
        let host_of = |listener: Option<SocketAddr>| {
            let fallback =
                fallback.as_deref().filter(|_| listener.is_some_and(|listener| listener.ip().is_unspecified()));
            host.as_deref().or(fallback)
        };
        let raft = advertised(reader, "advertise.raft", host_of(self.raft), self.raft);
        let grpc = advertised(reader, "advertise.grpc", host_of(self.grpc), self.grpc);
        let wan = self.advertised_wan(reader, host_of(self.wan.flatten()));

        if !is_recorded && [&raft, &grpc, &wan].into_iter().flatten().any(HostPort::is_unspecified) {
            // If `advertise.address` was set but is invalid, that problem has already been recorded.
            if reader.text("advertise.address").is_none() {
                let reason = "this server listens on all interfaces and cannot determine which address to advertise";
                let mut remedy = "set advertise.address to the address at which other machines reach this server, or \
                 set listen.address to a specific IP address"
                    .to_owned();
                if reader.text("join_secret_file").is_some() {
                    remedy.push_str(", or start again once the other names in server_address resolve");
                }
                reader.add_problem("advertise.address", reason, &remedy);
            }
            return None;
        }

        Some(Advertise { raft: raft?, grpc: grpc?, wan })
    }

    /// Returns the advertised WAN address, or `None` if the listener is disabled or a problem was recorded.
    fn advertised_wan(&self, reader: &mut Reader, host: Option<&str>) -> Option<HostPort> {
        const NAME: &str = "advertise.wan";
        if self.wan == Some(None) && reader.text(NAME).is_some() {
            let reason = "listen.wan is off, so servers of other datacenters cannot connect to this address";
            reader.add_problem(NAME, reason, "remove advertise.wan, or set listen.wan to an address and a port");
            return None;
        }
        advertised(reader, NAME, host, self.wan.flatten())
    }
}

pub(super) fn addresses_conflict(left: SocketAddr, right: SocketAddr) -> bool {
    let is_any = left.ip().is_unspecified() || right.ip().is_unspecified();
    left.port() == right.port() && (left.ip() == right.ip() || is_any)
}

/// Reads a listener's address. Returns `Some(None)` if the listener is disabled, and `None` if a problem was recorded.
pub(super) fn listener(
    reader: &mut Reader,
    name: &'static str,
    default: Option<SocketAddr>,
) -> Option<Option<SocketAddr>> {
    if reader.text(name).is_none() {
        return default.map(Some);
    }

    reader.read(name, "use an IP address and a port, such as 127.0.0.1:8500", |text| match text {
        "off" => Ok(None),
        text => match text.parse::<SocketAddr>() {
            Ok(address) if address.port() == 0 => {
                Err("port 0 is not allowed, because the port would change on every start".to_owned())
            }
            Ok(address) => Ok(Some(address)),
            Err(_) => Err("expected an IP address with a port".into()),
        },
    })
}

/// Records a problem for each listener that conflicts with an earlier one.
pub(super) fn refuse_shared_ports(reader: &mut Reader, all: &[(&'static str, Option<SocketAddr>)]) {
    let enabled: Vec<_> = all.iter().filter_map(|(name, address)| Some((*name, (*address)?))).collect();
    for (position, (name, address)) in enabled.iter().enumerate() {
        if let Some((other, at)) = enabled[..position].iter().find(|(_, other)| addresses_conflict(*other, *address)) {
            let reason = format!("{address} conflicts with {other} ({at})");
            reader.add_problem(name, &reason, "give each listener its own port");
        }
    }
}

/// Reads the address of a listener that cannot be disabled.
fn required_listener(reader: &mut Reader, name: &'static str, default: Option<SocketAddr>) -> Option<SocketAddr> {
    let address = listener(reader, name, default);
    if address == Some(None) {
        reader.add_problem(
            name,
            "this listener is required and cannot be turned off",
            "specify an address and a port for the listener",
        );
    }
    address.flatten()
}

/// Returns a listener's advertised address. In order of precedence, that is the setting `name`, `host` with the
/// listener's port, or the listen address.
fn advertised(
    reader: &mut Reader,
    name: &'static str,
    host: Option<&str>,
    listener: Option<SocketAddr>,
) -> Option<HostPort> {
    if reader.text(name).is_some() {
        let configured = reader.read(name, "use a host and a port, such as 10.0.0.1:8300", str::parse::<HostPort>)?;
        return Some(configured).filter(|configured| !refuse_unspecified(reader, name, &configured.host));
    }

    let listener = listener?;
    let host = host.map_or_else(|| listener.ip().to_string(), str::to_owned);
    Some(HostPort { host, port: listener.port() })
}

fn refuse_unspecified(reader: &mut Reader, name: &'static str, host: &str) -> bool {
    let is_refused = HostPort { host: host.into(), port: 0 }.is_unspecified();
    if is_refused {
        reader.add_problem(
            name,
            "clients cannot connect to a wildcard address",
            "use the address at which other machines reach this server",
        );
    }
    is_refused
}
