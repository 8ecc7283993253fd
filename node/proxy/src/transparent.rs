//! Transparent mTLS in a Kubernetes pod. The application uses its usual addresses, and the kernel redirects its
//! connections to this proxy.
//!
//! Start at [`Interception::start`]. `outbound` connects to the original address, with mTLS if `routes` requires it.
//! `inbound` lets `opening` distinguish that handshake from all other traffic on the application's own port. `rules`
//! installs the redirect, `probes` runs the kubelet's probes, and `report` collects the clients for `carrack mtls status`.

mod inbound;
mod nftables;
mod opening;
mod outbound;
mod probes;
mod report;
mod routes;
mod rules;
mod startup;

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use carrack_authority::transparent::{INBOUND_PORT, OUTBOUND_PORT, probe::PodProbe};
use carrack_base::{config::networks::Networks, transparent::MeshCache};
use tokio::task::JoinSet;

pub use self::rules::{RedirectError, redirect};
use self::{inbound::InterceptedInbound, outbound::InterceptedOutbound, routes::Routes};
pub(crate) use self::{outbound::ConnectError, probes::Probes, report::ClientReport, startup::StartBlocker};
use crate::{
    ProxyError, accept::ConnectionTracker, http::HttpPort, inbound::InboundClients, listen, network::RelayNetwork,
};

/// The facts about a transparent proxy's pod and cluster.
#[derive(Clone, Debug)]
pub struct TransparentOptions {
    /// The pod's addresses. The kubelet would send its probes to the first.
    pub addresses: Vec<IpAddr>,
    /// The pod's service account, by which `plaintext-ports` names it.
    pub account: String,
    pub pod_networks: Networks,
    pub service_networks: Networks,
    pub probes: Vec<PodProbe>,
}

/// The first byte that a destination's proxy sends after the handshake. The client sends no data before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Admission {
    Accepted = 1,
    Denied = 2,
    /// The application or its agent is down, so the client may try another pod.
    Unavailable = 3,
}

impl Admission {
    fn from_byte(byte: u8) -> Option<Self> {
        [Self::Accepted, Self::Denied, Self::Unavailable].into_iter().find(|admission| *admission as u8 == byte)
    }
}

/// The state that both directions share.
pub(crate) struct Interception {
    pub(crate) options: TransparentOptions,
    pub(crate) network: Arc<dyn RelayNetwork>,
    pub(crate) mesh: Arc<MeshCache>,
    pub(crate) clients: Arc<InboundClients>,
    pub(crate) report: Arc<ClientReport>,
    pub(crate) http_ports: BTreeMap<u16, Arc<HttpPort>>,
}

impl Interception {
    /// Opens the listeners once the proxy knows its mode and all Services. Returns when the redirect is proven to work.
    pub(crate) async fn start(
        self,
        tasks: &mut JoinSet<()>,
        inbound_tasks: &mut JoinSet<()>,
        connections: &ConnectionTracker,
    ) -> Result<(), ProxyError> {
        let interception = Arc::new(self);
        let Self { options, network, mesh, clients, .. } = &*interception;

        let routes = Arc::new(Routes::new(mesh.clone(), options));
        tasks.spawn(routes.clone().run(clients.agent.socket().clone()));
        interception.wait_for_mesh().await;

        // The kernel redirects an outbound connection to the loopback address of the same IP family.
        let mut loopbacks = vec![IpAddr::from(Ipv4Addr::LOCALHOST)];
        if options.addresses.iter().any(IpAddr::is_ipv6) {
            loopbacks.push(Ipv6Addr::LOCALHOST.into());
        }

        let outbound = InterceptedOutbound::new(interception.clone(), routes);
        for loopback in loopbacks {
            let listener = listen(&**network, (loopback, OUTBOUND_PORT).into()).await?;
            tasks.spawn(outbound.clone().accept(listener, connections.clone()));
        }

        let listener = listen(&**network, (Ipv6Addr::UNSPECIFIED, INBOUND_PORT).into()).await?;
        inbound_tasks.spawn(InterceptedInbound::new(interception.clone()).accept(listener, connections.clone()));

        interception.wait_for_rules().await;
        Ok(())
    }
}
