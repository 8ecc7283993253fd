//! The calls of the `Wan` service with which a secondary exchanges CRLs and CRL reports with the primary.

use std::{fmt::Display, time::Duration};

use carrack_authority::{
    State,
    revocation::crl::sync::{CrlItem, INVENTORY_KEYS},
    x509::ServerId,
};
use carrack_federation::ports::Log;
use carrack_proto::{
    convert::crl::{inventory_from_wire, inventory_to_wire, item_from_wire, item_to_wire},
    wan::{FetchCrlsRequest, FetchCrlsResponse, UploadCrlRequest, UploadCrlResponse},
};
use carrack_server::crl::FETCH_WAIT;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::{WanService, peer, shutdown_status, wait_for_shutdown};

/// How long a request waits for the leader to confirm that this server's state is current.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

fn invalid(error: impl Display) -> Status {
    Status::invalid_argument(error.to_string())
}

impl WanService {
    /// Admits a request, and returns the committed state. A server without a leader fails, so the caller moves on.
    async fn state_for_crl_request(&self, peer: &ServerId) -> Result<State, Status> {
        self.parts.shares.for_caller(&self.state(), peer).admit_crl_request()?;
        let state = self.parts.log.confirmed_state(READ_TIMEOUT).await;
        let state = state.map_err(|error| Status::unavailable(error.to_string()))?;

        let is_primary = state.cluster().require_primary("the set of CRLs");
        is_primary.map_err(|rejection| Status::failed_precondition(rejection.to_string()))?;
        Ok(state)
    }

    pub(super) async fn fetch_crls(
        &self,
        request: Request<FetchCrlsRequest>,
    ) -> Result<Response<FetchCrlsResponse>, Status> {
        let peer = peer(&request)?;
        let _permit = self.parts.shares.for_caller(&self.state(), &peer).try_acquire_stream()?;
        let mut state = self.state_for_crl_request(&peer).await?;
        let request = request.into_inner();
        let peer_inventory = inventory_from_wire(&request.inventory).map_err(invalid)?;

        if state.crl_inventory_revision().0 == request.revision && state.crl_items_for(&peer_inventory).is_empty() {
            let revisions = INVENTORY_KEYS.map(|key| (key, state.modified(&key)));
            tokio::select! {
                () = self.parts.log.changed(revisions.into(), Instant::now() + FETCH_WAIT) => state = self.parts.log.state(),
                () = wait_for_shutdown(self.parts.stopped.clone()) => return Err(shutdown_status()),
            }
        }

        let items = state.crl_items_for(&peer_inventory).iter().map(item_to_wire).collect::<Result<_, _>>();
        let encoded = items.and_then(|items| Ok((items, inventory_to_wire(&state.crl_inventory())?)));
        let (items, inventory) = encoded.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(FetchCrlsResponse { inventory, revision: state.crl_inventory_revision().0, items }))
    }

    pub(super) async fn upload_crl(
        &self,
        request: Request<UploadCrlRequest>,
    ) -> Result<Response<UploadCrlResponse>, Status> {
        let peer = peer(&request)?;
        let state = self.state_for_crl_request(&peer).await?;
        let item = item_from_wire(&request.into_inner().item).map_err(invalid)?;
        if matches!(&item, CrlItem::Report(report) if report.datacenter != peer.datacenter) {
            return Err(Status::permission_denied("a datacenter may send only its own CRL report"));
        }

        if let Some(command) = item.into_command(&state).map_err(invalid)? {
            self.record(command).await?;
        }
        Ok(Response::new(UploadCrlResponse {}))
    }
}
