//! Connections to the Istio listener.

use carrack_base::tls::acceptor::ConnectionLimits;

use super::*;

/// Forms a datacenter, and returns it with the address of its Istio listener and its server CA.
fn form() -> (Cluster, SocketAddr, Arc<RootCertStore>) {
    let address = free_address();
    let cluster = Cluster::builder(1).flags(&["--listen-istio", &address.to_string()]).form();

    let server_ca = fs::read_to_string(cluster.any().data_directory().join("server-ca.pem"));
    (cluster, address, store(&server_ca.expect("failed to read server-ca.pem")))
}

#[test]
fn proxies_that_reject_the_server_certificate_are_reported() {
    let (cluster, address, server_ca) = form();
    let mesh_roots = anchors(&cluster);

    // Neither mistake alone reaches the threshold of five failures. A client sends no SNI for an IP address.
    for (name, roots) in [("127.0.0.1", mesh_roots), ("other.test", server_ca)] {
        for _ in 0..4 {
            let result = runtime().block_on(connect(address, name.into(), roots.clone()));
            result.expect_err("the client accepted the server's certificate");
        }
    }

    wait::until("the problem", || {
        let reported = problems(&cluster);
        wait::holds(reported.contains("CA_ROOT_CA"), || reported.clone())
    });
}

#[test]
fn idle_proxies_do_not_lock_out_others_with_the_same_address() {
    let (_cluster, address, server_ca) = form();
    let open = || runtime().block_on(connect(address, "localhost".into(), server_ca.clone()));

    let limit = ConnectionLimits::RPC.connections_per_address;
    let _idle: Vec<_> = (0..limit).map(|_| open().expect("failed to connect below the limit")).collect();

    wait::until("a connection for one more proxy", open);
}
