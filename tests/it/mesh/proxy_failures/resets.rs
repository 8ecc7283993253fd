//! The proxy forwards an aborted stream as a TCP reset, and a complete stream as a clean EOF.

use std::{net::Shutdown, thread};

use rustix::process::Signal;

use super::*;

/// A payload size in bytes that exceeds all socket buffers between client and server.
const LARGE_BYTES: usize = 24 << 20;

/// A TCP server that clients reach through a client-side proxy and a server-side proxy.
struct Route {
    program: TcpListener,
    inbound: SocketAddr,
    outbound: SocketAddr,
    /// The client's proxy and the server's proxy.
    proxies: [Proxy; 2],
}

impl Route {
    fn start(host: &Host) -> Self {
        let program = TcpListener::bind("127.0.0.1:0").expect("failed to bind a free port");
        let inbound = free_address();
        let outbound = free_address();
        let to = program.local_addr().expect("failed to get the listener's address");

        let api = host.proxy("api", &format!("--upstream web={outbound}@{inbound}"));
        let web = host.proxy("web", &format!("--listen {inbound} --to {to}"));
        Self { program, inbound, outbound, proxies: [api, web] }
    }

    fn accept(&self) -> TcpStream {
        self.program.set_nonblocking(true).expect("failed to set the socket's blocking mode");
        let (stream, _) = wait::until("a connection", || self.program.accept().map_err(|error| error.to_string()));
        stream.set_nonblocking(false).expect("failed to set the socket's blocking mode");
        stream.set_read_timeout(Some(READ_TIMEOUT)).expect("failed to set the read timeout");
        stream
    }

    /// Returns the client's end and the server's end of a connection that has carried data.
    fn open(&self) -> [TcpStream; 2] {
        let mut client = connect(self.outbound);
        let mut server = self.accept();
        client.write_all(b"half").expect("the client failed to write");
        server.read_exact(&mut [0; 4]).expect("the server failed to read");
        [client, server]
    }
}

#[test]
fn resets_and_half_closes_are_passed_on_in_both_directions() {
    let host = Host::form();
    let route = Route::start(&host);

    for side in [0, 1] {
        let open = || {
            let mut streams = route.open();
            streams.rotate_left(side);
            streams
        };

        // Closing a socket that has unread data sends a reset.
        let [mut near, mut far] = open();
        far.write_all(b"unread").expect("failed to write to the connection");
        near.peek(&mut [0]).expect("the data did not arrive");
        near.write_all(b"error").expect("failed to write to the connection");
        drop(near);
        far.read_exact(&mut [0; 5]).expect("the data sent before the reset did not arrive");
        assert_reset(&mut far);

        let [mut near, mut far] = open();
        near.shutdown(Shutdown::Write).expect("failed to half-close the connection");
        assert_eq!(far.read(&mut [0]).expect("the stream ended with an error instead of EOF"), 0);

        let writer = thread::spawn(move || far.write_all(&vec![7; LARGE_BYTES]));
        assert_eq!(
            near.read_to_end(&mut Vec::new()).expect("the stream ended with an error instead of EOF"),
            LARGE_BYTES
        );
        writer.join().expect("the writer thread panicked").expect("the half-close also closed the other direction");
    }
}

#[test]
fn a_tls_stream_without_close_notify_is_delivered_and_then_reset() {
    let host = Host::form();
    let route = Route::start(&host);
    let mut client = host.credential("api").connect(route.inbound);

    let writer = thread::spawn(move || client.write_all(&vec![7; LARGE_BYTES]).and_then(|()| client.flush()));
    let mut received = Vec::new();
    let error =
        route.accept().read_to_end(&mut received).expect_err("the stream ended with a clean EOF instead of a reset");

    assert_eq!((error.kind(), received.len()), (ErrorKind::ConnectionReset, LARGE_BYTES));
    writer.join().expect("the writer thread panicked").expect("the client failed to write all of its data");
}

#[test]
fn both_programs_see_a_reset_when_a_proxy_exits_or_denies() {
    let host = Host::form();
    for (side, signal) in [(0, Signal::KILL), (1, Signal::KILL), (0, Signal::TERM), (1, Signal::TERM)] {
        let route = Route::start(&host);
        let mut streams = route.open();
        route.proxies[side].signal(signal);
        streams.iter_mut().for_each(assert_reset);
    }

    let route = Route::start(&host);
    let mut streams = route.open();

    host.run("intention create --deny api web");
    streams.iter_mut().for_each(assert_reset);
    assert_reset(&mut connect(route.outbound));
}
