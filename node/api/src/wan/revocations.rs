//! The calls of the `Wan` service that carry leaf revocations between the primary and a secondary.

use std::time::Duration;

use carrack_authority::{Command, State, revocation::Revocation, spiffe::Name};
use carrack_base::log;
use carrack_federation::Log;
use carrack_proto::{
    convert::wan::revocation_from_wire,
    wan::{FindLeavesRequest, FindLeavesResponse, ForwardRevocationsRequest, ForwardRevocationsResponse},
};
use carrack_server::federation::leaf_revocations::find_leaves;
use tonic::{Request, Response, Status};

use super::{WanService, malformed, peer};

/// How long a search waits for the leader to confirm that this server's state is current.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the revocations that fit into a secondary's share. The secondary sends the others again. If none fits,
/// returns all of them, so that the state machine's rejection gives the reason.
fn within_share(state: &State, datacenter: &Name, revocations: Vec<Revocation>) -> Vec<Revocation> {
    let capacity = state.revocation().capacity_for(state.federation(), datacenter);

    // Extending a stored revocation needs no capacity.
    let is_stored =
        |revocation: &Revocation| state.revocation().revoked_leaves().find_by_serial(&revocation.serial).is_some();
    let (stored, new): (Vec<_>, Vec<_>) = revocations.into_iter().partition(is_stored);

    if stored.is_empty() && capacity == 0 {
        new
    } else {
        stored.into_iter().chain(new.into_iter().take(capacity)).collect()
    }
}

impl WanService {
    pub(super) async fn forward_revocations(
        &self,
        request: Request<ForwardRevocationsRequest>,
    ) -> Result<Response<ForwardRevocationsResponse>, Status> {
        let peer = peer(&request)?;
        self.parts.shares.for_datacenter(&peer.datacenter).admit_revocations()?;
        let revocations = request.into_inner().revocations.into_iter().map(revocation_from_wire);
        let revocations = revocations.collect::<Result<Vec<_>, _>>().map_err(malformed)?;

        let state = self.parts.log.state();
        let is_primary = state.cluster().require_primary("a forwarded revocation");
        is_primary.map_err(|rejection| Status::failed_precondition(rejection.to_string()))?;
        if revocations.iter().any(|revocation| state.issuance().log().find(&revocation.serial).is_some()) {
            return Err(Status::permission_denied("a secondary cannot revoke a certificate that the primary issued"));
        }

        log::warn!(datacenter = %peer.datacenter, server = %peer.node, count = revocations.len(), "a secondary has forwarded \
            its revocations");

        // A compromised secondary must not be able to fill the table.
        let admitted = within_share(&state, &peer.datacenter, revocations);
        self.record(Command::RevokeForwardedLeaves(peer.datacenter, admitted)).await?;
        Ok(Response::new(ForwardRevocationsResponse {}))
    }

    pub(super) async fn find_leaves(
        &self,
        request: Request<FindLeavesRequest>,
    ) -> Result<Response<FindLeavesResponse>, Status> {
        let peer = peer(&request)?;
        let quota = self.parts.shares.for_datacenter(&peer.datacenter);
        let _permit = quota.try_acquire_forwarded_request()?;

        // A lagging server would omit the latest certificates.
        let state = self.parts.log.confirmed_state(READ_TIMEOUT).await;
        let state = state.map_err(|error| Status::unavailable(error.to_string()))?;
        if state.cluster().primary() != Some(&peer.datacenter) {
            return Err(Status::permission_denied("only the primary may search this datacenter's issuance log"));
        }

        find_leaves(&self.parts.context, &state, request.into_inner()).map(Response::new)
    }
}
