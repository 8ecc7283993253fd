//! A route pairs the addresses of an upstream with the identities that they must present. One connection uses one
//! route, so it never combines the addresses of one service with the identity of another.

use std::{io, sync::Arc};

use carrack_authority::{
    catalog::{EndpointSelector, InstanceFilter},
    spiffe::{Name, SpiffeId},
};
use carrack_base::live_traffic::Peer;
use carrack_proto::traffic;
use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinSet;

use super::expected_peer;
use crate::{
    RemoteGroup, Remotes, SniRequired, Upstream, UpstreamTarget,
    agent::{ProxyIdentity, SharedAgent},
    discovery::Subscriptions,
    endpoints::{Endpoints, Selection},
    network::{BoxedRelayStream, RelayNetwork},
    tls::{
        mesh::{MeshDialer, MeshPeer},
        server_name::SniName,
    },
};

/// An mTLS connection to a verified upstream.
pub(super) struct UpstreamConnection {
    pub(super) stream: BoxedRelayStream,
    pub(super) peer: MeshPeer,
    pub(super) datacenter: Option<Name>,
}

pub(crate) struct Route {
    /// The dialer and the datacenter of each group of addresses.
    dialers: Arc<[(MeshDialer, Option<Name>)]>,
    pub(super) endpoints: Arc<Endpoints>,
    /// The identity of the first group, under which a connection is counted if it reaches none.
    pub(super) preferred_peer: Peer,
    /// The parts of the status that never change.
    description: traffic::Upstream,
    /// Dropping these tasks releases the route's subscriptions.
    _catalog_updates: JoinSet<()>,
}

impl Route {
    pub(super) fn status(&self) -> traffic::Upstream {
        let (problem, is_refused) = self.endpoints.catalog_problem().unwrap_or_default();
        traffic::Upstream { problem, is_refused, ..self.description.clone() }
    }

    pub(super) async fn connect(&self) -> io::Result<UpstreamConnection> {
        let dialers = self.dialers.clone();
        let handshake = move |stream, group: usize| {
            let dialers = dialers.clone();
            async move {
                let (dialer, datacenter) = &dialers[group];
                let (stream, peer) = dialer.connect(stream).await?;
                Ok(UpstreamConnection { stream, peer, datacenter: datacenter.clone() })
            }
        };
        self.endpoints.connect(handshake).await
    }
}

/// Builds the routes of one proxy. They share their subscriptions.
pub(crate) struct RouteBuilder {
    agent: SharedAgent,
    identity: ProxyIdentity,
    network: Arc<dyn RelayNetwork>,
    subscriptions: Mutex<Subscriptions>,
}

impl RouteBuilder {
    pub(crate) fn new(agent: SharedAgent, identity: ProxyIdentity, network: Arc<dyn RelayNetwork>) -> Self {
        let subscriptions = Mutex::new(Subscriptions::new(agent.socket().clone()));
        Self { agent, identity, network, subscriptions }
    }

    /// An upstream with a `filter` must have only the local group, because a gateway cannot apply one.
    pub(crate) fn build(&self, upstream: &Upstream, filter: &InstanceFilter) -> Result<Arc<Route>, SniRequired> {
        let mut dialers = Vec::new();
        let mut groups = Vec::new();
        let mut selection = Selection::RoundRobin;

        for group in &upstream.groups {
            let expected = expected_peer(upstream, group, &self.identity);
            let sni = self.sni(upstream, group)?;
            if sni.is_some() {
                selection = Selection::Distant;
            }

            dialers.push((self.agent.mesh().dialer(expected, sni), group.datacenter.clone()));
            groups.push((group.datacenter.as_ref().map_or("", Name::as_str), group.remotes.listed()));
        }

        let endpoints = Endpoints::new(self.network.clone(), &groups, selection);
        let catalog_updates = self.watch_catalog(upstream, filter, &endpoints);
        let preferred_peer = self.preferred_peer(upstream);
        let description = self.describe(upstream, &preferred_peer);
        Ok(Arc::new(Route {
            dialers: dialers.into(),
            endpoints,
            preferred_peer,
            description,
            _catalog_updates: catalog_updates,
        }))
    }

    fn preferred_peer(&self, upstream: &Upstream) -> Peer {
        let ProxyIdentity { trust_domain, datacenter: local, .. } = &self.identity;
        let datacenter = upstream.groups.first().and_then(|group| group.datacenter.as_ref()).unwrap_or(local);

        match &upstream.target {
            UpstreamTarget::Service(service) => {
                Peer::from(&SpiffeId::service(trust_domain.clone(), datacenter.clone(), service.clone()))
            }
            UpstreamTarget::Id(id) => Peer::from_id(id.clone()),
            UpstreamTarget::Query(_) => Peer::Unidentified,
        }
    }

    fn describe(&self, upstream: &Upstream, preferred_peer: &Peer) -> traffic::Upstream {
        let Some((service, first)) = preferred_peer.service(&self.identity.trust_domain) else {
            return traffic::Upstream::default();
        };

        let uses_catalog = upstream.groups.first().is_some_and(|group| group.remotes == Remotes::Catalog);
        let failover = upstream.groups.iter().skip(1).filter_map(|group| group.datacenter.as_ref());
        traffic::Upstream {
            service: service.to_string(),
            datacenters: [&first].into_iter().chain(failover).map(Name::to_string).collect(),
            uses_catalog,
            accepts_any_datacenter: !uses_catalog && upstream.groups.iter().all(|group| group.datacenter.is_none()),
            ..traffic::Upstream::default()
        }
    }

    pub(super) fn local_datacenter(&self) -> &Name {
        &self.identity.datacenter
    }

    pub(super) fn subscriptions(&self) -> MutexGuard<'_, Subscriptions> {
        self.subscriptions.lock()
    }

    pub(super) fn sni(&self, upstream: &Upstream, group: &RemoteGroup) -> Result<Option<SniName>, SniRequired> {
        if group.is_local_catalog(self.local_datacenter()) {
            Ok(group.sni.clone())
        } else {
            upstream.sni(group, &self.identity.trust_domain)
        }
    }

    fn watch_catalog(&self, upstream: &Upstream, filter: &InstanceFilter, endpoints: &Arc<Endpoints>) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for (index, group) in upstream.groups.iter().enumerate() {
            if let Some(service) = upstream.catalog_service(group, self.local_datacenter()) {
                let selector = EndpointSelector { service, filter: filter.clone() };
                let subscription = self.subscriptions().subscribe_to_selected(selector);
                tasks.spawn(endpoints.watch_catalog(index, subscription, self.identity.fingerprint));
            }
        }
        tasks
    }
}
