//! Sends a secondary's records to a primary that has taken over from lost servers.

use std::time::Duration;

use carrack_authority::{
    State,
    federation::Datacenter,
    levels::{EXPOSURE, TAKEOVER},
    takeover::HandbackPart,
};
use carrack_base::log;
use carrack_proto::{
    server::{HandbackRequest, reports_client::ReportsClient},
    stored::{self, Kind, Schema},
};
use tonic::Code;

use super::wan::WanChannels;
use crate::server::{
    grpc_client::{call_with_timeout, failure_reason},
    reconciler::StepError,
};

/// Timeout for the primary to commit one part.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Sends every part of the handback in order. Merging a part twice has no further effect, so a failed handback is
/// repeated from the start.
pub(crate) async fn hand_back(channels: &WanChannels, state: &State, primary: &Datacenter) -> Result<(), StepError> {
    let channel = channels.connect_any(primary).await?.channel;
    for part in state.handback() {
        let level = if matches!(part, HandbackPart::CrossSignatures(_) | HandbackPart::RemovedDatacenter(_)) {
            EXPOSURE
        } else {
            TAKEOVER
        };
        let request = HandbackRequest { part: stored::encode(Kind::Handback, Schema::for_level(level), &part)?.into() };
        let mut client = ReportsClient::new(channel.clone());
        let sent =
            call_with_timeout(RESPONSE_TIMEOUT, request, |request| async move { client.hand_back(request).await });
        match sent.await {
            // A primary below feature level 4 cannot store this part, and must still receive the others.
            Err(status)
                if level == EXPOSURE && matches!(status.code(), Code::InvalidArgument | Code::FailedPrecondition) =>
            {
                log::warn!(reason = status.message(), "the primary has not accepted a record of feature level 4");
            }
            sent => drop(sent.map_err(|status| failure_reason(&status))?),
        }
    }
    log::info!(primary = %primary.name, "handed back this datacenter's revocations, roots and issuers to the primary");
    Ok(())
}
