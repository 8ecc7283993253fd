//! Forwards client HTTP requests to other datacenters. The response is returned unchanged.

use std::{sync::Arc, time::Duration};

use axum::http::Method;
use carrack_authority::{
    State,
    federation::{Datacenter, Table},
    id::Revision,
    spiffe::Name,
    text::{redacted::Redacted, stable_text::NO_PATH_TO_DATACENTER},
};
use carrack_base::grpc_client::call_with_timeout;
use carrack_federation::{WanError, takeover::promotion::RolePort};
use carrack_http::forwarding::message::{
    ForwardedRequest, ForwardedResponse, WAN_MESSAGE_BYTES_MAX, response_from_wire, to_wire,
};
use carrack_proto::{
    convert::wan::{MalformedMessage, table_to_wire},
    wan::{AwaitReplicationRequest, calls_client::CallsClient},
};
use carrack_raft::Replica;
use futures::future::{BoxFuture, FutureExt};
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};

use super::wan::{WanChannels, WanServerChannel};

/// The minimum time that must remain before the deadline to retry on another server.
const RETRY_TIME_MIN: Duration = Duration::from_secs(1);

/// The reason why a request that was forwarded to another datacenter got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WanForwardError {
    /// The datacenter does not exist.
    #[error("{NO_PATH_TO_DATACENTER} `{}`; known datacenters: {}", Redacted::new(datacenter), known.join(", "))]
    Unknown {
        /// The requested name.
        datacenter: String,
        /// The names of all known datacenters, including this one.
        known: Vec<String>,
    },
    /// The datacenter was unreachable, so the request was not executed.
    #[error("{0}")]
    Unreachable(WanError),
    /// The datacenter is overloaded and did not execute the request.
    #[error("{0}")]
    Busy(WanError),
    /// The connection failed after the request was sent, so the request may have been executed.
    #[error("{0}")]
    OutcomeUnknown(WanError),
}

/// A client that forwards HTTP requests to other datacenters.
pub trait DatacenterForwarder: RolePort {
    /// Forwards `request` to `datacenter` and returns the response. Times out after `duration`.
    fn call<'a>(
        &'a self,
        datacenter: &'a str,
        request: ForwardedRequest,
        duration: Duration,
    ) -> BoxFuture<'a, Result<ForwardedResponse, WanForwardError>>;

    /// Waits until the secondary `datacenter` has replicated `table` up to `revision`, or has given up.
    fn await_replication<'a>(
        &'a self,
        datacenter: &'a str,
        table: Table,
        revision: Revision,
        duration: Duration,
    ) -> BoxFuture<'a, Result<(), WanForwardError>>;
}

/// Forwards requests over the WAN to the datacenters in the replicated state.
pub struct WanForwarder {
    pub replica: Replica,
    /// Connections that never lead to a revoked server.
    pub channels: Arc<WanChannels>,
}

impl DatacenterForwarder for WanForwarder {
    fn await_replication<'a>(
        &'a self,
        datacenter: &'a str,
        table: Table,
        revision: Revision,
        duration: Duration,
    ) -> BoxFuture<'a, Result<(), WanForwardError>> {
        async move {
            let target = self.find(datacenter)?;
            let server = self.channels.connect_any(&target).await.map_err(WanForwardError::Unreachable)?;

            let mut calls = CallsClient::new(server.channel.clone());
            let request = AwaitReplicationRequest { table: table_to_wire(table).into(), revision: revision.0 };
            let result = call_with_timeout(duration, request, |request| calls.await_replication(request)).await;
            result.map(drop).map_err(|status| WanForwardError::Unreachable(self.handle_failure(&server, &status)))
        }
        .boxed()
    }

    fn call<'a>(
        &'a self,
        datacenter: &'a str,
        request: ForwardedRequest,
        duration: Duration,
    ) -> BoxFuture<'a, Result<ForwardedResponse, WanForwardError>> {
        async move {
            let target = self.find(datacenter)?;
            let deadline = Instant::now() + duration;
            let is_read = request.method == Method::GET;

            let result = self.send_once(&target, request.clone(), deadline).await;
            let is_time_left = deadline.saturating_duration_since(Instant::now()) >= RETRY_TIME_MIN;
            match result {
                // The connected server became unreachable. A read is safe to retry on another server.
                Err(first @ WanForwardError::OutcomeUnknown(WanError::Unreachable { .. }))
                    if is_read && is_time_left =>
                {
                    match self.send_once(&target, request, deadline).await {
                        Err(WanForwardError::Unreachable(_)) => Err(first),
                        result => result,
                    }
                }
                result => result,
            }
        }
        .boxed()
    }
}

impl WanForwarder {
    fn find(&self, datacenter: &str) -> Result<Arc<Datacenter>, WanForwardError> {
        let state = &self.replica.state().state;
        let found =
            Name::parse("datacenter", datacenter).ok().and_then(|name| state.federation().datacenter(&name).cloned());
        found.ok_or_else(|| WanForwardError::Unknown { datacenter: datacenter.into(), known: known_datacenters(state) })
    }

    async fn send_once(
        &self,
        datacenter: &Datacenter,
        request: ForwardedRequest,
        deadline: Instant,
    ) -> Result<ForwardedResponse, WanForwardError> {
        let is_own_primary = self.replica.state().state.cluster().primary() == Some(&datacenter.name);
        let server = if is_own_primary {
            timeout_at(deadline, self.channels.connect_primary(datacenter)).await
        } else {
            timeout_at(deadline, self.channels.connect_any(datacenter)).await
        };
        let server = server.unwrap_or_else(|_| {
            let datacenter = datacenter.name.clone();
            let reason = "no server in the remote datacenter responded in time".into();
            Err(WanError::Unreachable { datacenter, reason })
        });
        let server = server.map_err(WanForwardError::Unreachable)?;

        let calls = CallsClient::new(server.channel.clone());
        let mut calls =
            calls.max_decoding_message_size(WAN_MESSAGE_BYTES_MAX).max_encoding_message_size(WAN_MESSAGE_BYTES_MAX);

        let remaining = deadline.saturating_duration_since(Instant::now());
        let response =
            call_with_timeout(remaining, to_wire(request), |request| async move { calls.call(request).await }).await;
        let response = response.map_err(|status| match self.handle_failure(&server, &status) {
            busy @ WanError::Busy { .. } => WanForwardError::Busy(busy),
            // The remote server refused the call before it executed the client's request.
            refused @ WanError::Refused { .. } => WanForwardError::Unreachable(refused),
            other => WanForwardError::OutcomeUnknown(other),
        })?;

        let unreadable = |error: MalformedMessage| {
            let datacenter = datacenter.name.clone();
            let reason = error.to_string();
            WanForwardError::OutcomeUnknown(WanError::Unreadable { datacenter, reason })
        };
        response_from_wire(response).map_err(unreadable)
    }

    /// Converts a failed call into a [`WanError`]. A timeout does not cause a failover, because the server may only be
    /// slow. Keep-alive probes detect a server that is down.
    pub(super) fn handle_failure(&self, server: &WanServerChannel, status: &Status) -> WanError {
        match status.code() {
            Code::DeadlineExceeded => {
                WanError::Unreachable { datacenter: server.datacenter.clone(), reason: status.message().into() }
            }
            _ => self.channels.handle_failure(server, status),
        }
    }
}

fn known_datacenters(state: &State) -> Vec<String> {
    let own = state.cluster().identity().map(|cluster| cluster.datacenter.to_string());
    own.into_iter().chain(state.federation().datacenters().map(|other| other.name.to_string())).collect()
}
