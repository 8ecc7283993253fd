//! The outbound side of the proxy. Local programs connect in plaintext, and the proxy connects to an instance of the
//! upstream over mTLS. It verifies the upstream's certificate before it sends any data, and resets the connection when
//! that certificate is no longer valid.

mod query;
mod repeat_limiter;
mod route;

use std::{future::pending, io, sync::Arc, time::Duration};

use carrack_authority::spiffe::SpiffeId;
use carrack_base::{live_traffic::Peer, log};
use carrack_proto::traffic;
use tokio::{sync::Semaphore, time::sleep};

pub(super) use self::{query::QueryRouter, route::RouteBuilder};
use self::{
    repeat_limiter::RepeatLimiter,
    route::{Route, UpstreamConnection},
};
use crate::{
    CONNECTIONS_MAX, RemoteGroup, Remotes, Upstream, UpstreamTarget,
    accept::{ConnectionTracker, serve_connections},
    agent::{AgentClient, ProxyIdentity, SharedAgent},
    metrics::ProxyMetrics,
    network::{BoxedRelayStream, RelayListener},
    record::{ConnectionRecord, Refusal},
    relay::Relay,
    tls::mesh::{ExpectedPeer, MeshPeer},
};

/// A connection that lasts this long counts as working. In TLS 1.3, a denial arrives only after the client's handshake.
const REFUSAL_DELAY_MAX: Duration = Duration::from_secs(1);

/// Supplies the route for each new connection to an upstream.
pub(super) enum RouteSource {
    Fixed(Arc<Route>),
    Query(Arc<QueryRouter>),
}

impl RouteSource {
    /// The connection does not hold its route, so it neither depends on a replaced route nor keeps its subscriptions.
    /// The peer is the one that the route prefers.
    async fn connect(&self) -> (Peer, io::Result<UpstreamConnection>) {
        let route = match self {
            Self::Fixed(route) => route.clone(),
            Self::Query(router) => match router.route().await {
                Ok(route) => route,
                Err(reason) => return (Peer::Unidentified, Err(io::Error::other(reason))),
            },
        };
        (route.preferred_peer.clone(), route.connect().await)
    }
}

/// The listener of one upstream.
pub(super) struct Outbound {
    agent: SharedAgent,
    /// The upstream's name in logs and metrics: a service in the local trust domain, a SPIFFE ID, or `query:NAME`.
    name: String,
    routes: RouteSource,
    metrics: Arc<ProxyMetrics>,
    /// `None` if the upstream has only listed addresses. Every failure is then logged.
    repeat_limiter: Option<RepeatLimiter>,
}

impl Outbound {
    pub(super) fn new(
        agent: SharedAgent,
        upstream: &Upstream,
        routes: RouteSource,
        metrics: Arc<ProxyMetrics>,
    ) -> Arc<Self> {
        let uses_catalog = upstream.uses_catalog() || matches!(routes, RouteSource::Query(_));
        let repeat_limiter = uses_catalog.then(RepeatLimiter::default);
        Arc::new(Self { agent, name: upstream.target.to_string(), routes, metrics, repeat_limiter })
    }

    pub(super) fn status(&self) -> traffic::Upstream {
        let status = match &self.routes {
            RouteSource::Fixed(route) => route.status(),
            RouteSource::Query(router) => match router.current_route() {
                Ok(route) => route.status(),
                Err(reason) => traffic::Upstream { problem: reason.to_string(), ..traffic::Upstream::default() },
            },
        };
        traffic::Upstream { name: self.name.clone(), ..status }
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
        let mut record = ConnectionRecord::outbound(&self.metrics);
        let (preferred_peer, connected) = self.routes.connect().await;
        record.identify_server(&self.name, preferred_peer);

        match connected {
            Ok(UpstreamConnection { stream: service, peer, datacenter }) => {
                record.reached(&peer, datacenter.as_ref());
                relay_to_service(&self.agent, &record, program, service, &peer).await;
            }
            Err(error) => {
                if self.repeat_limiter.as_ref().is_none_or(|limiter| limiter.admit(error.to_string())) {
                    log::warn!(service = self.name, %error, "cannot connect to an upstream service");
                }
                record.refused(&Refusal::Upstream(error));
            }
        }
    }
}

/// Relays a local program's connection for as long as the service's certificate stays valid.
pub(crate) async fn relay_to_service(
    agent: &AgentClient,
    record: &ConnectionRecord<'_>,
    program: BoxedRelayStream,
    mut service: BoxedRelayStream,
    peer: &MeshPeer,
) {
    let name = record.name();
    let established = record.established();
    let confirm = async {
        sleep(REFUSAL_DELAY_MAX).await;
        established.confirm();
        pending().await
    };

    let (mut program, _open) = record.meter(program);
    let relay = Relay::new(&mut program, &mut *service);

    tokio::select! {
        // A revocation that arrived during the handshake must be seen before the first byte is relayed.
        biased;
        reason = agent.mesh().wait_until_distrusted(peer) => {
            log::warn!(service = name, reason, "resetting a connection because the upstream is no longer trusted");
            record.ended();
        }
        // An expired certificate cannot be revoked, so a connection must not outlive it.
        () = agent.sleep_until(peer.not_after) => {
            log::info!(service = name, "resetting a connection because the upstream's certificate has expired");
        }
        relayed = relay.run() => {
            if let Err(error) = &relayed {
                log::debug!(service = name, %error, "a connection to an upstream service failed");
            }

            match relayed {
                Err(error) if relay.has_server_failed_silently() => established.fail(&error),
                _ => established.confirm(),
            }
        }
        () = confirm => {}
    }
}

/// Returns the identity that a group must present. It depends only on the arguments, their prepared query and the
/// proxy's own leaf, never on a registration.
fn expected_peer(upstream: &Upstream, group: &RemoteGroup, identity: &ProxyIdentity) -> ExpectedPeer {
    let in_datacenter = |datacenter, service| {
        ExpectedPeer::InDatacenter(SpiffeId::service(identity.trust_domain.clone(), datacenter, service))
    };

    match (upstream.target.clone(), group.datacenter.clone()) {
        (UpstreamTarget::Query(_), _) => unreachable!("an unresolved query has no groups"),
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
    use carrack_authority::spiffe::Name;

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
