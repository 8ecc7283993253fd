//! Streams the changes of a replicated table to a secondary datacenter as gRPC messages.

use std::pin::Pin;

use carrack_federation::{ReplicationMessage, primary::PrimaryError};
use carrack_proto::{convert::wan::follow_response_to_wire, wan::FollowResponse};
use futures::{Stream, StreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tonic::Status;

use super::{shutdown_status, wait_for_shutdown};

/// Converts table changes to gRPC messages. The stream holds the caller's quota permit while it is open, and closes
/// when this server shuts down.
pub(super) fn responses(
    updates: impl Stream<Item = Result<ReplicationMessage, PrimaryError>> + Send + 'static,
    permit: OwnedSemaphorePermit,
    stopped: watch::Receiver<bool>,
) -> Pin<Box<dyn Stream<Item = Result<FollowResponse, Status>> + Send>> {
    let messages = updates.map(move |update| {
        let _permit = &permit;

        let ReplicationMessage { change, to, is_all, primary_revision, digests } = update.map_err(super::status)?;
        let digest = digests.permanent.map(|digest| digest.0.to_vec().into()).unwrap_or_default();
        let (ending_after_ms, ending_digest) =
            digests.expiring.map(|(after, digest)| (after.0, digest.0.to_vec().into())).unwrap_or_default();

        Ok(FollowResponse {
            digest,
            ending_digest,
            ending_after_ms,
            ..follow_response_to_wire(&change, &to, is_all, primary_revision)
        })
    });

    let shutdown = wait_for_shutdown(stopped.clone());
    let shutdown_error = stream::once(async move { Err(shutdown_status()) }).filter(move |_| {
        let is_stopped = *stopped.borrow();
        async move { is_stopped }
    });
    Box::pin(messages.take_until(shutdown).chain(shutdown_error))
}
