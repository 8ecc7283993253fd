//! Drives the two connections of an HTTP/2 client. Each of the client's streams becomes one stream to the application.

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    sync::Arc,
};

use carrack_base::log;
use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, FusedFuture},
    stream,
};
use hyper::{client::conn::http2 as client, rt::Executor, server::conn::http2 as server, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::sync::mpsc;

use super::{
    Failure, HEAD_BYTES_MAX, exchange,
    session::{Protocol, Session},
};

const STREAMS_MAX: u32 = 256;
/// Maximum number of tasks that wait for their first poll. A stream has up to three.
const QUEUED_TASKS_MAX: usize = 4 * STREAMS_MAX as usize;
/// Maximum number of unread bytes per request body. A client can be in another datacenter, so it needs a large window.
const REQUEST_WINDOW_BYTES: u32 = 512 << 10;
const REQUESTS_WINDOW_BYTES: u32 = 8 << 20;
/// Maximum number of unread bytes per response body.
const RESPONSE_WINDOW_BYTES: u32 = 64 << 10;
/// Has room for every stream, so that unread responses block no other. h2 returns capacity only in large steps.
const RESPONSES_WINDOW_BYTES: u32 = 2 * STREAMS_MAX * RESPONSE_WINDOW_BYTES;
/// Maximum number of protocol errors in a connection's streams. h2 counts the late frames of a denied upload among them,
/// so its default of 1,024 would close the connection of a correct client.
const STREAM_ERRORS_MAX: usize = 1 << 16;
const SEND_BUFFER_BYTES: usize = 64 << 10;

/// Runs hyper's background work inside the connection's task, so that closing the connection cancels it.
#[derive(Clone)]
struct ConnectionExecutor(mpsc::Sender<BoxFuture<'static, ()>>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for ConnectionExecutor {
    fn execute(&self, task: F) {
        if self.0.try_send(task.boxed()).is_err() {
            log::debug!("resetting an HTTP/2 stream, because its connection is overloaded or closed");
        }
    }
}

pub(super) async fn serve(session: &Arc<Session>) -> Result<(), Failure> {
    session.set_protocol(Protocol::Http2);

    let (queue, mut queued) = mpsc::channel(QUEUED_TASKS_MAX);
    let executor = ConnectionExecutor(queue);
    let mut tasks = pin!(stream::poll_fn(|context| queued.poll_recv(context)).for_each_concurrent(None, |task| task));

    let (sender, to_application) = client::Builder::new(executor.clone())
        .initial_connection_window_size(RESPONSES_WINDOW_BYTES)
        .initial_stream_window_size(RESPONSE_WINDOW_BYTES)
        .max_local_error_reset_streams(STREAM_ERRORS_MAX)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .max_header_list_size(HEAD_BYTES_MAX)
        .handshake(TokioIo::new(session.application.clone()))
        .await
        .map_err(io::Error::other)?;
    let mut to_application = pin!(to_application.fuse());

    let service = service_fn(|received| {
        let mut sender = sender.clone();
        exchange::respond(session.open_request(), received, move |forwarded| sender.send_request(forwarded))
    });
    let mut from_client = server::Builder::new(executor)
        .auto_date_header(false)
        .max_local_error_reset_streams(STREAM_ERRORS_MAX)
        .initial_connection_window_size(REQUESTS_WINDOW_BYTES)
        .initial_stream_window_size(REQUEST_WINDOW_BYTES)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .max_header_list_size(HEAD_BYTES_MAX)
        .max_concurrent_streams(STREAMS_MAX)
        .serve_connection(TokioIo::new(session.client.clone()), service);

    let mut is_retired = false;
    poll_fn(|context| {
        // The tasks never finish, because the client's connection holds the executor.
        let _ = tasks.as_mut().poll(context);
        // gRPC clients retry after a failed connection, but not after a reset stream. This check precedes that reset.
        session.check_failure()?;

        // The connection ends early after the application's GOAWAY. An error also reaches the streams that it affects.
        let _ = to_application.as_mut().poll(context);
        if !is_retired && (to_application.is_terminated() || session.must_retire() || session.must_close_idle()) {
            is_retired = true;
            Pin::new(&mut from_client).graceful_shutdown();
        }

        Pin::new(&mut from_client).poll(context).map_err(|error| io::Error::other(error).into())
    })
    .await
}
