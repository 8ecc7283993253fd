//! The TLS versions that listeners accept, and the setting `https.min_tls_version`.

use std::net::SocketAddr;

use carrack_tests::{cluster::Cluster, openssl::openssl, ports::free_address};

#[track_caller]
fn assert_handshake(address: SocketAddr, version: &str, succeeds: bool) {
    let (_, output) = openssl(&["s_client", "-brief", "-connect", &address.to_string(), version]);
    let expected = if succeeds { "CONNECTION ESTABLISHED" } else { "alert protocol version" };
    assert!(output.contains(expected), "{version}: {output}");
}

#[test]
fn https_refuses_tls_1_2_by_default() {
    let cluster = Cluster::form(1);

    assert_handshake(cluster.any().https, "-tls1_3", true);
    assert_handshake(cluster.any().https, "-tls1_2", false);
}

#[test]
fn min_tls_version_enables_tls_1_2_for_https_but_not_for_agents() {
    let cluster = Cluster::builder(1).flags(&["--https-min-tls-version", "1.2"]).form();

    assert_handshake(cluster.any().https, "-tls1_3", true);
    assert_handshake(cluster.any().https, "-tls1_2", true);
    assert_handshake(cluster.any().grpc, "-tls1_2", false);
}

#[test]
fn the_istio_listener_accepts_tls_1_2_only_on_request() {
    for (flags, accepts_tls12) in [(vec![], false), (vec!["--https-min-tls-version", "1.2"], true)] {
        let address = free_address();
        let listener = address.to_string();
        let _cluster = Cluster::builder(1).flags(&[vec!["--listen-istio", &listener], flags].concat()).form();

        assert_handshake(address, "-tls1_3", true);
        assert_handshake(address, "-tls1_2", accepts_tls12);
    }
}
