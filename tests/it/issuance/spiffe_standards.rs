//! The requirements of the SPIFFE standards that need the real binary and real TLS. `docs/reference/spiffe.md` lists
//! them.

mod libraries;
mod partner;

use std::{fs, net::SocketAddr, process::Command};

use carrack_proto::workload::{
    JwtBundlesRequest, JwtsvidRequest, ValidateJwtsvidRequest, X509BundlesRequest, X509svidRequest,
    spiffe_workload_api_client::SpiffeWorkloadApiClient,
};
use carrack_tests::{
    agent::Agent,
    binary,
    cluster::Cluster,
    http::runtime,
    ports::free_address,
    socket::{self, workload_request},
    status::wait_for_problems_on,
    wait,
};
use reqwest::tls::Version;
use rustls::version::{TLS12, TLS13};
use serde_json::{Value, json};
use tower::ServiceExt;

use self::partner::Partner;

const DOMAIN: &str = "partner.test";
const SERVER: &str = "spiffe://partner.test/spire/server";

fn put(cluster: &Cluster, domain: &str, body: &Value) -> Result<Value, String> {
    let client = cluster.client();
    let response = client.send("PUT", &format!("/v1/carrack/bundles/{domain}"), Some(body))?;
    if response.status == 200 { Ok(response.json()) } else { Err(response.body) }
}

/// Federates `cluster` with the partner trust domain through the `https_spiffe` profile. The initial bundle is the
/// partner's root in PEM.
fn federate(cluster: &Cluster, partner: &Partner, url: &str) {
    put(cluster, DOMAIN, &json!({ "URL": url, "SpiffeID": SERVER, "Bundle": partner.root.pem() }))
        .expect("the server rejected the bundle settings");
}

#[track_caller]
fn wait_for(cluster: &Cluster, domain: &str, description: &str, condition: impl Fn(&Value) -> bool) {
    wait::until(description, || {
        let all = cluster.client().read("/v1/carrack/bundles")?;
        let entry = all.as_array().into_iter().flatten().find(|entry| entry["TrustDomain"] == domain);
        wait::holds(entry.is_some_and(&condition), || all.to_string())
    });
}

#[track_caller]
fn wait_for_keys(cluster: &Cluster, roots: usize, jwt_keys: usize) {
    wait_for(cluster, DOMAIN, "the bundle", |entry| entry["Roots"] == roots && entry["JWTKeys"] == jwt_keys);
}

#[track_caller]
fn wait_for_error(cluster: &Cluster, text: &str) {
    wait_for(cluster, DOMAIN, text, |entry| entry["Trouble"].as_str().is_some_and(|error| error.contains(text)));
}

#[test]
fn a_partner_that_withdraws_its_keys_is_trusted_for_nothing() {
    let cluster = Cluster::builder(1).flags(&["--trust-domain", "own.test"]).form();
    let partner = Partner::new();
    let endpoint = partner.endpoint(SERVER, &TLS13);
    let unknown = json!({ "kty": "new", "use": "jwt-svid", "kid": "a" });
    endpoint.publish(&[partner.root_entry(), partner.key_entry(), unknown], Some(1));
    federate(&cluster, &partner, &endpoint.url("/bundle"));
    wait_for_keys(&cluster, 1, 1);

    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let _agent = Agent::join_with_socket(&cluster, directory.path(), &["web"]);
    let channel = runtime()
        .block_on(socket::connect(&directory.path().join("agent.sock")))
        .expect("failed to connect to the agent's socket");
    let mut client = SpiffeWorkloadApiClient::new(channel);
    let mut svids = wait::until("an SVID", || {
        runtime()
            .block_on(client.fetch_x509svid(workload_request(X509svidRequest {})))
            .map_err(|status| status.to_string())
    });

    let validate = |subject: &str| {
        let request = ValidateJwtsvidRequest { audience: "db".into(), svid: partner.token(subject) };
        runtime()
            .block_on(client.clone().validate_jwtsvid(workload_request(request)))
            .map_err(|status| status.to_string())
    };

    // Returns the trust domains that have roots in the Workload API, and the partner trust domain's JWT keys.
    let bundles = || {
        runtime().block_on(async {
            let mut x509 = client
                .clone()
                .fetch_x509_bundles(workload_request(X509BundlesRequest {}))
                .await
                .expect("failed to open the Workload API stream");
            let mut jwt = client
                .clone()
                .fetch_jwt_bundles(workload_request(JwtBundlesRequest {}))
                .await
                .expect("failed to open the Workload API stream");

            let x509 = x509
                .get_mut()
                .message()
                .await
                .expect("the Workload API stream returned an error")
                .expect("the Workload API stream ended without a message")
                .bundles;
            let jwt = jwt
                .get_mut()
                .message()
                .await
                .expect("the Workload API stream returned an error")
                .expect("the Workload API stream ended without a message")
                .bundles;

            assert!(jwt.contains_key("spiffe://own.test"));
            let keys: Value = serde_json::from_slice(&jwt["spiffe://partner.test"]).expect("failed to parse the JWKS");
            (x509.into_keys().collect::<Vec<_>>().join(" "), keys["keys"].clone())
        })
    };

    let mut next_svids = || {
        runtime()
            .block_on(svids.get_mut().message())
            .expect("the Workload API stream returned an error")
            .expect("the Workload API stream ended without a message")
    };

    assert_eq!(next_svids().federated_bundles["spiffe://partner.test"], partner.root.der().to_vec());
    assert_eq!(bundles(), ("spiffe://own.test spiffe://partner.test".into(), json!([partner.key_entry()])));
    assert!(validate("spiffe://partner.test/web").is_ok());
    for forged in ["spiffe://own.test/ns/default/dc/dc1/svc/web", "spiffe://third.test/web"] {
        assert!(validate(forged).is_err(), "{forged}");
    }

    endpoint.publish(&[], Some(2));
    wait::until("the agent to drop the roots", || {
        let current = bundles();
        wait::holds(current == ("spiffe://own.test".into(), json!([])), || format!("{current:?}"))
    });
    while !next_svids().federated_bundles.is_empty() {}

    assert!(
        validate("spiffe://partner.test/web")
            .expect_err("the JWT-SVID was accepted although its trust domain has no key left")
            .contains("has no JWT-SVID keys")
    );
    wait_for_error(&cluster, "no root of partner.test is trusted");
}

#[test]
fn the_workload_api_returns_every_identity_and_has_no_wit_profile() {
    let cluster = Cluster::form(1);
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let _agent = Agent::join_with_socket(&cluster, directory.path(), &["web", "api"]);
    let channel = runtime()
        .block_on(socket::connect(&directory.path().join("agent.sock")))
        .expect("failed to connect to the agent's socket");
    let mut client = SpiffeWorkloadApiClient::new(channel.clone());

    wait::until("a JWT-SVID for each identity", || {
        let request = workload_request(JwtsvidRequest { audience: vec!["db".into()], spiffe_id: String::new() });
        let svids = runtime().block_on(client.fetch_jwtsvid(request)).map_err(|status| status.to_string())?;
        let hints: Vec<String> = svids.into_inner().svids.into_iter().map(|svid| svid.hint).collect();
        wait::holds(hints == ["api", "web"], || hints.join(" "))
    });

    runtime().block_on(async {
        let mut stream = client
            .fetch_x509svid(workload_request(X509svidRequest {}))
            .await
            .expect("failed to open the Workload API stream");
        let svids = stream
            .get_mut()
            .message()
            .await
            .expect("the Workload API stream returned an error")
            .expect("the Workload API stream ended without a message")
            .svids;
        assert_eq!(svids.iter().map(|svid| svid.hint.as_str()).collect::<Vec<_>>(), ["api", "web"]);

        let request = hyper::Request::post("http://localhost/SpiffeWorkloadAPI/FetchWITSVID");
        let request = request.header("content-type", "application/grpc").body(tonic::body::Body::empty());
        let response =
            channel.oneshot(request.expect("failed to build the request")).await.expect("the server did not respond");
        assert_eq!(response.headers()["grpc-status"], "12");
    });
}

#[test]
fn only_a_lower_sequence_number_is_rejected() {
    let cluster = Cluster::form(1);
    let partner = Partner::new();
    let endpoint = partner.endpoint(SERVER, &TLS13);
    endpoint.publish(&[partner.root_entry(), partner.key_entry()], Some(5));
    federate(&cluster, &partner, &endpoint.url("/bundle"));
    wait_for_keys(&cluster, 1, 1);

    endpoint.publish(&[partner.root_entry()], Some(4));
    wait_for_error(&cluster, "sequence number 4, which is lower than the stored 5");
    wait_for_keys(&cluster, 1, 1);

    endpoint.publish(&[partner.root_entry()], None);
    wait_for_keys(&cluster, 1, 0);
}

#[test]
fn https_spiffe_checks_the_id_against_the_latest_bundle() {
    let cluster = Cluster::form(1);
    let old = Partner::new();
    let new = Partner::new();
    let impostor = old.endpoint("spiffe://partner.test/web", &TLS13);
    federate(&cluster, &old, &impostor.url("/bundle"));
    wait_for_error(&cluster, "was expected, but the endpoint is spiffe://partner.test/web");

    for version in [&TLS12, &TLS13] {
        let [certified, other] = [(); 2].map(|()| rcgen::KeyPair::generate().expect("failed to generate a key"));
        let without_key = old.endpoint_with_keys(SERVER, version, &certified, &other);
        federate(&cluster, &old, &without_key.url("/bundle"));
        wait_for_error(&cluster, "handshake signature is invalid");
    }

    let endpoint = old.endpoint(SERVER, &TLS12);
    endpoint.publish(&[new.root_entry(), new.key_entry()], None);
    federate(&cluster, &old, &endpoint.url("/bundle"));
    wait_for_keys(&cluster, 1, 1);

    // The bundle endpoint's own certificate chains to the root that the endpoint has just removed from its bundle, so
    // the next fetch fails.
    wait_for_error(&cluster, "is not signed by a root in the stored bundle of partner.test");

    let rotated = new.endpoint(SERVER, &TLS13);
    rotated.publish(&[new.root_entry()], None);
    put(&cluster, DOMAIN, &json!({ "URL": rotated.url("/bundle"), "SpiffeID": SERVER }))
        .expect("the server rejected the bundle settings");
    wait_for_keys(&cluster, 1, 0);
}

#[test]
fn an_endpoint_in_another_trust_domain_is_authenticated_with_that_bundle() {
    let cluster = Cluster::form(1);
    let partner = Partner::new();
    let host = Partner::new();
    let id = "spiffe://host.test/bundles";
    let endpoint = host.endpoint(id, &TLS13);
    endpoint.publish(&[partner.root_entry(), partner.key_entry()], None);

    let settings = json!({ "URL": endpoint.url("/bundle"), "SpiffeID": id });
    assert!(
        put(&cluster, DOMAIN, &settings)
            .expect_err("the settings were accepted without an initial bundle")
            .contains("carrack bundle set host.test")
    );

    put(&cluster, "host.test", &json!({ "Bundle": host.root.pem() })).expect("the server rejected the bundle settings");
    put(&cluster, DOMAIN, &settings).expect("the server rejected the bundle settings");
    wait_for_keys(&cluster, 1, 1);

    let forged = partner.endpoint(id, &TLS13);
    put(&cluster, DOMAIN, &json!({ "URL": forged.url("/bundle"), "SpiffeID": id }))
        .expect("the server rejected the bundle settings");
    wait_for_error(&cluster, "is not signed by a root in the stored bundle of host.test");
}

#[test]
fn endpoint_parameters_are_validated() {
    let cluster = Cluster::form(1);
    let root = Partner::new().root.pem();

    for (url, id, reason) in [
        ("http://127.0.0.1:1/bundle", Some(SERVER), "https://"),
        ("https://user@127.0.0.1:1/bundle", None, "user name"),
        ("https://127.0.0.1:1/bundle", Some("spiffe://partner.test"), "needs the path"),
        ("https://127.0.0.1:1/bundle", Some("spiffe://partner.test/a/"), "SpiffeID is invalid"),
    ] {
        let error = put(&cluster, DOMAIN, &json!({ "URL": url, "SpiffeID": id, "Bundle": root })).expect_err(url);
        assert!(error.contains(reason), "{error}");
    }

    let without_bundle = json!({ "URL": "https://127.0.0.1:1/bundle", "SpiffeID": SERVER });
    assert!(
        put(&cluster, DOMAIN, &without_bundle)
            .expect_err("the settings were accepted without an initial bundle")
            .contains("--bundle")
    );
}

#[test]
fn redirects_are_bounded_validated_and_not_remembered() {
    let cluster = Cluster::form(1);
    let partner = Partner::new();
    let [front, back] = [(); 2].map(|()| partner.endpoint(SERVER, &TLS13));
    let impostor = partner.endpoint("spiffe://partner.test/web", &TLS13);

    back.publish(&[partner.root_entry(), partner.key_entry()], None);
    front.redirect("/moved", &back.url("/bundle"));
    federate(&cluster, &partner, &front.url("/moved"));
    wait_for_keys(&cluster, 1, 1);

    for (target, reason) in [
        (impostor.url("/bundle"), "was expected"),
        (format!("http://{}/bundle", back.address), "does not use HTTPS"),
        (format!("https://user@{}/bundle", back.address), "user name"),
        ("/moved".into(), "more than 10 redirects"),
    ] {
        front.redirect("/moved", &target);
        wait_for_error(&cluster, reason);
    }
}

#[test]
fn https_web_checks_the_system_trust_store_and_the_host_name() {
    let public_ca = Partner::with_root_name("public CA");
    let partner = Partner::new();
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let roots = directory.path().join("roots.pem");
    let program = directory.path().join("carrack");
    fs::write(&roots, public_ca.root.pem()).expect("failed to write the file");

    let script =
        format!("#!/bin/sh\nSSL_CERT_FILE='{}' exec '{}' \"$@\"\n", roots.display(), binary::carrack().display());
    // A child process writes the script: a file that this process opens for writing could leak into a fork and fail
    // with ETXTBSY.
    let install = ["-c", r#"printf %s "$0" >"$1" && chmod +x "$1""#, &script];
    assert!(Command::new("sh").args(install).arg(&program).status().expect("failed to run sh").success());
    let cluster = Cluster::builder(1).program(&program).form();

    let front = public_ca.endpoint("127.0.0.1", &TLS13);
    let back = public_ca.endpoint("127.0.0.1", &TLS12);
    back.publish(&[partner.root_entry(), partner.key_entry()], None);
    front.redirect("/moved", &back.url("/bundle"));
    put(&cluster, DOMAIN, &json!({ "URL": front.url("/moved") }))
        .expect("the server rejected bundle settings that have only a URL");
    wait_for_keys(&cluster, 1, 1);

    let misnamed = public_ca.endpoint("other.test", &TLS13);
    let untrusted = partner.endpoint("127.0.0.1", &TLS13);
    for (target, reason) in [
        (misnamed.url("/bundle"), "not valid for the host name"),
        (untrusted.url("/bundle"), "system trust store"),
        (format!("http://{}/bundle", back.address), "does not use HTTPS"),
    ] {
        front.redirect("/moved", &target);
        wait_for_error(&cluster, reason);
    }
}

#[test]
fn every_server_reports_a_failing_endpoint_until_it_recovers() {
    let cluster = Cluster::form(3);
    let partner = Partner::new();
    let endpoint = partner.endpoint(SERVER, &TLS13);

    let wait_for_all = |is_reported: bool| {
        for server in &cluster.servers {
            wait_for_problems_on(server, &cluster.token, |problems| {
                problems.contains("partner.test cannot be refreshed") == is_reported
            });
        }
    };

    endpoint.publish(&[partner.root_entry(), partner.key_entry()], None);
    federate(&cluster, &partner, &endpoint.url("/bundle"));
    wait_for_keys(&cluster, 1, 1);

    endpoint.serve("/bundle", "503 Service Unavailable", "");
    wait_for_all(true);
    wait_for_keys(&cluster, 1, 1);

    endpoint.publish(&[partner.root_entry()], None);
    wait_for_all(false);
}

/// Requests carrack's own trust bundle without credentials, under a public host name. Returns the content type and the
/// body.
fn fetch_own(address: SocketAddr, version: Version) -> Result<(String, Value), String> {
    // Ignore the error: it means that another test has already installed the default crypto provider.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let client = reqwest::Client::builder().no_proxy().resolve("bundle.own.test", address);
    let client = client.tls_danger_accept_invalid_certs(true).tls_version_min(version).tls_version_max(version).build();

    let url = format!("https://bundle.own.test:{}/v1/carrack/bundle", address.port());
    let fetch = async {
        let response = client?.get(url).send().await?.error_for_status()?;
        let content_type = String::from_utf8_lossy(response.headers()["content-type"].as_bytes()).into_owned();
        Ok((content_type, response.json().await?))
    };
    runtime().block_on(fetch).map_err(|error: reqwest::Error| format!("{error:?}"))
}

#[test]
fn only_the_bundle_endpoint_accepts_tls_1_2() {
    let address = free_address();
    let cluster = Cluster::builder(1).flags(&["--listen-bundle", &address.to_string()]).form();

    for version in [Version::TLS_1_2, Version::TLS_1_3] {
        wait::until("the current bundle", || {
            let (content_type, bundle) = fetch_own(address, version)?;
            assert!(content_type.starts_with("application/json"), "{content_type}");
            wait::holds(bundle == cluster.carrack(&["bundle", "show"]).expect_json(), || bundle.to_string())
        });
    }

    let server = cluster.any();
    for address in [server.https, server.grpc, server.raft, server.wan] {
        let error =
            fetch_own(address, Version::TLS_1_2).expect_err("a port other than the bundle port accepted TLS 1.2");
        assert!(error.contains("ProtocolVersion"), "{address}: {error}");
    }
}

#[test]
fn the_command_line_reads_and_prints_pem() {
    let cluster = Cluster::form(1);
    let partner = Partner::new();
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let set = |contents: &[u8]| {
        let file = directory.path().join("bundle");
        fs::write(&file, contents).expect("failed to write the file");
        cluster.carrack(&["bundle", "set", DOMAIN, &file.display().to_string()])
    };
    let show = || cluster.carrack(&["bundle", "show", DOMAIN, "--pem"]);

    let own = cluster.carrack(&["bundle", "show", "--pem"]).expect_output();
    let both = format!("{own}{}", partner.root.pem());
    set(format!("\u{feff}# roots\n{both}\n\n").replace('\n', "\r\n").as_bytes()).expect_output();
    assert_eq!(show().expect_output(), both);

    set(partner.root.der()).expect_output();
    assert_eq!(show().expect_output(), partner.root.pem());

    let key = rcgen::KeyPair::generate().expect("failed to generate a key");
    assert!(set(format!("{own}{}", key.serialize_pem()).as_bytes()).errors.contains("contains a private key"));

    let ignored = set(br#"{"keys":[{"kty":"new","use":"jwt-svid","kid":"a"}]}"#);
    assert!(ignored.errors.contains("keys[0] is ignored") && ignored.output.contains("no usable keys"), "{ignored:?}");
    assert!(show().errors.contains("no root certificates"));
}
