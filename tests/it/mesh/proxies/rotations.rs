//! Rotations, revocations and wrong settings under Linkerd and Istio proxies, through the CLI.

use std::fmt::Display;

use super::*;

/// A datacenter that serves the Linkerd and Istio CA protocols, and a mock Kubernetes cluster.
struct Meshes {
    cluster: Cluster,
    kubernetes: Kubernetes,
    linkerd: SocketAddr,
    istio: SocketAddr,
}

impl Meshes {
    fn form(form: impl FnOnce(&[&str]) -> Cluster) -> Self {
        let linkerd = free_address();
        let istio = free_address();
        let cluster = form(&["--listen-linkerd", &linkerd.to_string(), "--listen-istio", &istio.to_string()]);
        let (kubernetes, reviewer) = Kubernetes::with_reviewer();
        create_k8s_method(&cluster, &kubernetes, &reviewer);
        Self { cluster, kubernetes, linkerd, istio }
    }

    fn trust_domain(&self) -> String {
        let status = self.cluster.any().status(&self.cluster.token).expect("failed to read the server's status");
        status["TrustDomain"].as_str().expect("the status has no trust domain").into()
    }

    /// Requests a certificate like a Linkerd proxy that trusts the roots in `anchors`.
    fn certify(&self, trust_domain: &str, anchors: &Arc<RootCertStore>) -> Result<(), String> {
        let service = format!("linkerd-identity.linkerd.serviceaccount.identity.linkerd.{trust_domain}");
        let channel = runtime().block_on(connect(self.linkerd, service, anchors.clone()))?;

        let token = self.kubernetes.token("shop", "web", &[AUDIENCE]);
        let request = Proxy::new("web.shop", trust_domain, anchors).certify_request(&token);
        runtime().block_on(IdentityClient::new(channel).certify(request)).map(drop).map_err(text)
    }

    /// Requests a certificate for a new key, always as the same Istio pod.
    fn renew_istio(&self, trust_domain: &str) -> Result<(), String> {
        let server_ca = fs::read_to_string(self.cluster.any().data_directory().join("server-ca.pem")).map_err(text)?;
        let channel = runtime().block_on(connect(self.istio, "localhost".into(), store(&server_ca)))?;

        let signer = AwsLcKeyFactory.generate(KeyKind::EcP256).and_then(|key| AwsLcKeyFactory.signer(&key));
        let name = Identity::Spiffe(format!("spiffe://{trust_domain}/ns/shop/sa/web").parse().map_err(text)?);
        let csr = build_csr(&*signer.map_err(text)?, &RequestedName::Leaf(&name)).map_err(text)?;
        let csr = pem::encode(pem::CERTIFICATE_REQUEST, &csr);

        let mut request = Request::new(IstioCertificateRequest { csr, validity_duration: 0 });
        let token = format!("Bearer {}", self.kubernetes.token("shop", "web", &["istio-ca"]));
        request.metadata_mut().insert("authorization", token.parse().map_err(text)?);
        let mut client = IstioCertificateServiceClient::new(channel);
        runtime().block_on(client.create_certificate(request)).map(drop).map_err(text)
    }

    /// Starts one Linkerd pod and one Istio pod, and returns the Linkerd pod's trust anchors.
    fn start_pods(&self) -> Arc<RootCertStore> {
        let anchors = anchors(&self.cluster);
        let trust_domain = self.trust_domain();
        wait::until("a Linkerd certificate", || self.certify(&trust_domain, &anchors));
        wait::until("an Istio certificate", || self.renew_istio(&trust_domain));
        anchors
    }
}

fn text(error: impl Display) -> String {
    error.to_string()
}

/// Runs a command that must succeed, and returns its standard output and its notes on standard error.
#[track_caller]
fn run(cluster: &Cluster, arguments: &[&str]) -> String {
    let result = cluster.carrack(arguments);
    result.errors.clone() + &result.expect_output()
}

#[track_caller]
fn wait_for_text(cluster: &Cluster, arguments: &[&str], expected: &str) -> String {
    wait::until(expected, || {
        let result = cluster.carrack(arguments);
        let output = result.errors + &result.output;
        wait::holds(output.contains(expected), || output.clone()).map(|()| output)
    })
}

#[test]
fn a_second_rotation_waits_for_the_proxies_of_a_secondary() {
    let primary = Cluster::form(1);
    let meshes = Meshes::form(|flags| Cluster::builder(1).secondary("dc2", &primary).flags(flags).form());
    let first_anchors = meshes.start_pods();
    let trust_domain = meshes.trust_domain();

    let watched = run(&primary, &["ca", "rotate", "--watch"]);
    assert!(watched.contains("1 Linkerd certificate;") && watched.contains("1 Istio certificate;"), "{watched}");
    wait::until("a renewal with the first anchors", || meshes.certify(&trust_domain, &first_anchors));

    let plan = run(&primary, &["ca", "rotate", "--plan", "--key-type", "ed25519"]);
    assert!(
        plan.contains("1 Istio proxy cannot verify") && plan.contains("fail under a root with an ed25519"),
        "{plan}"
    );

    assert!(run(&primary, &["ca", "rotate"]).contains("identityTrustAnchorsPEM"));
    wait_for_text(&primary, &["ca", "status"], ": paused");
    wait_for_text(&primary, &["ca", "status"], "waiting: 1 Istio proxy cannot verify the new root");
    assert!(!problems(&primary).contains("Linkerd"), "{}", problems(&primary));

    let new_anchors = anchors(&primary);
    assert!(run(&primary, &["ca", "resume"]).contains("This confirms that every Linkerd pod"));
    let rotation = primary.carrack(&["ca", "status", "--format", "json"]).expect_json()["Rotation"].take();
    assert_eq!((&rotation["Paused"], &rotation["OutdatedIstioProxies"]), (&json!(false), &json!(1)), "{rotation}");

    meshes.renew_istio(&trust_domain).expect("the Istio proxy failed to renew its certificate");
    run(&primary, &["ca", "status", "--watch"]);
    wait::until("a renewal with the new anchors", || meshes.certify(&trust_domain, &new_anchors));
    wait::until("a healthy status", || meshes.cluster.carrack(&["status", "--quiet"]).output_or_reason());

    run(&primary, &["ca", "rotate", "--without-cross-signing"]);
    wait_for_text(&primary, &["ca", "status"], "waiting: Linkerd's trust anchors cannot verify");

    let forced = run(&primary, &["ca", "rotate", "--force-activate"]);
    assert!(forced.contains("cut off: Linkerd proxies reject") && forced.contains("confirm-mesh istio"), "{forced}");
    wait_for_text(&meshes.cluster, &["status", "--quiet"], "a mesh is cut off: Linkerd");

    run(&meshes.cluster, &["ca", "confirm-mesh", "linkerd"]);
    run(&primary, &["ca", "confirm-mesh", "istio"]);
    wait::until("a healthy status", || meshes.cluster.carrack(&["status", "--quiet"]).output_or_reason());
}

#[test]
fn a_revoked_root_is_reported_until_the_meshes_have_restarted() {
    let meshes = Meshes::form(|flags| Cluster::builder(1).flags(flags).form());
    let cluster = &meshes.cluster;
    meshes.start_pods();

    let root = cluster.carrack(&["ca", "roots", "--format", "json"]).expect_json()["ActiveRootID"].take();
    run(cluster, &["ca", "rotate", "--watch"]);
    let both_roots = cluster.any().data_directory().with_file_name("anchors.pem").display().to_string();
    fs::write(&both_roots, format!("\u{feff}{}\r\n", run(cluster, &["ca", "roots", "--pem"]).replace('\n', "\r\n")))
        .expect("failed to write the file");

    let revoked = run(cluster, &["ca", "revoke", "--root", root.as_str().expect("no root is active"), "--force"]);
    assert!(
        revoked.contains("Linkerd proxies still accept") && revoked.contains("trusted by 1 Istio proxy"),
        "{revoked}"
    );

    for mesh in ["linkerd", "istio"] {
        let refused = cluster.carrack(&["ca", "confirm-mesh", mesh]);
        assert!(refused.code == Some(1) && refused.errors.contains("still trust that root"), "{refused:?}");
    }

    meshes.renew_istio(&meshes.trust_domain()).expect("the Istio proxy failed to renew its certificate");
    let confirmed = run(cluster, &["ca", "confirm-mesh", "linkerd", "--anchors", &both_roots]);
    assert!(confirmed.contains("Linkerd proxies still accept") && !confirmed.contains("Istio proxy "), "{confirmed}");
    assert_eq!(cluster.carrack(&["status", "--quiet"]).code, Some(3));

    wait::until("a restarted pod", || meshes.certify(&meshes.trust_domain(), &anchors(cluster)));
    run(cluster, &["ca", "confirm-mesh", "linkerd"]);
    wait::until("a healthy status", || cluster.carrack(&["status", "--quiet"]).output_or_reason());
    assert!(run(cluster, &["audit", "list", "--log", "changes"]).contains("mesh.confirm"));
}

#[test]
fn a_pause_for_linkerd_is_reported_while_a_revoked_issuer_is_trusted() {
    let meshes = Meshes::form(|flags| Cluster::builder(1).flags(flags).form());
    let cluster = &meshes.cluster;
    meshes.start_pods();

    let issuer = cluster.carrack(&["leaf", "list", "--format", "json"]).expect_json()[0]["Issuer"].take();
    run(
        cluster,
        &[
            "ca",
            "revoke",
            "--issuer",
            issuer.as_str().expect("no issuer ID was found for the proxy's certificate"),
            "--force",
        ],
    );

    run(cluster, &["ca", "rotate", "--without-cross-signing"]);
    wait_for_text(cluster, &["status", "--quiet"], "replaces the root of a revoked issuer, but");
}

#[test]
fn a_mesh_with_another_trust_domain_is_reported_until_a_request_succeeds() {
    let meshes = Meshes::form(|flags| Cluster::builder(1).flags(flags).form());
    let anchors = anchors(&meshes.cluster);

    for _ in 0..5 {
        runtime()
            .block_on(connect(meshes.linkerd, "scanner.test".into(), anchors.clone()))
            .expect_err("the TLS handshake succeeded with a wrong server name");
    }
    assert!(!problems(&meshes.cluster).contains("Linkerd"), "{}", problems(&meshes.cluster));

    for _ in 0..5 {
        meshes
            .certify("cluster.local", &anchors)
            .expect_err("the request succeeded although the identity service has another name");
        meshes.renew_istio("cluster.local").expect_err("the server signed a CSR for another trust domain");
    }
    let reported = wait_for_text(&meshes.cluster, &["status", "--quiet"], "Linkerd must use carrack's trust domain");
    assert!(reported.contains("Istio proxies cannot get certificates: the last 5 requests"), "{reported}");

    meshes.start_pods();
    wait::until("a healthy status", || meshes.cluster.carrack(&["status", "--quiet"]).output_or_reason());
}
