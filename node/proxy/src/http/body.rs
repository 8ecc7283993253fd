//! The bodies that the proxy streams. Each holds one frame at a time, and fails once its request is denied.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tonic::Code;

use super::{
    exchange::{Abort, RequestRecord},
    head::screen_trailers,
    session::{Half, OpenRequest},
};

type PolledFrame = Poll<Option<Result<Frame<Bytes>, Abort>>>;

/// The body of a forwarded request. It has no size hint, because hyper would add a header for it.
pub(super) struct RequestBody {
    pub(super) incoming: Incoming,
    pub(super) request: Arc<OpenRequest>,
    pub(super) is_http2: bool,
    /// Completes when the proxy may send `100 Continue`. hyper sends it on the first read of the body.
    pub(super) permission: Option<BoxFuture<'static, ()>>,
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Abort;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> PolledFrame {
        if self.request.poll_denied(context, Half::Request).is_ready() {
            return Poll::Ready(Some(Err(Abort::Denied)));
        }
        if let Some(permission) = &mut self.permission {
            ready!(permission.as_mut().poll(context));
            self.permission = None;
        }

        let Some(frame) = ready!(Pin::new(&mut self.incoming).poll_frame(context)) else {
            // hyper reports a stream that was reset with NO_ERROR as complete.
            let is_truncated = self.is_http2 && !self.incoming.is_end_stream();
            return Poll::Ready(is_truncated.then_some(Err(Abort::Truncated)));
        };

        let mut frame = frame.map_err(Abort::Client)?;
        if let Some(trailers) = frame.trailers_mut() {
            screen_trailers(trailers, self.request.session.rules().as_deref());
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.is_end_stream()
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        self.request.mark_sent();
    }
}

/// The body of a response from the application or from the proxy.
pub(super) struct ResponseBody {
    pub(super) request: Arc<OpenRequest>,
    pub(super) source: ResponseSource,
}

pub(super) enum ResponseSource {
    /// The record is present while a gRPC call waits for the status in its trailers.
    Application(Incoming, Option<RequestRecord>),
    Proxy(Bytes),
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Abort;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> PolledFrame {
        let Self { request, source } = &mut *self;
        let (incoming, record) = match source {
            ResponseSource::Application(incoming, record) => (incoming, record),
            ResponseSource::Proxy(text) if text.is_empty() => return Poll::Ready(None),
            ResponseSource::Proxy(text) => return Poll::Ready(Some(Ok(Frame::data(std::mem::take(text))))),
        };

        let frame = if request.poll_denied(context, Half::Response).is_ready() {
            Some(Err(Abort::Denied))
        } else {
            let frame = ready!(Pin::new(incoming).poll_frame(context));
            frame.map(|frame| frame.map_err(|error| Abort::from_application(error, &request.session)))
        };

        if let Some(record) = record {
            record_end_of_call(record, frame.as_ref());
        } else if let Some(Err(Abort::Application(_))) = &frame {
            request.session.record_server_error("the response ended before its body was complete");
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            ResponseSource::Application(incoming, _) => incoming.is_end_stream(),
            ResponseSource::Proxy(text) => text.is_empty(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            ResponseSource::Application(incoming, _) => incoming.size_hint(),
            ResponseSource::Proxy(text) => SizeHint::with_exact(text.len() as u64),
        }
    }
}

fn record_end_of_call(record: &mut RequestRecord, frame: Option<&Result<Frame<Bytes>, Abort>>) {
    match frame {
        Some(Ok(frame)) => {
            if let Some(trailers) = frame.trailers_ref() {
                record.read_grpc_status(trailers);
                record.end_call(Code::Unknown);
            }
        }
        Some(Err(Abort::Denied)) => record.end_call(Code::PermissionDenied),
        Some(Err(_)) => record.end_call(Code::Unavailable),
        None => record.end_call(Code::Unknown),
    }
}
