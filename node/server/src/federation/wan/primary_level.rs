//! Refuses a primary below [`FeatureLevel::OLDEST`](carrack_authority::id::FeatureLevel::OLDEST), whose tables lack
//! records that this release relies on.
//!
//! A primary does not send its level. Its response to `ReportRole` shows whether the level is high enough.

use std::time::Duration;

use carrack_authority::{federation::Datacenter, levels::readers::PeerTooOld};
use carrack_base::grpc_client::call_with_timeout;
use carrack_federation::WanError;
use carrack_proto::wan::{ReportRoleRequest, ReportRoleResponse, calls_client::CallsClient};
use tonic::{Code, Status};

use super::{WanChannels, WanServerChannel};

/// Timeout of the check. A server without a leader responds only after 3 s.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

impl WanChannels {
    /// Connects to this secondary's primary, and fails if its feature level is too low. Each connection is checked once.
    pub(crate) async fn connect_primary(&self, primary: &Datacenter) -> Result<WanServerChannel, WanError> {
        let server = self.connect_any(primary).await?;
        if self.connections.lock().get(&primary.name).is_some_and(|connection| connection.is_level_checked) {
            return Ok(server);
        }

        let mut client = CallsClient::new(server.channel.clone());
        let response = call_with_timeout(CHECK_TIMEOUT, ReportRoleRequest {}, |request| client.report_role(request));

        if is_too_old(response.await).map_err(|status| self.handle_failure(&server, &status))? {
            // Another server may already have applied the entry that raises the level.
            self.fail_over(&primary.name, &server.address);
            return Err(WanError::TooOld(PeerTooOld::primary(&primary.name)));
        }

        if let Some(connection) = self.connections.lock().get_mut(&primary.name)
            && connection.open.as_ref().is_some_and(|(address, _)| *address == server.address)
        {
            connection.is_level_checked = true;
        }
        Ok(server)
    }
}

/// Interprets a response to `ReportRole`. Returns the error if it says nothing about the level.
fn is_too_old(response: Result<ReportRoleResponse, Status>) -> Result<bool, Status> {
    match response {
        Ok(role) => Ok(role.report.is_empty() && !role.is_unconfirmed),
        Err(status) if status.code() == Code::Unimplemented => Ok(true),
        // Only a datacenter that sends the report counts the call against the quota of forwarded requests. Clients that
        // have filled that quota must not block replication.
        Err(status) if status.code() == Code::ResourceExhausted => Ok(false),
        Err(status) => Err(status),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn primary_is_too_old_if_it_omits_its_role_report_without_a_reason() {
        let verdict = |response| is_too_old(response).map_err(|status| status.code());
        let bare = ReportRoleResponse { is_primary: true, ..ReportRoleResponse::default() };

        assert_eq!(verdict(Ok(bare.clone())), Ok(true));
        assert_eq!(verdict(Err(Status::unimplemented(""))), Ok(true));

        assert_eq!(verdict(Ok(ReportRoleResponse { report: vec![1].into(), ..bare.clone() })), Ok(false));
        assert_eq!(verdict(Ok(ReportRoleResponse { is_unconfirmed: true, ..bare })), Ok(false));
        assert_eq!(verdict(Err(Status::resource_exhausted("busy"))), Ok(false));

        assert_eq!(verdict(Err(Status::unavailable("shutting down"))), Err(Code::Unavailable));
    }
}
