//! Queries the roles of other datacenters, and sends this datacenter's claim to be the primary.

use std::time::Duration;

use bytes::Bytes;
use carrack_authority::{federation::Datacenter, id::FeatureLevel};
use carrack_base::{grpc_client::call_with_timeout, log};
use carrack_federation::takeover::promotion::{Role, RolePort};
use carrack_proto::{
    server::{SupersedeRequest, reports_client::ReportsClient},
    stored::{self, DecodeError, Kind, Schema},
    wan::{ReportRoleRequest, calls_client::CallsClient},
};
use futures::future::{BoxFuture, FutureExt};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::Instant;
use tonic::{Status, transport::Channel};

use super::forwarding::WanForwarder;
use crate::context::ServerContext;

const READ_TIMEOUT: Duration = Duration::from_secs(3);
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);

impl RolePort for WanForwarder {
    fn is_reachable<'a>(&'a self, datacenter: &'a Datacenter) -> BoxFuture<'a, bool> {
        async move { self.channels.probe(datacenter).await.iter().any(Result::is_ok) }.boxed()
    }

    fn is_unknown_to<'a>(&'a self, datacenter: &'a Datacenter) -> BoxFuture<'a, bool> {
        self.channels.is_unknown_to(datacenter).boxed()
    }

    fn role<'a>(&'a self, datacenter: &'a Datacenter) -> BoxFuture<'a, Option<Role>> {
        async move {
            let server = self.channels.connect_any(datacenter).await.ok()?;
            let response = CallsClient::new(server.channel.clone()).report_role(ReportRoleRequest {}).await;
            let response = response.map_err(|status| self.handle_failure(&server, &status)).ok()?.into_inner();

            // The next query goes to another server, which may have a leader.
            if response.is_unconfirmed {
                self.channels.handle_failure(&server, &Status::unavailable("the server has no leader"));
            }

            let report = open_envelope(Kind::Role, &response.report).unwrap_or_else(|error| {
                log::warn!(datacenter = %datacenter.name, %error, "cannot read another datacenter's role");
                None
            });
            Some(Role { is_primary: response.is_primary, report })
        }
        .boxed()
    }
}

/// Sends this primary's claim to the datacenter on `channel`. `is_promotion` is true if this datacenter was promoted
/// to replace that one.
pub(crate) async fn send_claim(context: &ServerContext, channel: Channel, is_promotion: bool) -> Result<(), Status> {
    // A deposed leader must not claim a role that its datacenter has since given up.
    let read = context.replica.read_linearizable(Instant::now() + READ_TIMEOUT).await;
    let state = &read.map_err(|error| Status::unavailable(error.to_string()))?.state;
    if !state.cluster().acts_as_primary() {
        return Err(Status::aborted("this datacenter is no longer the primary"));
    }

    let history = Some(state.recovery().history()).filter(|history| !history.is_empty());
    let history = seal_envelope(Kind::PrimaryHistory, history)?;
    let request = SupersedeRequest { history, needs_later_history: !is_promotion };

    let mut client = ReportsClient::new(channel);
    call_with_timeout(CLAIM_TIMEOUT, request, |request| client.supersede(request)).await.map(drop)
}

/// Encodes a value for a message between datacenters. A missing value is an empty field.
pub fn seal_envelope<T: Serialize>(kind: Kind, value: Option<&T>) -> Result<Bytes, Status> {
    let Some(value) = value else { return Ok(Bytes::new()) };

    let encoded = stored::encode(kind, Schema::for_level(FeatureLevel::OLDEST), value);
    encoded.map(Bytes::from).map_err(|error| Status::internal(error.to_string()))
}

/// Decodes a field that [`seal_envelope`] has encoded.
pub fn open_envelope<T: DeserializeOwned>(kind: Kind, field: &[u8]) -> Result<Option<T>, DecodeError> {
    if field.is_empty() {
        return Ok(None);
    }
    stored::decode(kind, field).map(Some)
}
