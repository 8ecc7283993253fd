//! The service with which a transparent pod's proxy watches the mesh, and reports its clients.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use async_stream::try_stream;
use carrack_base::transparent::{AddressState, AddressWatch, ListCursor, MeshCache, UPDATE_BYTES_TARGET};
use carrack_http::{implement_rpcs, rpcs::RpcStream};
use carrack_proto::{
    convert::{catalog::ip_from_wire, mesh::port_report_from_wire, wan::MalformedMessage},
    mesh::{MeshRequest, MeshUpdate, PortReport, PortReportResponse, Resolution, mesh_server},
};
use tonic::{Request, Response, Status, Streaming};

use super::{calling_proxy::CallingProxy, identities::Identities, peer_caller};

pub(super) struct Mesh(Arc<Identities>);

impl mesh_server::Mesh for Mesh {
    type WatchStream = RpcStream<MeshUpdate>;

    implement_rpcs! {
        Mesh:
        watch(Streaming<MeshRequest>) -> RpcStream<MeshUpdate>;
        report_ports(PortReport) -> PortReportResponse;
    }
}

impl Mesh {
    pub(super) const fn new(identities: Arc<Identities>) -> Self {
        Self(identities)
    }

    /// Needs no login, because only a pod agent gets the data, and all of its callers are in that pod.
    async fn watch(&self, request: Request<Streaming<MeshRequest>>) -> Result<Response<RpcStream<MeshUpdate>>, Status> {
        let cache = self.0.api_state.state_cache.own_pod().mesh().clone();
        let mut requests = request.into_inner();

        Ok(Response::new(Box::pin(try_stream! {
            let Some(first) = requests.message().await? else { return };
            let mut updates = cache.updates();
            let mut proxy = ProxyCursor::new(cache, &first);

            loop {
                let update = proxy.next_update();
                if update != MeshUpdate::default() {
                    yield update;
                    continue;
                }

                let request = tokio::select! {
                    biased;
                    request = requests.message() => request,
                    // This cannot fail, because the cursor keeps the cache alive.
                    _ = updates.changed() => continue,
                };
                let Some(request) = request? else { return };
                proxy.change_addresses(&request).map_err(|error| Status::invalid_argument(error.to_string()))?;
            }
        })))
    }

    async fn report_ports(&self, request: Request<PortReport>) -> Result<Response<PortReportResponse>, Status> {
        let proxy = CallingProxy::identify(&self.0, peer_caller(&request)?).await?;
        let report = port_report_from_wire(request.into_inner());
        let report = report.map_err(|error| Status::invalid_argument(error.to_string()))?;

        proxy.require_service(&report.service)?;
        self.0.api_state.traffic.add_ports(report);
        Ok(Response::new(PortReportResponse {}))
    }
}

/// The data that one stream's proxy has received.
struct ProxyCursor {
    cache: Arc<MeshCache>,
    list: ListCursor,
    addresses: BTreeMap<IpAddr, (AddressWatch, AddressState)>,
}

impl ProxyCursor {
    fn new(cache: Arc<MeshCache>, first: &MeshRequest) -> Self {
        cache.mark_needed(first.policy_version);

        // The servers have already compared the versions.
        let mut list = ListCursor::new(first);
        list.stop_withholding();
        Self { cache, list, addresses: BTreeMap::new() }
    }

    fn change_addresses(&mut self, request: &MeshRequest) -> Result<(), MalformedMessage> {
        for address in &request.unsubscribe {
            self.addresses.remove(&ip_from_wire(address)?);
        }

        for subscription in &request.subscribe {
            let address = ip_from_wire(&subscription.address)?;

            // Beyond the limit, the address stays unresolved, which the proxy reports.
            if let Some(watch) = self.cache.watch(address) {
                self.addresses.insert(address, (watch, AddressState::default()));
            }
        }
        Ok(())
    }

    fn next_update(&mut self) -> MeshUpdate {
        let mut update = self.list.next_update(self.cache.policy().as_deref(), &self.cache.services());

        let mut bytes = 0;
        for (address, (_, sent)) in &mut self.addresses {
            let current = self.cache.address(*address);
            let Some(resolution) = current.resolution.as_ref().filter(|_| current != *sent) else { continue };

            bytes += resolution.backend.as_ref().map_or(0, |backend| backend.bytes());
            update.resolutions.push(Resolution { is_previous: !current.is_current, ..resolution.to_wire(*address) });
            *sent = current;

            if bytes >= UPDATE_BYTES_TARGET {
                break;
            }
        }
        update
    }
}
