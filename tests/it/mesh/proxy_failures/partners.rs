//! Clients and upstreams of a federated trust domain whose root signs leaves directly, as SPIRE does.

use carrack_tests::http::Http;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose, SanType};
use rustls::pki_types::PrivateKeyDer;
use time::OffsetDateTime;

use super::*;

const BILLING: &str = "spiffe://partner.test/Billing/v1";
const PARTNER_WEB: &str = "spiffe://partner.test/ns/default/dc/dc1/svc/web";
const PARTNER_API: &str = "spiffe://partner.test/ns/default/dc/dc1/svc/api";

struct PartnerCa(CertifiedIssuer<'static, KeyPair>);

impl PartnerCa {
    /// Generates a root, and makes it the only one in the host's bundle of `trust_domain`.
    fn federate(host: &Host, trust_domain: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let root = CertifiedIssuer::self_signed(params, KeyPair::generate().expect("failed to generate a key"))
            .expect("failed to self-sign the root certificate");

        set_bundle(host, trust_domain, &root.pem());
        Self(root)
    }

    fn issue(&self, id: &str) -> Credential {
        self.issue_until(id, CertificateParams::default().not_after)
    }

    fn issue_until(&self, id: &str, not_after: OffsetDateTime) -> Credential {
        let mut params = CertificateParams::default();
        let key = KeyPair::generate().expect("failed to generate a key");
        params.distinguished_name.push(DnType::OrganizationName, "workload");
        params.subject_alt_names = vec![SanType::URI(id.try_into().expect("the SPIFFE ID is not ASCII"))];
        params.is_ca = IsCa::ExplicitNoCa;
        params.not_after = not_after;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];

        let leaf = params.signed_by(&key, &self.0).expect("failed to sign the leaf certificate");
        Credential { chain: vec![leaf.der().clone()], key: PrivateKeyDer::Pkcs8(key.serialize_der().into()) }
    }
}

fn set_bundle(host: &Host, trust_domain: &str, text: &str) {
    let file = host.directory.path().join("bundle");
    std::fs::write(&file, text).expect("failed to write the bundle file");
    host.cluster.carrack(&["bundle", "set", trust_domain, &file.display().to_string()]).expect_output();
}

#[test]
fn a_partner_is_accepted_only_by_its_full_id_and_its_own_bundle() {
    let host = Host::form();
    let partner = PartnerCa::federate(&host, "partner.test");
    let third = PartnerCa::federate(&host, "third.test");
    host.run(&format!("intention create --allow {BILLING} web"));

    let inbound = free_address();
    let metrics = free_address();
    let mut line = format!("--listen {inbound} --to {} --listen-metrics {metrics}", start_echo_server());
    let upstreams = [
        (BILLING, partner.issue(BILLING), true),
        (PARTNER_WEB, partner.issue(PARTNER_WEB), true),
        ("spiffe://ours.test/ns/default/dc/dc1/svc/web", host.credential("web"), true),
        ("web", partner.issue(PARTNER_WEB), false),
        ("web", partner.issue("spiffe://ours.test/ns/default/dc/dc1/svc/web"), false),
        (PARTNER_WEB, host.credential("web"), false),
        (BILLING, third.issue(BILLING), false),
        (BILLING, partner.issue("spiffe://partner.test/billing/v1"), false),
    ];
    let upstreams = upstreams.map(|(target, credential, is_accepted)| {
        let listen = free_address();
        line.push_str(&format!(" --upstream {target}={listen}@{}", credential.serve("")));
        (listen, is_accepted)
    });
    let web = host.proxy("web", &line);

    wait::until("the partner's client to be allowed", || partner.issue(BILLING).reach(inbound));
    for (index, (listen, is_accepted)) in upstreams.into_iter().enumerate() {
        assert_eq!(
            greet(listen).is_ok(),
            is_accepted,
            "the proxy made the wrong decision for upstream {index}: {}",
            web.log()
        );
    }

    // The service `api` of the local trust domain may reach `web`.
    let own_api = "spiffe://ours.test/ns/default/dc/dc1/svc/api";
    for client in [partner.issue(PARTNER_API), partner.issue(own_api), third.issue(BILLING)] {
        assert!(client.reach(inbound).is_err(), "{:?}", client.facts(0).uris);
    }

    for labels in [
        format!(r#"direction="in",peer="{BILLING}",outcome="allowed""#),
        format!(r#"direction="in",peer="{PARTNER_API}",outcome="denied""#),
        format!(r#"direction="out",peer="{PARTNER_WEB}",outcome="allowed""#),
    ] {
        wait::until(&format!("a metric with {labels}"), || {
            let text = Http::new(metrics).send("GET", "/metrics", None)?.body;
            wait::holds(text.contains(&labels), || text)
        });
    }
}

#[test]
fn connections_with_a_partner_are_reset_when_its_root_is_withdrawn() {
    let host = Host::form();
    let withdrawals: [&dyn Fn(); 3] = [
        &|| drop(PartnerCa::federate(&host, "partner.test")),
        &|| set_bundle(&host, "partner.test", r#"{"keys": []}"#),
        &|| drop(host.run("bundle delete partner.test")),
    ];

    for withdraw in withdrawals {
        let billing = PartnerCa::federate(&host, "partner.test").issue(BILLING);
        host.run(&format!("intention create --allow {BILLING} web"));

        let inbound = free_address();
        let outbound = free_address();
        let program = start_echo_server();
        let remote = billing.serve("");
        let _web =
            host.proxy("web", &format!("--listen {inbound} --to {program} --upstream {BILLING}={outbound}@{remote}"));

        let mut client = wait::until("the partner's client to be allowed", || billing.reach(inbound));
        let (mut program, _) = greet(outbound).expect("failed to connect to the partner trust domain's server");

        withdraw();
        assert_reset(&mut client);
        assert_reset(&mut program);
        assert!(billing.reach(inbound).is_err() && greet(outbound).is_err());
    }
}

#[test]
fn a_connection_is_reset_when_the_upstreams_certificate_expires() {
    let host = Host::form();
    let partner = PartnerCa::federate(&host, "partner.test");
    let listen = free_address();

    let (api, mut open) = wait::until("a connection within the certificate's lifetime", || {
        let now = std::time::UNIX_EPOCH.elapsed().expect("the system clock is before the Unix epoch");
        let remote = partner.issue_until(BILLING, OffsetDateTime::UNIX_EPOCH + now + Duration::from_secs(6)).serve("");
        let api = host.proxy("api", &format!("--upstream {BILLING}={listen}@{remote}"));
        Ok((api, greet(listen)?.0))
    });

    assert_reset(&mut open);
    api.wait_for_log("the upstream's certificate has expired");
}

/// The first connections fill the signature caches. The test above covers a changed bundle in the same way.
#[test]
fn a_client_with_cached_signatures_is_rejected_once_it_is_revoked_or_expired() {
    let host = Host::form();
    let partner = PartnerCa::federate(&host, "partner.test");
    host.run(&format!("intention create --allow {BILLING} web"));
    let web = Instance::start(&host, start_echo_server(), "");

    let revoked = host.credential("api");
    let mut open = wait::until("the client to be allowed", || revoked.reach(web.address));
    host.run(&format!("leaf revoke {}", revoked.facts(0).serial));
    assert_reset(&mut open);
    assert!(revoked.reach(web.address).is_err());

    let (expiring, mut open) = wait::until("a connection within the certificate's lifetime", || {
        let now = std::time::UNIX_EPOCH.elapsed().expect("the system clock is before the Unix epoch");
        let expiring = partner.issue_until(BILLING, OffsetDateTime::UNIX_EPOCH + now + Duration::from_secs(4));
        expiring.reach(web.address).map(|open| (expiring, open))
    });
    assert_reset(&mut open);
    wait::until("the handshake to reject the expired certificate", || {
        assert!(expiring.reach(web.address).is_err());
        wait::holds(web.get("/metrics").contains(r#"outcome="refused""#), || web.proxy.log())
    });

    host.credential("api").reach(web.address).expect("a valid client was rejected");
}
