//! Envoy with federated trust domains: a bundle is trusted only for its own trust domain, and only while it has keys.

use std::{
    net::{SocketAddr, TcpStream},
    process::{Command, Stdio},
};

use carrack_authority::{key::Der, x509::pem::encode_certificates};
use carrack_tests::{http::Http, ports::free_address, steady::SteadyLoad, wait};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose, SanType};

use super::{Envoy, Mesh, get, http_program, wait_for_status};
use crate::identities::{Killed, rotate};

const OUR_API: &str = "spiffe://ours.test/ns/default/dc/dc1/svc/api";
const OUR_WEB: &str = "spiffe://ours.test/ns/default/dc/dc1/svc/web";
const PARTNER_API: &str = "spiffe://partner.test/ns/default/dc/dc1/svc/api";
const PARTNER_WEB: &str = "spiffe://partner.test/ns/default/dc/dc1/svc/web";

/// A test root CA that signs certificates with arbitrary SANs.
struct Root(CertifiedIssuer<'static, KeyPair>);

impl Root {
    fn new(name: &str) -> Self {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().expect("failed to generate a key");
        Self(CertifiedIssuer::self_signed(parameters, key).expect("failed to sign the root"))
    }

    /// Starts an HTTPS server whose certificate has these URI SANs.
    fn serve_as(&self, mesh: &Mesh, ids: &[&str]) -> (Killed, SocketAddr) {
        let mut parameters = CertificateParams::default();
        let address = free_address();
        parameters.subject_alt_names =
            ids.iter().map(|id| SanType::URI((*id).try_into().expect("the SPIFFE ID is not ASCII"))).collect();
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.is_ca = IsCa::ExplicitNoCa;
        let key = KeyPair::generate().expect("failed to generate a key");
        let certificate = parameters.signed_by(&key, &self.0).expect("failed to sign the certificate");
        let file = mesh.write(&format!("{}.pem", address.port()), &(certificate.pem() + &key.serialize_pem()));

        let mut command = Command::new("openssl");
        command.args(["s_server", "-www", "-accept", &address.to_string(), "-cert", &file]);
        let server = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let server = Killed(server.expect("failed to start OpenSSL"));
        wait::until("OpenSSL to listen", || TcpStream::connect(address).map_err(|error| error.to_string()));
        (server, address)
    }
}

/// Asserts that a request fails because Envoy rejects the upstream's certificate.
#[track_caller]
fn assert_rejected(envoy: &Envoy, address: SocketAddr, case: &str) {
    let rejections = || {
        let counts = ["ssl.fail_verify_error", "ssl.fail_verify_san"].map(|name| envoy.count(name));
        counts.into_iter().sum::<Result<u64, _>>().expect("Envoy did not respond")
    };
    let before = rejections();
    assert!(get(address).is_err(), "{case} was accepted");
    assert!(rejections() > before, "{case} failed for another reason: {}", envoy.log());
}

#[test]
fn an_upstream_is_verified_with_the_bundle_of_exactly_one_trust_domain() {
    let mesh = Mesh::form();
    let [shared, partner, third] = ["shared", "partner", "third"].map(Root::new);
    let key = format!("PrivateKey=@{}", mesh.write("shared.key", &shared.0.key().serialize_pem()));
    mesh.run(&["ca", "config", &key, &format!("RootCert=@{}", mesh.write("shared.pem", &shared.0.pem()))]);
    mesh.run(&["bundle", "set", "partner.test", &mesh.write("partner.pem", &(partner.0.pem() + &shared.0.pem()))]);
    mesh.run(&["bundle", "set", "third.test", &mesh.write("third.pem", &third.0.pem())]);

    let third_web = PARTNER_WEB.replace("partner", "third");
    let cases: [(&str, &Root, &[&str], bool); 13] = [
        ("web", &shared, &[OUR_WEB], true),
        (OUR_WEB, &shared, &[OUR_WEB], true),
        (PARTNER_WEB, &partner, &[PARTNER_WEB], true),
        (&third_web, &third, &[&third_web], true),
        ("web", &partner, &[PARTNER_WEB], false),
        ("web", &shared, &[PARTNER_WEB], false),
        ("web", &partner, &[OUR_WEB], false),
        ("web", &partner, &[PARTNER_WEB, OUR_WEB], false),
        (OUR_WEB, &partner, &[PARTNER_WEB, OUR_WEB], false),
        (PARTNER_WEB, &shared, &[OUR_WEB], false),
        (PARTNER_WEB, &partner, &[&format!("{PARTNER_WEB}2")], false),
        (PARTNER_WEB, &third, &[PARTNER_WEB], false),
        (PARTNER_WEB, &third, &[&third_web, PARTNER_WEB], false),
    ];

    let servers = cases.map(|(target, root, ids, _)| (target, root.serve_as(&mesh, ids)));
    let (api, outbounds) = mesh.api(servers.each_ref().map(|(target, (_, address))| (*target, address as _)));
    for (index, ((target, _, ids, is_accepted), outbound)) in cases.into_iter().zip(outbounds).enumerate() {
        if is_accepted {
            wait_for_status(outbound, 200);
        } else {
            assert_rejected(&api, outbound, &format!("case {index}, {ids:?} as {target},"));
        }
    }
}

#[test]
fn a_running_envoy_stops_trusting_a_partner_without_keys() {
    let mut ours = Mesh::form();
    let partner = Mesh::form_as("partner.test", &[]);
    let bundle = ours.write("partner.json", &partner.run(&["bundle", "show"]));
    partner.run(&["bundle", "set", "ours.test", &partner.write("ours.json", &ours.run(&["bundle", "show"]))]);
    partner.run(&["intention", "create", "--allow", OUR_API, "web"]);
    ours.run(&["intention", "create", "--allow", "api", "web"]);

    let program = http_program(free_address(), "hello").to_string();
    let [(web, our_web), (_web, partner_web)] = [&ours, &partner].map(|mesh| mesh.web(&program, &[]));
    let (api, [to_us, to_partner]) = ours.api([("web", &our_web), (PARTNER_WEB, &partner_web)]);
    let (_api, [from_partner]) = partner.api([(OUR_WEB, &our_web)]);

    let expect_trust = |mesh: &Mesh| {
        mesh.run(&["bundle", "set", "partner.test", &bundle]);
        wait_for_status(to_partner, 200);
        // The handshake succeeds, and no intention allows the client.
        wait_for_status(from_partner, 403);
    };
    let expect_distrust = || {
        for address in [to_partner, from_partner] {
            wait::until("the handshake to fail", || {
                let response = Http::new(address).send("GET", "/", None);
                wait::holds(response.is_err(), || format!("{response:?}"))
            });
        }
        assert_rejected(&api, to_partner, "the partner");
        wait_for_status(to_us, 200);
    };
    expect_distrust();
    assert_eq!(api.count("init_fetch_timeout"), Ok(0), "the missing bundle delayed the other upstream");

    expect_trust(&ours);
    let empty = ours.write("empty.json", r#"{"keys": []}"#);
    ours.run(&["bundle", "set", "partner.test", &empty]);
    expect_distrust();

    ours.run(&["bundle", "delete", "partner.test"]);
    expect_trust(&ours);
    ours.run(&["bundle", "delete", "partner.test"]);
    expect_distrust();

    // Delete the partner's bundle while the agent is down. The restarted agent must withdraw it without knowing which
    // SDS secrets Envoy holds.
    expect_trust(&ours);
    assert!(ours.agent.stop());
    ours.run(&["bundle", "delete", "partner.test"]);
    ours.agent.start(None);
    expect_distrust();
    assert_eq!((api.count("update_rejected"), web.count("update_rejected")), (Ok(0), Ok(0)));
}

#[test]
fn a_root_that_envoy_cannot_load_blocks_no_other_bundle() {
    let ours = Mesh::form();
    let partner = Mesh::form_as("partner.test", &[]);
    // Invalid UTF-8 in the root's name: carrack does not decode names, and BoringSSL does.
    let mut root = Root::new("broken").0.der().to_vec();
    let name = root.windows(6).position(|bytes| bytes == b"broken").expect("the root's DER does not contain its name");
    root[name] = 0xff;
    let root = encode_certificates([&Der::from(root.as_slice())]);

    let (web, inbound) = ours.web(&http_program(free_address(), "hello").to_string(), &[]);
    ours.run(&["bundle", "set", "broken.test", &ours.write("broken.pem", &root)]);
    web.wait_for_count("update_rejected", 1);

    ours.run(&["bundle", "set", "partner.test", &ours.write("partner.json", &partner.run(&["bundle", "show"]))]);
    partner.run(&["bundle", "set", "ours.test", &partner.write("ours.json", &ours.run(&["bundle", "show"]))]);
    ours.run(&["intention", "create", "--allow", PARTNER_API, "web"]);
    let (_api, [outbound]) = partner.api([(OUR_WEB, &inbound)]);
    wait_for_status(outbound, 200);
}

#[test]
#[ignore = "run by .ci/full slow"]
fn two_trust_domains_exchange_traffic_while_both_rotate_twice() {
    let domains = ["ours.test", "partner.test"].map(|name| {
        let endpoint = free_address();
        let flags = ["--listen-bundle", &endpoint.to_string(), "--bundle-refresh-hint", "3s"];
        (name, endpoint, Mesh::form_as(name, &[&flags[..], &["--default-intention-policy", "allow"]].concat()))
    });
    for ((_, _, mesh), (name, endpoint, other)) in domains.iter().zip(domains.iter().rev()) {
        let url = format!("https://{endpoint}/v1/carrack/bundle");
        let id = format!("spiffe://{name}/agent/server/dc/dc1");
        let bundle = mesh.write("other.json", &other.run(&["bundle", "show"]));
        mesh.run(&["bundle", "federate", name, &url, "--spiffe-id", &id, "--bundle", &bundle]);
    }
    let [(_, _, ours), (_, _, partner)] = &domains;
    let [(our_web, our_inbound), (partner_web, partner_inbound)] = [(ours, "ours"), (partner, "partner")]
        .map(|(mesh, body)| mesh.web(&http_program(free_address(), body).to_string(), &[]));
    let (our_api, [to_partner, local]) = ours.api([(PARTNER_WEB, &partner_inbound), ("web", &our_inbound)]);
    let (partner_api, [to_us]) = partner.api([(OUR_WEB, &our_inbound)]);

    // The partner's `api` must not be allowed by the default policy, or by an intention from `*` or `api`. The HTTP
    // status that the local `api` gets shows when the agent has received each intention.
    wait_for_status(local, 200);
    wait_for_status(to_us, 403);
    for source in ["*", "api"] {
        for (action, status) in [("--deny", 403), ("--allow", 200)] {
            ours.run(&["intention", "create", action, source, "web"]);
            wait_for_status(local, status);
        }
        assert!(
            get(to_us).is_err_and(|error| error.starts_with("403")),
            "expected 403 for the partner's api despite the intention from `{source}`"
        );
    }

    ours.run(&["intention", "create", "--allow", PARTNER_API, "web"]);
    partner.run(&["intention", "create", "--allow", OUR_API, "web"]);
    let loads = [(to_us, "ours"), (to_partner, "partner")].map(|(address, expected)| {
        wait_for_status(address, 200);
        SteadyLoad::start(move || get(address).and_then(|body| wait::holds(body == expected, || body.clone())))
    });

    let envoys = [&our_web, &partner_web, &our_api, &partner_api];
    for _ in 0..2 {
        let updates = envoys.map(|envoy| envoy.count("update_success").expect("Envoy did not respond"));
        std::thread::scope(|scope| {
            scope.spawn(|| rotate(&ours.cluster));
            rotate(&partner.cluster);
        });
        for (envoy, updates) in envoys.iter().zip(updates) {
            envoy.wait_for_count("update_success", updates + 3);
        }
        for load in &loads {
            load.wait_for(50);
        }
    }

    for load in loads {
        load.expect_no_failure();
    }
    for envoy in envoys {
        assert_eq!(envoy.count("update_rejected"), Ok(0));
    }
}
