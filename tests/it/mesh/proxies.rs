//! Linkerd and Istio proxies get certificates through their mesh's own CA protocol, authenticated by their pod's token.

mod istio_listener;
mod nested_json;
mod rotations;

use std::{fs, net::SocketAddr, sync::Arc, time::Duration};

use carrack_authority::{
    key::KeyKind,
    spiffe::Identity,
    x509::{CertificateFacts, RequestedName, build_csr, pem},
};
use carrack_base::keys::{
    aws_lc::AwsLcKeyFactory,
    secret::{KeyFactory, SecretKey},
};
use carrack_proto::{
    istio::{IstioCertificateRequest, istio_certificate_service_client::IstioCertificateServiceClient},
    linkerd::{CertifyRequest, CertifyResponse, identity_client::IdentityClient},
};
use carrack_tests::{
    cluster::Cluster,
    http::runtime,
    kubernetes::{Fault, Kubernetes},
    ports::free_address,
    roots,
    status::problems,
    wait,
};
use hyper_util::rt::TokioIo;
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime},
    server::WebPkiClientVerifier,
};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, duplex},
    net::TcpStream,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tonic::{
    Code, Request, Status,
    transport::{Channel, Endpoint, Uri},
};

const AUDIENCE: &str = "identity.l5d.io";

/// A Linkerd sidecar proxy, with the identity and trust anchors that Linkerd's injector configures.
struct Proxy {
    identity: String,
    key: SecretKey,
    csr: Vec<u8>,
    anchors: Arc<RootCertStore>,
}

impl Proxy {
    fn new(account: &str, trust_domain: &str, anchors: &Arc<RootCertStore>) -> Self {
        let identity = format!("{account}.serviceaccount.identity.linkerd.{trust_domain}");
        let key = AwsLcKeyFactory.generate(KeyKind::EcP256).expect("failed to generate a key");
        let signer = AwsLcKeyFactory.signer(&key).expect("failed to create a signer for the key");

        let name = Identity::LinkerdDns(identity.as_str().into());
        let csr =
            build_csr(&*signer, &RequestedName::Leaf(&name)).expect("failed to build the CSR").as_bytes().to_vec();
        Self { identity, key, csr, anchors: anchors.clone() }
    }

    fn certify_request(&self, token: &str) -> CertifyRequest {
        CertifyRequest {
            identity: self.identity.clone(),
            token: token.as_bytes().to_vec().into(),
            certificate_signing_request: self.csr.clone().into(),
        }
    }

    fn chain(response: &CertifyResponse) -> Vec<CertificateDer<'static>> {
        let all = std::iter::once(&response.leaf_certificate).chain(&response.intermediate_certificates);
        all.map(|der| CertificateDer::from(der.to_vec())).collect()
    }

    fn private_key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(self.key.expose_pkcs8().to_vec()))
    }
}

fn anchors(cluster: &Cluster) -> Arc<RootCertStore> {
    let roots = roots::bundle(&cluster.any().client());
    let roots = roots["Roots"]
        .as_array()
        .expect("the response has no Roots array")
        .iter()
        .map(|root| root["RootCert"].as_str().expect("the PEM field is not a string"));
    store(&roots.collect::<String>())
}

fn store(roots: &str) -> Arc<RootCertStore> {
    let mut anchors = RootCertStore::empty();
    for root in pem::decode_certificates(roots).expect("failed to decode the PEM text") {
        anchors.add(CertificateDer::from(root.as_bytes().to_vec())).expect("failed to add the root as a trust anchor");
    }
    Arc::new(anchors)
}

/// Creates the auth method `k8s` for a Kubernetes cluster.
#[track_caller]
fn create_k8s_method(cluster: &Cluster, kubernetes: &Kubernetes, reviewer: &str) {
    put_method(cluster, "k8s", kubernetes, reviewer);
}

/// Creates or updates the Kubernetes auth method `name`, and returns the warning in the server's response.
#[track_caller]
fn put_method(cluster: &Cluster, name: &str, kubernetes: &Kubernetes, reviewer: &str) -> String {
    let config =
        json!({ "Host": kubernetes.address.to_string(), "CACert": kubernetes.ca, "ServiceAccountJWT": reviewer });
    let method = json!({ "Name": name, "Type": "kubernetes", "Config": config });

    let client = cluster.client();
    let created = client.send("PUT", "/v1/acl/auth-method", Some(&method)).expect("the server did not respond");
    assert_eq!(created.status, 200, "{}", created.body);
    created.json()["Warning"].to_string()
}

/// Connects like a Linkerd proxy: verifies the identity service's name against `anchors`, and offers no ALPN.
async fn connect(address: SocketAddr, service: String, anchors: Arc<RootCertStore>) -> Result<Channel, String> {
    let config = ClientConfig::builder().with_root_certificates(anchors).with_no_client_auth();
    let tls = TlsConnector::from(Arc::new(config));

    let connector = tower::service_fn(move |_: Uri| {
        let tls = tls.clone();
        let name = ServerName::try_from(service.clone()).expect("the service name is not a valid DNS name");
        async move { tls.connect(name, TcpStream::connect(address).await?).await.map(TokioIo::new) }
    });

    let endpoint = Endpoint::from_static("https://identity.invalid").timeout(Duration::from_secs(30));
    endpoint.connect_with_connector(connector).await.map_err(|error| format!("{error:?}"))
}

/// Runs an mTLS handshake between two proxies. The client verifies the server's name, and both verify the peer's chain.
async fn mtls_handshake(server: (&Proxy, &CertifyResponse), client: (&Proxy, &CertifyResponse)) -> Result<(), String> {
    let text = |error: &dyn std::error::Error| error.to_string();
    let (server, server_response) = server;
    let (client, client_response) = client;

    let verifier = WebPkiClientVerifier::builder(server.anchors.clone()).build().map_err(|error| text(&error))?;
    let server_config = ServerConfig::builder().with_client_cert_verifier(verifier);
    let server_config = server_config
        .with_single_cert(Proxy::chain(server_response), server.private_key())
        .map_err(|error| text(&error))?;

    let client_config = ClientConfig::builder().with_root_certificates(client.anchors.clone());
    let client_config = client_config
        .with_client_auth_cert(Proxy::chain(client_response), client.private_key())
        .map_err(|error| text(&error))?;
    let name = ServerName::try_from(server.identity.clone()).map_err(|error| text(&error))?;

    let (server_stream, client_stream) = duplex(64 * 1024);
    let accepting = async {
        let mut stream = TlsAcceptor::from(Arc::new(server_config)).accept(server_stream).await?;
        stream.write_all(b"!").await?;
        stream.flush().await
    };
    let connecting = async {
        let mut response = [0];
        TlsConnector::from(Arc::new(client_config)).connect(name, client_stream).await?.read_exact(&mut response).await
    };
    tokio::try_join!(accepting, connecting).map(drop).map_err(|error| text(&error))
}

#[test]
fn linkerd_proxies_get_certificates_with_their_pod_token_and_complete_mtls() {
    let address = free_address();
    let cluster = Cluster::builder(1).flags(&["--listen-linkerd", &address.to_string()]).form();
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    kubernetes.create_account("shop", "api");
    let status = cluster.any().status(&cluster.token).expect("failed to read the server's status");
    let trust_domain = status["TrustDomain"].as_str().expect("the status has no trust domain");

    let anchors = anchors(&cluster);
    let service = format!("linkerd-identity.linkerd.serviceaccount.identity.linkerd.{trust_domain}");
    let channel = wait::until("a TLS connection to the identity service", || {
        runtime().block_on(connect(address, service.clone(), anchors.clone()))
    });

    let certify = |request: CertifyRequest| -> Result<CertifyResponse, Status> {
        runtime().block_on(IdentityClient::new(channel.clone()).certify(request)).map(tonic::Response::into_inner)
    };
    let refused = |request: CertifyRequest, code: Code, phrase: &str| {
        let status = certify(request).expect_err(phrase);
        assert!(status.code() == code && status.message().contains(phrase), "{phrase}: {status:?}");
    };

    let web = Proxy::new("web.shop", trust_domain, &anchors);
    let api = Proxy::new("api.shop", trust_domain, &anchors);
    let token = kubernetes.token("shop", "web", &[AUDIENCE]);

    refused(web.certify_request(&token), Code::Unavailable, "carrack acl auth-method create --type kubernetes");
    assert!(problems(&cluster).contains("Linkerd proxies cannot get certificates"), "{}", problems(&cluster));

    create_k8s_method(&cluster, &kubernetes, &reviewer);
    // An auth method for another Kubernetes cluster is ignored, although its name sorts first.
    let (other_cluster, other_reviewer) = Kubernetes::with_reviewer();
    let warning = put_method(&cluster, "another", &other_cluster, &other_reviewer);
    assert!(warning.contains("only the oldest, `k8s`; set linkerd.auth_method"), "{warning}");

    let web_response = certify(web.certify_request(&token)).expect("failed to get a certificate with the pod's token");
    let api_response = certify(api.certify_request(&kubernetes.token("shop", "api", &[AUDIENCE])))
        .expect("failed to get a certificate with the api pod's token");

    let expires_at = web_response.valid_until.as_ref().expect("the response has no valid_until").seconds;
    let now =
        i64::try_from(std::time::UNIX_EPOCH.elapsed().expect("the system clock is before the Unix epoch").as_secs())
            .expect("the Unix time does not fit in i64");
    assert!(
        (now + 86_000..=now + 86_460).contains(&expires_at),
        "expected expiry one day after {now}, got {expires_at}"
    );

    runtime()
        .block_on(mtls_handshake((&web, &web_response), (&api, &api_response)))
        .expect("the mTLS handshake failed");

    let other = Proxy::new("db.shop", trust_domain, &anchors);
    let as_other = Proxy { identity: other.identity.clone(), ..Proxy::new("web.shop", trust_domain, &anchors) };
    runtime()
        .block_on(mtls_handshake((&as_other, &web_response), (&api, &api_response)))
        .expect_err("web's certificate was accepted for the name db");

    refused(other.certify_request(&token), Code::FailedPrecondition, "requested identity did not match provided token");
    refused(
        CertifyRequest { identity: web.identity.clone(), ..other.certify_request(&token) },
        Code::FailedPrecondition,
        "CSR name",
    );
    refused(
        web.certify_request(&kubernetes.token("shop", "web", &["carrack"])),
        Code::FailedPrecondition,
        "authenticated",
    );
    refused(web.certify_request(&kubernetes.token("shop", "web", &[])), Code::FailedPrecondition, "authenticated");
    refused(web.certify_request(""), Code::InvalidArgument, "missing token");
    refused(
        CertifyRequest { certificate_signing_request: vec![1, 2].into(), ..web.certify_request(&token) },
        Code::InvalidArgument,
        "",
    );

    kubernetes.delete_account("shop", "api");
    refused(
        api.certify_request(&kubernetes.token("shop", "web", &[AUDIENCE])),
        Code::FailedPrecondition,
        "did not match",
    );

    // The issuance log records the proxy's identity and the token review that authorized it.
    let export = cluster.carrack(&["issuance", "export"]).expect_output();
    assert!(export.contains(&web.identity) && export.contains("review k8s "), "{export}");

    assert!(!problems(&cluster).contains("Linkerd"), "{}", problems(&cluster));

    kubernetes.fail(Some(Fault::Status(401)));
    refused(web.certify_request(&token), Code::Unavailable, "its reviewer token");
    assert!(problems(&cluster).contains("its reviewer token"), "{}", problems(&cluster));

    kubernetes.fail(None);
    cluster.carrack(&["acl", "auth-method", "delete", "k8s"]).expect_output();
    assert!(
        problems(&cluster).contains("`k8s`, but the default (oldest) method is now `another`"),
        "{}",
        problems(&cluster)
    );

    // A second auth method for the same Kubernetes cluster is accepted for Linkerd as soon as it has authenticated a
    // known service account.
    put_method(&cluster, "another", &kubernetes, &reviewer);
    certify(web.certify_request(&token))
        .expect("failed to get a certificate through an auth method for the original Kubernetes cluster");
    assert!(!problems(&cluster).contains("Linkerd"), "{}", problems(&cluster));
}

#[test]
fn istio_agents_get_the_identity_of_their_service_account() {
    let address = free_address();
    let cluster =
        Cluster::builder(1).flags(&["--listen-istio", &address.to_string(), "--istio-auth-method", "k8s"]).form();
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    assert!(problems(&cluster).contains("istio.auth_method names the auth method `k8s`, which does not exist"));

    create_k8s_method(&cluster, &kubernetes, &reviewer);
    let status = cluster.any().status(&cluster.token).expect("failed to read the server's status");
    let trust_domain = status["TrustDomain"].as_str().expect("the status has no trust domain");

    // Istio's `CA_ROOT_CA` setting is the server CA, which signs the server's own certificate.
    let server_ca =
        fs::read_to_string(cluster.any().data_directory().join("server-ca.pem")).expect("failed to read server-ca.pem");
    let channel = runtime()
        .block_on(connect(address, "localhost".into(), store(&server_ca)))
        .expect("failed to connect to the Istio port with TLS");

    let key = AwsLcKeyFactory.generate(KeyKind::Rsa2048).expect("failed to generate a key");
    let signer = AwsLcKeyFactory.signer(&key).expect("failed to create a signer for the key");
    let request_chain = |account: &str, token: &str, seconds: i64| {
        let name = Identity::Spiffe(
            format!("spiffe://{trust_domain}/ns/shop/sa/{account}").parse().expect("failed to parse the SPIFFE ID"),
        );
        let csr = build_csr(&*signer, &RequestedName::Leaf(&name)).expect("failed to build the CSR");
        let csr = pem::encode(pem::CERTIFICATE_REQUEST, &csr);

        let mut request = Request::new(IstioCertificateRequest { csr, validity_duration: seconds });
        if !token.is_empty() {
            let bearer =
                format!("Bearer {token}").parse().expect("the bearer token is not a valid gRPC metadata value");
            request.metadata_mut().insert("authorization", bearer);
        }

        let response =
            runtime().block_on(IstioCertificateServiceClient::new(channel.clone()).create_certificate(request));
        response.map(|response| response.into_inner().cert_chain)
    };

    let token = kubernetes.token("shop", "web", &["istio-ca"]);
    let chain = request_chain("web", &token, 3600).expect("failed to get a certificate with the pod's token");
    assert!(chain.len() >= 3 && chain.iter().all(|pem| pem.ends_with("-----END CERTIFICATE-----\n")), "{chain:?}");

    let (roots, served) = chain.split_last().expect("the certificate chain is empty");
    let der = |pem: &String| {
        CertificateDer::from(
            pem::decode_certificates(pem).expect("failed to decode the PEM text")[0].as_bytes().to_vec(),
        )
    };
    let served: Vec<_> = served.iter().map(der).collect();
    let verifier =
        WebPkiClientVerifier::builder(store(roots)).build().expect("failed to build a verifier from the roots");
    verifier
        .verify_client_cert(&served[0], &served[1..], UnixTime::now())
        .expect("the chain does not verify against the roots in its last element");

    let facts = CertificateFacts::read(&served[0]).expect("failed to parse the leaf certificate");
    assert_eq!(facts.uris, [format!("spiffe://{trust_domain}/ns/shop/sa/web")]);
    let lifetime = facts.not_after.since(facts.not_before);
    assert!(
        lifetime <= Duration::from_secs(3600 + 120),
        "expected the requested lifetime of one hour, got {lifetime:?}"
    );

    let refused = |account: &str, token: &str, code: Code| {
        let status = request_chain(account, token, 0).expect_err("the server accepted a request that it must refuse");
        assert_eq!(status.code(), code, "{status:?}");
    };
    refused("api", &token, Code::PermissionDenied);
    refused("web", "", Code::Unauthenticated);
    refused("web", &kubernetes.token("shop", "web", &["carrack"]), Code::Unauthenticated);

    // No ACL token, not even the management token, may request a certificate for an Istio identity.
    let name = Identity::Spiffe(
        format!("spiffe://{trust_domain}/ns/shop/sa/web").parse().expect("failed to parse the SPIFFE ID"),
    );
    let csr = build_csr(&*signer, &RequestedName::Leaf(&name)).expect("failed to build the CSR");
    let body = json!({ "Csr": pem::encode(pem::CERTIFICATE_REQUEST, &csr) });
    let client = cluster.client();
    let signed = client.send("PUT", "/v1/carrack/sign", Some(&body)).expect("the server did not respond");
    assert_eq!(signed.status, 403, "{}", signed.body);
}
