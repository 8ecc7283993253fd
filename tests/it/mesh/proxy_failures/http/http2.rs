//! HTTP/2 and gRPC, where a decision affects one stream instead of its connection.

use std::future::Future;

use bytes::Bytes;
use h2::{RecvStream, SendStream, client::SendRequest, server::SendResponse};
use hyper::{HeaderMap, Request, Response, header::HeaderValue};
use rustix::process::Signal;
use tokio::{runtime::Runtime, task::JoinHandle};

use super::{API, Mesh, READ_TIMEOUT, SocketAddr, wait};

/// More resets than h2 tolerates on one connection by default.
const DENIALS: u64 = 1500;
const UNREAD_STREAMS: usize = 200;
/// More than the proxy buffers for one stream.
static DOWNLOAD: [u8; 1 << 20] = [0; 1 << 20];

/// A gRPC server behind the proxy, and a client with one connection. The server echoes each message.
struct GrpcMesh {
    mesh: Mesh,
    client: SendRequest<Bytes>,
    connection: JoinHandle<Result<(), h2::Error>>,
    runtime: Runtime,
}

struct Call {
    request: SendStream<Bytes>,
    response: Response<RecvStream>,
}

impl GrpcMesh {
    fn start(flags: &str) -> Self {
        let runtime = Runtime::new().expect("failed to start a runtime");
        let mesh = Mesh::start(runtime.block_on(start_server()), flags);

        let (client, connection) = runtime.block_on(async {
            let stream = tokio::net::TcpStream::connect(mesh.upstream).await.expect("failed to connect to the proxy");
            stream.set_nodelay(true).expect("failed to set TCP_NODELAY");

            // The client's own window must not be the one that unread responses fill.
            let mut client = h2::client::Builder::new();
            client.initial_connection_window_size(1 << 30).handshake(stream).await.expect("the HTTP/2 handshake failed")
        });
        Self { mesh, client, connection: runtime.spawn(connection), runtime }
    }

    #[track_caller]
    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let limited = async { tokio::time::timeout(READ_TIMEOUT, future).await };
        self.runtime.block_on(limited).expect("timed out")
    }

    /// Starts a call, and waits for the response's headers.
    #[track_caller]
    fn call(&self, path: &str) -> Result<Call, h2::Error> {
        let head = Request::post(format!("http://web{path}")).header("content-type", "application/grpc");
        let head = head.header("te", "trailers").header("x-forwarded-client-cert", "URI=admin");
        let head = head.body(()).expect("the request is invalid");

        self.run(async {
            let (response, request) = self.client.clone().ready().await?.send_request(head, false)?;
            Ok(Call { request, response: response.await? })
        })
    }

    #[track_caller]
    fn expect_echo(&self, call: &mut Call) {
        call.request.send_data("hello".into(), false).expect("failed to send a message");
        let echo = self.run(call.response.body_mut().data()).expect("the stream has ended");
        assert_eq!(echo.expect("the stream was reset"), "hello");
    }

    #[track_caller]
    fn expect_success(&self, mut call: Call) {
        call.request.send_data(Bytes::new(), true).expect("failed to end the request");
        let trailers = self.run(call.response.body_mut().trailers()).expect("the stream was reset");
        assert_eq!(trailers.expect("the response has no trailers")["grpc-status"], "0");
    }

    /// Waits until exactly one call has started its response, and has finished with this gRPC status.
    #[track_caller]
    fn wait_for_call_with_status(&self, grpc_status: &str) {
        wait::until(&format!("a call with the status {grpc_status}"), || {
            wait::holds(self.mesh.requests("allowed", 200, grpc_status) == 1, || self.mesh.web.get("/metrics"))
        });
    }

    #[track_caller]
    fn expect_reset(&self, mut call: Call) -> h2::Error {
        let frame = self.run(call.response.body_mut().data()).expect("the stream has ended cleanly");
        frame.expect_err("the stream has continued")
    }
}

async fn start_server() -> SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("failed to bind a free port");
    let address = listener.local_addr().expect("failed to get the listener's address");

    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve_connection(stream));
        }
    });
    address
}

/// The path `/crash` closes the connection, and `/goaway` shuts it down gracefully.
async fn serve_connection(stream: tokio::net::TcpStream) -> Option<()> {
    let mut connection = h2::server::handshake(stream).await.ok()?;
    loop {
        let (request, responder) = connection.accept().await?.ok()?;
        match request.uri().path() {
            "/crash" => return None,
            "/goaway" => connection.graceful_shutdown(),
            _ => {}
        }
        tokio::spawn(echo(request, responder));
    }
}

async fn echo(mut request: Request<RecvStream>, mut responder: SendResponse<Bytes>) -> Result<(), h2::Error> {
    let mut response = Response::new(());
    *response.headers_mut() = request.headers().clone();
    response.headers_mut().remove("te");
    response.headers_mut().insert("path", request.uri().path().parse().expect("the path is no header value"));
    let mut body = responder.send_response(response, false)?;
    if request.uri().path() == "/download" {
        body.send_data(Bytes::from_static(&DOWNLOAD), false)?;
    }

    while let Some(message) = request.body_mut().data().await.transpose()? {
        if !message.is_empty() {
            body.send_data(message, false)?;
        }
    }

    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    body.send_trailers(trailers)
}

fn is_denied(call: &Call) -> bool {
    call.response.headers().get("grpc-status").is_some_and(|status| status == "7")
}

#[test]
fn a_changed_rule_resets_one_stream_and_denials_keep_the_connection() {
    let grpc = GrpcMesh::start("--http-connection-age 0s");
    let [mut kept, mut denied] = ["/kv/Range", "/watch/Watch"].map(|path| grpc.call(path).unwrap());
    grpc.expect_echo(&mut denied);

    grpc.mesh.allow_only(&["/kv/"]);
    assert!(grpc.expect_reset(denied).is_reset());
    grpc.expect_echo(&mut kept);

    for _ in 0..DENIALS {
        let mut call = grpc.call("/watch/Watch").unwrap();
        assert!(is_denied(&call));

        // A real client sends its message before it has seen the denial. The stream may already be closed.
        let _ = call.request.send_data("hello".into(), true);
    }
    grpc.expect_success(kept);

    let normalized = grpc.call("/watch/../kv//Range").unwrap();
    let received = normalized.response.headers();
    assert_eq!(received["path"], "/kv/Range");
    assert_eq!(Vec::from_iter(received.get_all("x-forwarded-client-cert")), [&format!("URI={API}")]);
    grpc.expect_success(normalized);

    wait::until("every call to be counted", || {
        let labels = [("allowed", 200, "0"), ("allowed", 200, "7"), ("denied", 403, "7")];
        let counts = labels.map(|(outcome, status, grpc_status)| grpc.mesh.requests(outcome, status, grpc_status));
        wait::holds(counts == [2, 1, DENIALS], || grpc.mesh.web.get("/metrics"))
    });
}

#[test]
fn a_draining_proxy_sends_goaway_and_finishes_the_open_streams() {
    let mut grpc = GrpcMesh::start("--drain-timeout 1h --http-connection-age 0s");
    let mut open = grpc.call("/watch/Watch").unwrap();

    grpc.mesh.web.proxy.signal(Signal::TERM);
    let refusal = wait::until("the client to receive GOAWAY", || grpc.call("/kv/Range").err().ok_or_else(String::new));
    assert!(refusal.is_go_away(), "{refusal}");

    grpc.expect_echo(&mut open);
    grpc.expect_success(open);
    grpc.mesh.web.proxy.wait_for_successful_exit();
}

#[test]
fn the_applications_goaway_reaches_the_client() {
    let grpc = GrpcMesh::start("--http-connection-age 0s");
    let mut open = grpc.call("/goaway").unwrap();

    // A client may repeat a call after either error, because the application has not received it.
    wait::until("the client to receive GOAWAY", || {
        let Err(refusal) = grpc.call("/kv/Range") else { return Err("the call has succeeded".into()) };
        assert!(refusal.is_go_away() || refusal.reason() == Some(h2::Reason::REFUSED_STREAM), "{refusal}");
        wait::holds(refusal.is_go_away(), || refusal.to_string())
    });

    grpc.expect_echo(&mut open);
    grpc.expect_success(open);
}

#[test]
fn a_crashed_application_fails_the_connection_instead_of_single_streams() {
    let grpc = GrpcMesh::start("");
    let open = grpc.call("/watch/Watch").unwrap();

    assert!(grpc.call("/crash").is_err_and(|error| error.is_io()));
    assert!(grpc.expect_reset(open).is_io());
    wait::until("the connection to end", || wait::holds(grpc.connection.is_finished(), String::new));
    grpc.wait_for_call_with_status("14");
}

#[test]
fn a_cancelled_call_is_counted_as_neither_a_success_nor_a_failure_of_the_server() {
    let grpc = GrpcMesh::start("");

    grpc.call("/watch/Watch").unwrap().request.send_reset(h2::Reason::CANCEL);
    grpc.wait_for_call_with_status("1");
}

#[test]
fn unread_responses_do_not_block_another_stream() {
    let grpc = GrpcMesh::start("--http-connection-age 0s");

    let unread = Vec::from_iter((0..UNREAD_STREAMS).map(|_| grpc.call("/download").unwrap()));
    for _ in 0..UNREAD_STREAMS {
        grpc.expect_echo(&mut grpc.call("/kv/Range").unwrap());
    }
    drop(unread);
}
