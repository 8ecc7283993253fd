//! An application that serves HTTP/1 and HTTP/2, and checks each request that it receives.

use std::{convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use carrack_base::network::Network;
use futures::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody, combinators::BoxBody};
use hyper::{
    Request, Response,
    body::{Frame, Incoming},
    service::service_fn,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use tokio::{task::spawn_local, time::sleep};

use super::API;
use crate::{
    invariants::http::{
        forwarded_request_is_allowed, identity_header_is_verified, model::oldest_version, rule_change_ends_requests,
    },
    workloads::issue::identity_of,
    world::{PRIMARY, network::SimulatedNetwork, shared::RunContext},
};

const PART_INTERVAL: Duration = Duration::from_millis(500);
/// A stream outlasts two changes of the rules, but not a drain.
const STREAM_PARTS: usize = 24;

pub(super) async fn run(shared: Arc<RunContext>, address: SocketAddr) {
    let mut listener = SimulatedNetwork.listen(address).await.expect("failed to listen on the application's port");

    while let Ok((connection, _)) = listener.accept().await {
        let shared = shared.clone();
        spawn_local(async move {
            let mut server = auto::Builder::new(TokioExecutor::new());
            server.http1().auto_date_header(false);
            server.http2().auto_date_header(false);

            let service = service_fn(|request| std::future::ready(Ok::<_, Infallible>(respond(&shared, &request))));
            // The proxy resets the connection of a denied request.
            let _ = server.serve_connection(TokioIo::new(connection), service).await;
        });
    }
}

fn respond(shared: &RunContext, request: &Request<Incoming>) -> Response<BoxBody<Bytes, Infallible>> {
    let (path, headers) = (request.uri().path(), request.headers());
    shared.workload_record().http.observed.forwarded += 1;

    let oldest_version = oldest_version(shared);
    forwarded_request_is_allowed::check(shared, oldest_version, path, headers);
    rule_change_ends_requests::check(shared, oldest_version, "a request for", path);
    identity_header_is_verified::check(shared, &identity_of(shared, PRIMARY, API.0).to_string(), headers);

    let (parts, interval) =
        if path.starts_with("/stream/") { (STREAM_PARTS, PART_INTERVAL) } else { (1, PART_INTERVAL / 5) };
    let frames = stream::iter(0..parts).then(move |_| async move {
        sleep(interval).await;
        Ok(Frame::data(Bytes::from_static(b".")))
    });
    Response::new(BodyExt::boxed(StreamBody::new(frames)))
}
