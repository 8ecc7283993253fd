//! Limits of one connection, over streams in memory and a clock that the test moves.

use std::net::SocketAddr;

use axum::routing::get;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::*;

fn router() -> Router {
    let slow = get(|| async {
        sleep(Duration::from_secs(300)).await;
        "slow"
    });
    let who = get(|ConnectInfo(peer): ConnectInfo<SocketAddr>| async move { peer.to_string() });
    Router::new().route("/who", who).route("/slow", slow)
}

fn connect(stop: impl Future<Output = ()> + Send + 'static) -> (DuplexStream, JoinHandle<Duration>) {
    let (client, server) = duplex(64 * 1024);
    let started_at = Instant::now();
    let peer = PeerIdentity::unauthenticated("127.0.0.1:4000".parse().unwrap());
    let served = async move {
        serve_connection(server, peer, router(), stop, Arc::new(carrack_base::system::SystemEntropy)).await;
        started_at.elapsed()
    };
    (client, tokio::spawn(served))
}

async fn read_until(client: &mut DuplexStream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        let mut buffer = [0; 1024];
        let length = client.read(&mut buffer).await.unwrap();
        assert_ne!(length, 0, "the connection ended after {text:?}");
        text.push_str(std::str::from_utf8(&buffer[..length]).unwrap());
    }
    text
}

#[tokio::test(start_paused = true)]
async fn a_request_is_answered_and_the_peer_is_known() {
    let (mut client, _served) = connect(std::future::pending());
    client.write_all(b"GET /who HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    assert!(read_until(&mut client, "127.0.0.1:4000").await.starts_with("HTTP/1.1 200"));
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_ends_after_a_minute() {
    let (_client, served) = connect(std::future::pending());
    assert_eq!(served.await.unwrap().as_secs(), IDLE_MAX.as_secs());
}

#[tokio::test(start_paused = true)]
async fn pings_do_not_keep_an_idle_connection_open() {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0carrack!";

    let (client, served) = connect(std::future::pending());
    let (mut frames, client) = tokio::io::split(client);
    let client = tokio::sync::Mutex::new(client);

    let read = async {
        let mut head = [0; 9];
        let mut acks = 0;
        while frames.read_exact(&mut head).await.is_ok() {
            let mut body = vec![0; usize::from(head[2])];
            frames.read_exact(&mut body).await.unwrap();
            match (head[3], head[4]) {
                (6, 1) => acks += 1,
                // Acknowledge the server's own keepalive pings.
                (6, 0) => {
                    head[4] = 1;
                    if client.lock().await.write_all(&[&head[..], &body].concat()).await.is_err() {
                        break;
                    }
                }
                _ => {}
            }
        }
        acks
    };

    let ping = async {
        client.lock().await.write_all(PREFACE).await.unwrap();
        while client.lock().await.write_all(PING).await.is_ok() {
            sleep(Duration::from_secs(10)).await;
        }
    };

    let (elapsed, acks, ()) = tokio::join!(served, read, ping);
    assert!(acks >= 5, "{acks} pings were answered");
    assert_eq!(elapsed.unwrap().as_secs(), IDLE_MAX.as_secs());
}

#[tokio::test(start_paused = true)]
async fn slow_request_headers_time_out() {
    let (mut client, served) = connect(std::future::pending());
    let drip = async {
        while client.write_all(b"G").await.is_ok() {
            sleep(Duration::from_secs(1)).await;
        }
    };

    let (elapsed, ()) = tokio::join!(served, drip);
    assert_eq!(elapsed.unwrap().as_secs(), HEAD_TIMEOUT.as_secs());
}

#[tokio::test(start_paused = true)]
async fn slow_headers_of_a_second_request_time_out() {
    let (mut client, served) = connect(std::future::pending());
    client.write_all(b"GET /who HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    read_until(&mut client, "127.0.0.1:4000").await;

    sleep(Duration::from_secs(30)).await;
    client.write_all(b"GET /w").await.unwrap();
    assert_eq!(served.await.unwrap().as_secs(), 30 + HEAD_TIMEOUT.as_secs());
}

#[tokio::test(start_paused = true)]
async fn a_blocking_query_may_take_longer_than_an_idle_connection() {
    let (mut client, _served) = connect(std::future::pending());
    client.write_all(b"GET /slow HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    assert!(read_until(&mut client, "slow").await.starts_with("HTTP/1.1 200"));
}

#[tokio::test(start_paused = true)]
async fn too_many_and_too_long_headers_are_refused() {
    let many: String = (0..=HEADERS_MAX).map(|number| format!("a{number}: b\r\n")).collect();
    let long = format!("a: {}\r\n", "b".repeat(HEAD_BYTES_MAX));
    for headers in [many, long] {
        let (mut client, served) = connect(std::future::pending());
        let request = format!("GET /who HTTP/1.1\r\nHost: a\r\n{headers}\r\n");
        client.write_all(request.as_bytes()).await.unwrap();

        let mut response = Vec::new();
        client.read_to_end(&mut response).await.unwrap();
        let response = String::from_utf8(response).unwrap();
        assert!(response.starts_with("HTTP/1.1 431"), "{response}");
        served.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_closes_idle_connections_and_drains_active_ones() {
    let (mut client, served) = connect(sleep(Duration::from_secs(5)));
    client.write_all(b"GET /who HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    assert_eq!(served.await.unwrap().as_secs(), 5);

    let (mut client, served) = connect(sleep(Duration::from_secs(5)));
    client.write_all(b"GET /slow HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    assert_eq!(served.await.unwrap().as_secs(), 5 + DRAIN_TIMEOUT.as_secs());
}

#[tokio::test(start_paused = true)]
async fn first_request_in_flight_during_shutdown_is_served() {
    let (_client, served) = connect(std::future::ready(()));
    assert_eq!(served.await.unwrap(), FIRST_REQUEST_TIMEOUT, "no request came");

    let (mut client, served) = connect(std::future::ready(()));
    sleep(FIRST_REQUEST_TIMEOUT / 2).await;
    client.write_all(b"GET /who HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    assert!(read_until(&mut client, "127.0.0.1:4000").await.starts_with("HTTP/1.1 200"));
    assert_eq!(served.await.unwrap(), FIRST_REQUEST_TIMEOUT / 2);
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_blocking_queries_with_503() {
    for query in ["index=7&wait=60s", "wait=60s&hash=ab"] {
        let (mut client, served) = connect(sleep(Duration::from_secs(5)));
        client.write_all(format!("GET /slow?{query} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes()).await.unwrap();
        assert!(read_until(&mut client, SHUTDOWN_MESSAGE).await.starts_with("HTTP/1.1 503"));
        assert_eq!(served.await.unwrap().as_secs(), 5);
    }

    assert!(!is_blocking_query(&Request::get("/slow?index=0&stale").body(()).unwrap()));
    assert!(!is_blocking_query(&Request::put("/slow?index=7").body(()).unwrap()), "a write is not cut off");
}
