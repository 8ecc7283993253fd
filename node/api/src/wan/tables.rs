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
    heard: impl Stream<Item = Result<ReplicationMessage, PrimaryError>> + Send + 'static,
    place: OwnedSemaphorePermit,
    stopped: watch::Receiver<bool>,
) -> Pin<Box<dyn Stream<Item = Result<FollowResponse, Status>> + Send>> {
    let messages = heard.map(move |heard| {
        let _place = &place;
        let ReplicationMessage { change, to, is_all, primary_revision, digests } = heard.map_err(super::status)?;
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
    let last = wait_for_shutdown(stopped.clone());
    let farewell = stream::once(async move { Err(shutdown_status()) }).filter(move |_| {
        let stops = *stopped.borrow();
        async move { stops }
    });
    Box::pin(messages.take_until(last).chain(farewell))
}
