//! RUSTSEC-2026-0650 (serde_json): nested JSON bypassed the parser's depth limit. A proxy's token contains JSON.

use carrack_tests::nested_json::{self, assert_survived};

use super::*;

/// Forms a datacenter with this listener and a Kubernetes auth method.
fn form(listen_flag: &str) -> (Cluster, SocketAddr, Kubernetes) {
    let address = free_address();
    let cluster = Cluster::builder(1).flags(&[listen_flag, &address.to_string()]).form();

    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    create_k8s_method(&cluster, &kubernetes, &reviewer);
    (cluster, address, kubernetes)
}

#[test]
fn the_linkerd_listener_refuses_a_nested_token() {
    let (cluster, address, _kubernetes) = form("--listen-linkerd");
    let status = cluster.any().status(&cluster.token).unwrap();
    let trust_domain = status["TrustDomain"].as_str().unwrap();
    let proxy = Proxy::new("web.shop", trust_domain, &anchors(&cluster));

    let service = format!("linkerd-identity.linkerd.serviceaccount.identity.linkerd.{trust_domain}");
    let mut client = IdentityClient::new(wait::until("a TLS connection to the identity service", || {
        runtime().block_on(connect(address, service.clone(), proxy.anchors.clone()))
    }));

    for token in nested_json::tokens() {
        let status = runtime().block_on(client.certify(proxy.certify_request(&token))).unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition, "{status:?}");
    }
    assert_survived(&cluster);
}

#[test]
fn the_istio_listener_refuses_a_nested_token() {
    let (cluster, address, _kubernetes) = form("--listen-istio");
    let server_ca = store(&fs::read_to_string(cluster.any().data_directory().join("server-ca.pem")).unwrap());
    let csr = pem::encode(pem::CERTIFICATE_REQUEST, &Proxy::new("web.shop", "test", &server_ca).csr.into());

    let channel = runtime().block_on(connect(address, "localhost".into(), server_ca)).unwrap();
    let mut client = IstioCertificateServiceClient::new(channel);

    for token in nested_json::tokens() {
        let mut request = Request::new(IstioCertificateRequest { csr: csr.clone(), validity_duration: 0 });
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());

        let status = runtime().block_on(client.create_certificate(request)).unwrap_err();
        assert_eq!(status.code(), Code::Unauthenticated, "{status:?}");
    }
    assert_survived(&cluster);
}
