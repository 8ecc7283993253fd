//! Verifies that the mTLS listeners that are registered with the node's address accept connections on it.
//!
//! A registration without an address gets the node's, but its program may listen only on loopback, or only in the other
//! address family. No health check of the application detects that. An address is unusable if it refuses a connection
//! that loopback accepts. A program that is down refuses both, which is not a problem of carrack.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use carrack_authority::catalog::{CheckStatus, InstanceKey};
use carrack_base::log;
use futures::{StreamExt, stream};
use tokio::time::{sleep, timeout};

use super::{Services, resolver::LOOPBACK_ADDRESSES};
use crate::catalog::ReportError;

const VERIFICATION_INTERVAL: Duration = Duration::from_secs(1);
/// A firewall can drop a host's packets to itself. Such a listener stays unverified.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const CONCURRENT_VERIFICATIONS_MAX: usize = 16;

type Listener = (InstanceKey, SocketAddr);

enum Verdict {
    Usable,
    Unusable,
    Unknown,
}

impl Services {
    /// Returns the address that the catalog uses for an instance without one.
    pub fn node_address(&self) -> Option<IpAddr> {
        self.prober.node_address()
    }

    /// Verifies the listeners until the future is dropped.
    pub(super) async fn verify_listeners(&self) {
        let mut usable = BTreeSet::new();
        let mut unusable = BTreeMap::new();

        loop {
            // Some programs log each connection without a handshake, so a usable listener is probed again only after
            // its instance was critical or absent.
            let listeners = self.listeners_on_node_address(&unusable);
            usable.retain(|listener| listeners.contains(listener));
            let unverified: Vec<Listener> = listeners.difference(&usable).cloned().collect();

            let formerly_unusable = std::mem::take(&mut unusable);
            for (listener, verdict) in self.verify_all(unverified).await {
                match verdict {
                    Verdict::Usable => drop(usable.insert(listener)),
                    Verdict::Unusable => unusable.extend([listener]),
                    Verdict::Unknown => {}
                }
            }

            if unusable != formerly_unusable {
                for (instance, address) in unusable.iter().filter(|(key, _)| !formerly_unusable.contains_key(key)) {
                    log::warn!(%instance, "{}", ReportError::UnusableAddress(*address));
                }
                self.registry.set_unusable_addresses(unusable.clone());
            }
            sleep(VERIFICATION_INTERVAL).await;
        }
    }

    /// Omits the critical instances, unless they are `unusable`, which can be the cause of their status.
    fn listeners_on_node_address(&self, unusable: &BTreeMap<InstanceKey, SocketAddr>) -> BTreeSet<Listener> {
        let Some(node_address) = self.node_address() else { return BTreeSet::new() };

        let instances = self.registry.select(|instance| {
            let definition = &instance.definition;
            definition.mesh_service().is_some()
                && definition.address.as_ref().is_none_or(|address| address.parse() == Ok(node_address))
                && (instance.status() != CheckStatus::Critical || unusable.contains_key(&definition.key()))
        });

        let definitions = instances.iter().map(|local| &local.instance.definition);
        definitions.map(|definition| (definition.key(), SocketAddr::new(node_address, definition.port))).collect()
    }

    /// All `listeners` have the same IP address.
    async fn verify_all(&self, listeners: Vec<Listener>) -> Vec<(Listener, Verdict)> {
        let Some((_, address)) = listeners.first() else { return Vec::new() };
        if !self.is_on_this_host(address.ip()).await {
            return Vec::new();
        }

        let verdicts = stream::iter(listeners).map(|(key, address)| async move {
            let verdict = timeout(CONNECT_TIMEOUT, self.verify(address)).await;
            ((key, address), verdict.unwrap_or(Verdict::Unknown))
        });
        verdicts.buffered(CONCURRENT_VERIFICATIONS_MAX).collect().await
    }

    /// `advertise.address` can belong to a NAT device, which may refuse the connections from this host only.
    async fn is_on_this_host(&self, address: IpAddr) -> bool {
        self.state_cache.local_address() == Some(address) || self.network.listen((address, 0).into()).await.is_ok()
    }

    async fn verify(&self, address: SocketAddr) -> Verdict {
        match self.network.connect(&address.to_string()).await {
            Ok(_) => return Verdict::Usable,
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {}
            Err(_) => return Verdict::Unknown,
        }

        let loopback = LOOPBACK_ADDRESSES.map(|ip| SocketAddr::new(ip, address.port()));
        match self.prober.connect(&loopback).await {
            // The program may have opened its listener after the first attempt.
            Ok(_) if self.network.connect(&address.to_string()).await.is_ok() => Verdict::Usable,
            Ok(_) => Verdict::Unusable,
            Err(_) => Verdict::Unknown,
        }
    }
}
