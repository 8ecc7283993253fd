//! Collects the clients of each port for the agent, for `carrack mtls status`.

use std::{sync::Arc, time::Duration};

use carrack_authority::spiffe::{Name, SpiffePath, TrustDomain};
use carrack_base::{grpc_client::call_with_timeout, transparent::PortUses};
use carrack_proto::{
    convert::mesh::{PortClient, PortReport, PortUse, port_report_to_wire},
    mesh::mesh_client::MeshClient,
};
use parking_lot::Mutex;
use tonic::Status;

use super::TransparentOptions;
use crate::{
    agent::{ProxyIdentity, SharedAgent},
    tls::mesh::MeshPeer,
};

const REPORT_TIMEOUT: Duration = Duration::from_secs(8);

pub(crate) struct ClientReport {
    agent: SharedAgent,
    service: Name,
    trust_domain: TrustDomain,
    account: String,
    unreported: Mutex<PortUses>,
}

impl ClientReport {
    pub(crate) fn new(agent: SharedAgent, identity: &ProxyIdentity, options: &TransparentOptions) -> Arc<Self> {
        Arc::new(Self {
            agent,
            service: identity.service.clone(),
            trust_domain: identity.trust_domain.clone(),
            account: options.account.clone(),
            unreported: Mutex::default(),
        })
    }

    pub(crate) fn add(&self, port: u16, is_http: bool, client: PortClient) {
        self.unreported.lock().add(PortUse { port, is_http, client });
    }

    pub(crate) fn add_denied_request(&self, port: u16, peer: &MeshPeer) {
        if let Some(service) = self.service_of(peer) {
            self.add(port, true, PortClient::DeniedRequests(service));
        }
    }

    /// Sends the unreported clients. After an error, they stay for the next call.
    pub(crate) async fn send(&self) -> Result<(), Status> {
        let uses = self.unreported.lock().take();
        if uses.is_empty() {
            return Ok(());
        }

        let report = PortReport { service: self.service.clone(), account: self.account.clone(), uses };
        let call = async {
            let mut client = MeshClient::new(self.agent.current_channel()?);
            call_with_timeout(REPORT_TIMEOUT, port_report_to_wire(&report), |request| client.report_ports(request))
                .await
        };

        call.await.map(drop).inspect_err(|_| {
            let mut unreported = self.unreported.lock();
            report.uses.into_iter().for_each(|port_use| unreported.add(port_use));
        })
    }

    /// Returns the service of a peer in the local trust domain.
    pub(crate) fn service_of(&self, peer: &MeshPeer) -> Option<Name> {
        match peer.id.to_spiffe_id().filter(|id| id.trust_domain == self.trust_domain)?.path {
            SpiffePath::Service { service, .. } => Some(service),
            _ => None,
        }
    }
}
