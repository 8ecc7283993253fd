//! The outbound side of the proxy. Local programs connect in plaintext, and the proxy connects to an instance of the
//! upstream over mTLS. It verifies the upstream's certificate before it sends any data, and resets the connection when
//! that certificate is no longer valid.

use std::sync::Arc;

use carrack_authority::spiffe::{Name, SpiffeId};
use carrack_base::{
    log,
    network::relay::{BoxedRelayStream, RelayListener, RelayNetwork},
    tls::mesh::{ExpectedPeer, MeshDialer},
};
use futures::TryFutureExt;
use tokio::sync::Semaphore;

use crate::{
    CONNECTIONS_MAX, RemoteGroup, Remotes, SniRequired, Upstream, UpstreamTarget,
    accept::{ConnectionTracker, serve_connections},
    agent::{ProxyIdentity, SharedAgent},
    endpoints::{Endpoints, Selection},
    metered::Metered,
    metrics::{Direction, Outcome, ProxyMetrics},
    relay::Relay,
};

/// The listener of one upstream.
pub(super) struct Outbound {
    agent: SharedAgent,
    /// The upstream's name in logs and metrics: a service name in the local trust domain, or a full SPIFFE ID.
    name: String,
    /// The dialer and the datacenter of each group of addresses.
    dialers: Vec<(MeshDialer, Option<Name>)>,
    endpoints: Arc<Endpoints>,
    metrics: Arc<ProxyMetrics>,
}

impl Outbound {
    pub(super) fn new(
        agent: SharedAgent,
        upstream: &Upstream,
        identity: &ProxyIdentity,
        network: Arc<dyn RelayNetwork>,
        metrics: Arc<ProxyMetrics>,
    ) -> Result<Arc<Self>, SniRequired> {
        let mut dialers = Vec::new();
        let mut groups = Vec::new();
        let mut selection = Selection::RoundRobin;

        for group in &upstream.groups {
            let expected = expected_peer(upstream, group, identity);
            let sni = if group.is_local_catalog(&identity.datacenter) {
                group.sni.clone()
            } else {
                upstream.sni(group, &identity.trust_domain)?
            };
            if sni.is_some() {
                selection = Selection::Distant;
            }

            dialers.push((agent.mesh().dialer(expected, sni), group.datacenter.clone()));
            groups.push((group.datacenter.as_ref().map_or("", Name::as_str), group.remotes.listed()));
        }

        let name = upstream.target.to_string();
        let endpoints = Endpoints::new(network, &groups, selection);
        Ok(Arc::new(Self { agent, name, dialers, endpoints, metrics }))
    }

    pub(super) fn endpoints(&self) -> &Arc<Endpoints> {
        &self.endpoints
    }

    /// Serves local programs until the future is dropped.
    pub(super) async fn run(self: Arc<Self>, listener: Box<dyn RelayListener>, tracker: ConnectionTracker) {
        let serve = |stream, _| {
            let outbound = self.clone();
            async move { outbound.serve(stream).await }
        };
        serve_connections(listener, Arc::new(Semaphore::new(CONNECTIONS_MAX)), &tracker, serve).await;
    }

    async fn serve(&self, program: BoxedRelayStream) {
        let name = self.name.as_str();
        let metrics = &self.metrics;

        let handshake = |stream, group: usize| {
            let (dialer, datacenter) = &self.dialers[group];
            dialer.connect(stream).map_ok(move |connection| (connection, datacenter))
        };
        let ((mut service, peer), datacenter) = match self.endpoints.connect(handshake).await {
            Ok(connected) => connected,
            Err(error) => {
                metrics.count(Direction::Out, name, Outcome::Refused);
                log::warn!(service = name, %error, "cannot connect to an upstream service");
                return;
            }
        };

        metrics.count(Direction::Out, name, Outcome::Allowed);
        if let Some(datacenter) = datacenter {
            metrics.count_datacenter(name, datacenter);
        }

        let _open = metrics.track_open(Direction::Out, name);
        let mut program = Metered::new(program, metrics.bytes(Direction::Out, name));
        let relay = Relay::new(&mut program, &mut *service);

        tokio::select! {
            // A revocation that arrived during the handshake must be seen before the first byte is relayed.
            biased;
            reason = self.agent.mesh().wait_until_distrusted(&peer) => {
                log::warn!(service = name, reason, "resetting a connection because the upstream is no longer trusted");
                metrics.count(Direction::Out, name, Outcome::Ended);
            }
            // An expired certificate cannot be revoked, so a connection must not outlive it.
            () = self.agent.sleep_until(peer.not_after) => {
                log::info!(service = name, "resetting a connection because the upstream's certificate has expired");
            }
            relayed = relay.run() => if let Err(error) = relayed {
                log::debug!(service = name, %error, "a connection to an upstream service failed");
            }
        }
    }
}

/// Returns the identity that a group must present. It depends only on the arguments and on the proxy's own leaf, never
/// on data from the catalog.
fn expected_peer(upstream: &Upstream, group: &RemoteGroup, identity: &ProxyIdentity) -> ExpectedPeer {
    let in_datacenter = |datacenter, service| {
        ExpectedPeer::InDatacenter(SpiffeId::service(identity.trust_domain.clone(), datacenter, service))
    };

    match (upstream.target.clone(), group.datacenter.clone()) {
        (UpstreamTarget::Id(id), _) => ExpectedPeer::Id(id),
        (UpstreamTarget::Service(service), Some(datacenter)) => in_datacenter(datacenter, service),
        (UpstreamTarget::Service(service), None) => match group.remotes {
            Remotes::Listed(_) => ExpectedPeer::Service(service),
            Remotes::Catalog => in_datacenter(identity.datacenter.clone(), service),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_catalog_upstream_accepts_one_datacenter_and_reaches_remote_ones_through_gateways() {
        let identity = ProxyIdentity {
            service: Name::parse("service", "api").unwrap(),
            datacenter: Name::parse("datacenter", "dc1").unwrap(),
            trust_domain: "x.test".parse().unwrap(),
            fingerprint: [0; 32],
        };

        for (suffix, datacenter, watched) in
            [("", "dc1", "web"), ("@dc1/catalog", "dc1", "web"), ("@dc2/catalog", "dc2", "mesh-gateway")]
        {
            let upstream: Upstream = format!("web=127.0.0.1:1{suffix}").parse().unwrap();
            let group = &upstream.groups[0];
            assert_eq!(upstream.catalog_service(group, &identity.datacenter).unwrap().as_str(), watched);

            let expected: SpiffeId = format!("spiffe://x.test/ns/default/dc/{datacenter}/svc/web").parse().unwrap();
            let peer = expected_peer(&upstream, group, &identity);
            assert!(matches!(peer, ExpectedPeer::InDatacenter(id) if id == expected), "{upstream}");
        }
    }
}
