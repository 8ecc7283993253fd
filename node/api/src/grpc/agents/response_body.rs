//! The HTTP body of an agent's stream, which passes shared updates to HTTP/2 without copying them.
//!
//! tonic's body copies every message into a buffer that never shrinks. Each of a server's thousands of streams would
//! then keep a copy of the longest list that it has sent.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use axum::http::{self, HeaderMap};
use bytes::Bytes;
use carrack_authority::id::Revision;
use carrack_http::rpcs::RpcStream;
use carrack_proto::{
    agent::FollowResponse,
    codec::{BATCH_BYTES_MAX, write_message_start},
};
use futures::{StreamExt, stream};
use hyper::body::{Body, Frame};
use parking_lot::Mutex;
use tonic::{Response, Status};

/// A shared update up to this size is copied, which is cheaper than a separate frame.
const COPIED_BYTES_MAX: usize = 1024;

/// One message to an agent.
pub(super) struct StreamMessage {
    own_fields: FollowResponse,
    /// Further fields of the same message, which are encoded once for all streams.
    shared_fields: Bytes,
}

impl StreamMessage {
    pub(super) const fn from_shared(number: u32, revision: Revision, update: Bytes) -> Self {
        Self { own_fields: FollowResponse { number, revision: revision.0, update: None }, shared_fields: update }
    }

    pub(super) fn update_bytes(&self) -> usize {
        self.own_fields.update.as_ref().map_or(0, |update| update.encoded_len()) + self.shared_fields.len()
    }
}

impl From<FollowResponse> for StreamMessage {
    fn from(response: FollowResponse) -> Self {
        Self { own_fields: response, shared_fields: Bytes::new() }
    }
}

/// Carries a body past tonic's generated service, as an extension of the response.
#[derive(Clone)]
struct BodyExtension(Arc<Mutex<Option<StreamBody>>>);

/// Returns a response that sends `messages` once it has passed through [`install_stream_body`].
pub(super) fn stream_response(messages: RpcStream<StreamMessage>) -> Response<RpcStream<FollowResponse>> {
    let body = StreamBody { messages: Some(messages), next_frame: None };

    let mut response = Response::new(stream::empty().boxed());
    response.extensions_mut().insert(BodyExtension(Arc::new(Mutex::new(Some(body)))));
    response
}

/// Replaces the empty body of a [`stream_response`]. Other responses are unchanged.
pub(in crate::grpc) fn install_stream_body(
    mut response: http::Response<axum::body::Body>,
) -> http::Response<axum::body::Body> {
    if let Some(BodyExtension(body)) = response.extensions_mut().remove()
        && let Some(body) = body.lock().take()
    {
        *response.body_mut() = axum::body::Body::new(body);
    }
    response
}

struct StreamBody {
    /// `None` once the stream has ended.
    messages: Option<RpcStream<StreamMessage>>,
    /// The shared update or the trailers that follow the last batch.
    next_frame: Option<Frame<Bytes>>,
}

impl StreamBody {
    /// Encodes the messages that are ready, up to the first one that needs its own frame.
    fn next_batch(&mut self, context: &mut Context<'_>) -> Result<Vec<u8>, Status> {
        let mut batch = Vec::new();

        while self.next_frame.is_none()
            && batch.len() < BATCH_BYTES_MAX
            && let Some(messages) = &mut self.messages
            && let Poll::Ready(message) = messages.poll_next_unpin(context)
        {
            match message {
                Some(Ok(message)) => self.append(message, &mut batch)?,
                Some(Err(status)) => self.finish(&status)?,
                None => self.finish(&Status::ok(""))?,
            }
        }

        Ok(batch)
    }

    fn append(&mut self, message: StreamMessage, batch: &mut Vec<u8>) -> Result<(), Status> {
        write_message_start(&message.own_fields, message.shared_fields.len(), batch)?;

        if message.shared_fields.len() <= COPIED_BYTES_MAX {
            batch.extend_from_slice(&message.shared_fields);
        } else {
            self.next_frame = Some(Frame::data(message.shared_fields));
        }
        Ok(())
    }

    fn finish(&mut self, status: &Status) -> Result<(), Status> {
        self.messages = None;

        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers)?;
        self.next_frame = Some(Frame::trailers(trailers));
        Ok(())
    }
}

impl Body for StreamBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let batch = self.next_batch(context)?;
        let frame = if batch.is_empty() { self.next_frame.take() } else { Some(Frame::data(batch.into())) };

        if frame.is_none() && self.messages.is_some() { Poll::Pending } else { Poll::Ready(frame.map(Ok)) }
    }
}

#[cfg(test)]
mod tests {
    use carrack_proto::{
        agent::{Revoked, follow_response::Update},
        codec::SparingCodec,
        lists::{ListCursor, ListFormat, SharedList},
    };
    use tonic::{Code, Streaming, codec::Codec};

    use super::*;

    fn body(messages: Vec<Result<StreamMessage, Status>>) -> StreamBody {
        StreamBody { messages: Some(stream::iter(messages).boxed()), next_frame: None }
    }

    #[tokio::test]
    async fn tonic_decodes_copied_and_shared_updates_and_the_final_status() {
        let mut messages = Vec::new();
        let mut expected = Vec::new();
        for count in [1, 100, 100, 1] {
            let revoked = Revoked { serials: vec![vec![7; 20].into(); count], ..Revoked::default() };
            let list = SharedList::from_revoked(Revision(9), &revoked, None);
            let update = list.update_for(&ListCursor::default(), ListFormat::Plain);
            let response = FollowResponse { number: 2, revision: 9, update: Some(Update::Revoked(revoked)) };

            messages.extend([Ok(StreamMessage::from_shared(2, Revision(9), update)), Ok(response.clone().into())]);
            expected.extend([response.clone(), response]);
        }
        messages.push(Err(Status::unavailable("shutting down")));

        let decoder = SparingCodec::<FollowResponse, FollowResponse>::default().decoder();
        let mut responses = Streaming::new_response(decoder, body(messages), http::StatusCode::OK, None, None);
        for response in expected {
            assert_eq!(responses.message().await.unwrap(), Some(response));
        }

        let status = responses.message().await.unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::Unavailable, "shutting down"));
    }

    #[tokio::test]
    async fn a_large_update_is_not_copied() {
        let update = Bytes::from(vec![0; COPIED_BYTES_MAX + 1]);
        let body = body(vec![Ok(StreamMessage::from_shared(2, Revision(9), update.clone()))]);

        let frames: Vec<_> = axum::body::Body::new(body).into_data_stream().collect().await;
        assert_eq!(frames[1].as_ref().unwrap().as_ptr(), update.as_ptr());
    }
}
