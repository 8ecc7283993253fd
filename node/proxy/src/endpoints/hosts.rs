//! The configured addresses of a destination, and the DNS lookups of those that have a host name.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use carrack_base::{address::Address, log};
use tokio::time::Instant;

use super::{
    Endpoints,
    state::{State, Target},
    within_timeout,
};
use crate::REMOTES_MAX;

/// How long the result of a DNS lookup is reused. The system's resolver does not report TTLs.
pub(super) const LOOKUP_TTL: Duration = Duration::from_secs(1);

/// A configured `host:port`.
pub(super) struct Host {
    pub(super) group: usize,
    pub(super) name: String,
    /// The result of the last successful lookup.
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) lookup: Lookup,
    pub(super) lookup_error: Option<String>,
}

#[derive(Clone, Copy)]
pub(super) enum Lookup {
    NotNeeded,
    DueAt(Instant),
    RunningSince(Instant),
}

impl Host {
    pub(super) fn new(group: usize, name: &str) -> Self {
        let address = Address::split(name);
        let addresses = match address.port() {
            // A hosts file may list only one of the two loopback addresses (RFC 6761 section 6.3).
            Some(port) if address.host().trim_end_matches('.').eq_ignore_ascii_case("localhost") => {
                vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()]
            }
            _ => name.parse().into_iter().collect(),
        };
        let lookup = if addresses.is_empty() { Lookup::DueAt(Instant::now()) } else { Lookup::NotNeeded };
        Self { group, name: name.into(), addresses, lookup, lookup_error: None }
    }

    pub(super) fn targets(&self) -> impl Iterator<Item = Target> {
        self.addresses.iter().map(|address| Target { group: self.group, address: *address })
    }
}

impl Endpoints {
    /// Starts the DNS lookups that are due. Each runs in its own task, so that its result outlives the connection that
    /// started it.
    pub(super) fn start_lookups(self: &Arc<Self>) {
        let now = Instant::now();
        for (index, host) in self.state.lock().hosts.iter_mut().enumerate() {
            if matches!(host.lookup, Lookup::DueAt(due) if now >= due) {
                host.lookup = Lookup::RunningSince(now);
                let endpoints = self.clone();
                let lookup = self.network.resolve(&host.name);
                tokio::spawn(async move { endpoints.finish_lookup(index, within_timeout(lookup).await) });
            }
        }
    }

    fn finish_lookup(&self, index: usize, result: io::Result<Vec<SocketAddr>>) {
        let mut state = self.state.lock();
        let State { hosts, health, .. } = &mut *state;
        let host = &mut hosts[index];
        host.lookup = Lookup::DueAt(Instant::now() + LOOKUP_TTL);

        let result = match result {
            Ok(addresses) if addresses.is_empty() => Err(io::Error::other("no address")),
            result => result,
        };
        match result {
            Ok(mut addresses) => {
                addresses.truncate(REMOTES_MAX);
                host.addresses = addresses;
                host.lookup_error = None;
            }
            Err(error) => {
                if host.lookup_error.replace(error.to_string()).is_none() {
                    log::warn!(host = host.name, %error, "a DNS lookup failed; any addresses from an earlier lookup stay in use");
                }
            }
        }

        let targets: BTreeSet<_> = hosts.iter().flat_map(Host::targets).collect();
        health.retain(|target, _| targets.contains(target));
        drop(state);
        self.resolved.send_replace(());
    }
}
