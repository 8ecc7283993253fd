//! Streams the changes of a replicated table to a secondary datacenter as gRPC messages.

use std::pin::Pin;

use carrack_federation::{Heard, primary::PrimaryError};
use carrack_proto::{convert::wan::heard_to_wire, wan::FollowResponse};
use futures::{Stream, StreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tonic::Status;

use super::{ended, stopping};

/// Converts table changes to gRPC messages. The stream holds the caller's quota permit while it is open, and closes
/// when this server shuts down.
pub(super) fn responses(
    heard: impl Stream<Item = Result<Heard, PrimaryError>> + Send + 'static,
    place: OwnedSemaphorePermit,
    stopped: watch::Receiver<bool>,
) -> Pin<Box<dyn Stream<Item = Result<FollowResponse, Status>> + Send>> {
    let messages = heard.map(move |heard| {
        let _place = &place;
        let Heard { change, to, is_all, primary_revision, digests } = heard.map_err(super::status)?;
        let digest = digests.lasting.map(|digest| digest.0.to_vec().into()).unwrap_or_default();
        let (ending_after_ms, ending_digest) =
            digests.ending.map(|(after, digest)| (after.0, digest.0.to_vec().into())).unwrap_or_default();
        Ok(FollowResponse {
            digest,
            ending_digest,
            ending_after_ms,
            ..heard_to_wire(&change, &to, is_all, primary_revision)
        })
    });
    let last = ended(stopped.clone());
    let farewell = stream::once(async move { Err(stopping()) }).filter(move |_| {
        let stops = *stopped.borrow();
        async move { stops }
    });
    Box::pin(messages.take_until(last).chain(farewell))
}
