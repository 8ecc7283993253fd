//! DNS names of services, for clients that verify host names. The names appear in an agent's leaves within seconds, and
//! in leaves signed from a CSR or through the Vault API. A leaf never has another service's name.

mod delegation;
mod lifetimes;

use std::fs;

use carrack_authority::x509::{CertificateFacts, common_name, pem};
use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    csr::{self, CsrKey, San},
    issuance::IssuanceLog,
    openssl::expect_openssl,
    wait,
};
use serde_json::{Value, json};

fn names(cluster: &Cluster, arguments: &[&str]) -> Value {
    let arguments = [&["service", "names"][..], arguments, &["--format", "json"]].concat();
    cluster.carrack(&arguments).expect_json()
}

#[track_caller]
fn assert_refused(cluster: &Cluster, arguments: &[&str], phrase: &str) {
    let refused = cluster.carrack(&[&["service", "names"][..], arguments].concat());
    assert!(refused.code != Some(0) && refused.errors.contains(phrase), "{phrase}: {}", refused.errors);
}

fn dns_names(certificates: &str) -> Vec<String> {
    let leaf = pem::decode_certificates(certificates).expect("failed to decode the PEM text");
    CertificateFacts::read(leaf[0].as_bytes()).expect("failed to parse the leaf certificate").dns_names
}

fn identity(cluster: &Cluster, service: &str) -> String {
    let status = cluster.any().status(&cluster.token).expect("failed to read the server's status");
    format!(
        "spiffe://{}/ns/default/dc/dc1/svc/{service}",
        status["TrustDomain"].as_str().expect("the status has no trust domain")
    )
}

#[test]
fn an_agent_renews_its_leaf_when_the_dns_names_change() {
    let cluster = Cluster::form(1);
    let scratch = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut agent = Agent::new("agent", scratch.path());
    agent.start(Some(&cluster.agent_token("web-1")));
    agent.wait_until_ready();

    let leaf = || agent.client().with_token(&cluster.token).read("/v1/agent/connect/ca/leaf/web");
    let text = |leaf: &Value| leaf["CertPEM"].as_str().expect("the leaf response has no CertPEM").to_owned();
    assert_eq!(dns_names(&text(&leaf().expect("the server did not respond"))), [""; 0]);

    let assigned = names(&cluster, &["web", "--dns", "Web.internal", "--dns", "shop.internal"]);
    assert_eq!(
        (&assigned[0]["Service"], &assigned[0]["DNSNames"]),
        (&json!("web"), &json!(["shop.internal", "web.internal"]))
    );

    let wait_for = |expected: &[&str]| {
        wait::until("the agent's leaf to have the names", || {
            let found = dns_names(&text(&leaf()?));
            wait::holds(found == expected, || format!("{found:?}\n{}", agent.log()))
        });
    };
    wait_for(&["shop.internal", "web.internal"]);

    fs::write(scratch.path().join("web.pem"), text(&leaf().expect("the server did not respond")))
        .expect("failed to write the file");
    let file = scratch.path().join("web.pem").display().to_string();
    let output = expect_openssl(&["x509", "-in", &file, "-noout", "-checkhost", "web.internal"]);
    assert!(output.contains("does match certificate"), "{output}");

    assert_refused(&cluster, &["db", "--dns", "web.internal"], "`--take-over` to move it to `db`");
    names(&cluster, &["db", "--dns", "web.internal", "--take-over"]);
    wait_for(&["shop.internal"]);

    // `api` cannot take the DNS name: `db` owns it now, and an unexpired leaf of `web` still contains it.
    assert_refused(&cluster, &["api", "--dns", "web.internal"], "the name belongs to service `db`");
    names(&cluster, &["db", "--remove", "web.internal"]);
    assert_refused(&cluster, &["api", "--dns", "web.internal"], "of service `web` may contain the name until 20");
    let all = names(&cluster, &[]);
    assert_eq!(all[0]["Released"][0]["DNSName"], "web.internal", "{all}");

    for (name, phrase) in [("*.internal", "at least two more labels"), ("10.0.0.1", "may be read as an IP address")] {
        assert_refused(&cluster, &["api", "--dns", name], phrase);
    }

    for (address, is_warned) in [("192.0.2.7/32", true), ("fd00::7/128", true), ("192.0.2.8", false)] {
        let added = cluster.carrack(&["service", "names", "api", "--ip", address]);
        assert_eq!((added.code, added.errors.contains("is a range")), (Some(0), is_warned), "{}", added.errors);
    }

    assert!(agent.stop(), "{}", agent.log());
}

#[test]
fn a_request_gets_the_names_of_its_service_and_of_no_other() {
    let cluster = Cluster::form(1);
    names(&cluster, &["web", "--dns", "web.internal", "--dns", "www.internal"]);
    let web = identity(&cluster, "web");
    let key = CsrKey::generate();
    let client = cluster.client();

    let sign = |path: &str, field: &str, dns: &[&str]| {
        let names: Vec<San<'_>> = [San::Uri(&web)].into_iter().chain(dns.iter().map(|name| San::Dns(name))).collect();
        let response = client.send("PUT", path, Some(&json!({ field: csr::pem(&key.request(&names)) })));
        response.expect("the server did not respond")
    };
    let native = |dns: &[&str]| sign("/v1/carrack/sign", "Csr", dns);
    let names_of = |response: &Value| dns_names(response.as_str().expect("the PEM field is not a string"));

    assert_eq!(names_of(&native(&["WWW.internal"]).json()["CertPEM"]), ["www.internal"]);
    assert_eq!(
        names_of(&native(&[]).json()["CertPEM"]),
        ["web.internal", "www.internal"],
        "expected a CSR without DNS names to get all of the service's names"
    );

    // cert-manager compares the DNS names in the issued certificate with those in its `Certificate` resource.
    let vault = |dns: &[&str]| sign("/v1/pki/sign/web", "csr", dns);
    assert_eq!(names_of(&vault(&["web.internal"]).json()["data"]["certificate"]), ["web.internal"]);
    assert_eq!(names_of(&vault(&[]).json()["data"]["certificate"]), [""; 0]);

    let foreign = native(&["db.internal"]);
    assert_eq!(foreign.status, 400, "{}", foreign.body);
    assert!(foreign.body.contains("carrack service names web --dns db.internal"), "{}", foreign.body);

    // Issuance log records with and without DNS names form one valid hash chain.
    cluster.carrack(&["issuance", "export"]).expect_output();
    let log = IssuanceLog::of(cluster.any(), &cluster.token);
    log.check_chain();
    assert_eq!(log.by_serial().len(), 4);
}

#[test]
fn a_common_name_reaches_a_secondarys_agent_and_is_never_taken_from_a_csr() {
    let primary = Cluster::form(1);
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let scratch = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut agent = Agent::new("agent", scratch.path());
    agent.start(Some(&secondary.agent_token("web-1")));
    agent.wait_until_ready();

    let subject = |certificates: &Value| {
        let leaf = pem::decode_certificates(certificates.as_str().unwrap()).unwrap();
        common_name(&CertificateFacts::read(leaf[0].as_bytes()).unwrap().subject)
    };
    let wait_for = |expected: Option<&str>| {
        for client in [agent.client(), primary.any().client()] {
            wait::until("the cached leaf to have the subject", || {
                let found =
                    subject(&client.with_token(&primary.token).read("/v1/agent/connect/ca/leaf/web")?["CertPEM"]);
                wait::holds(found.as_deref() == expected, || format!("{found:?}"))
            });
        }
    };
    wait_for(None);

    let assigned = names(&primary, &["web", "--common-name", "app_user", "--dns", "web.internal"]);
    assert_eq!((&assigned[0]["CommonName"], &assigned[0]["DNSNames"]), (&json!("app_user"), &json!(["web.internal"])));
    wait_for(Some("app_user"));

    assert_refused(&primary, &["db", "--common-name", "web.internal"], "the name belongs to service `web`");
    assert_refused(&primary, &["db", "--dns", "CN=db"], "invalid label");

    let client = primary.client();
    let request = |service: &str, name: &str| {
        let mut parameters = rcgen::CertificateParams::default();
        parameters.distinguished_name.push(rcgen::DnType::CommonName, name);
        parameters.subject_alt_names = vec![rcgen::SanType::URI(identity(&primary, service).try_into().unwrap())];
        parameters.serialize_request(&rcgen::KeyPair::generate().unwrap()).unwrap().pem().unwrap()
    };

    for (service, requested, native_has_name, vault_has_name) in
        [("web", "app_user", true, true), ("web", "postgres", true, false), ("db", "app_user", false, false)]
    {
        let csr = request(service, requested);
        let signed = client.send("PUT", "/v1/carrack/sign", Some(&json!({ "Csr": csr }))).unwrap().json();
        assert_eq!(subject(&signed["CertPEM"]), native_has_name.then(|| "app_user".into()), "{service} {requested}");
        let signed =
            client.send("PUT", &format!("/v1/pki/sign/{service}"), Some(&json!({ "csr": csr }))).unwrap().json();
        assert_eq!(
            subject(&signed["data"]["certificate"]),
            vault_has_name.then(|| "app_user".into()),
            "{service} {requested}"
        );
    }

    assert!(primary.carrack(&["issuance", "export", "--format=json"]).expect_output().contains("app_user"));

    names(&primary, &["web", "--common-name", "other"]);
    wait_for(Some("other"));

    assert_refused(&primary, &["db", "--common-name", "app_user"], "may contain the name until");
    names(&primary, &["db", "--common-name", "app_user", "--take-over"]);
    assert_eq!(names(&primary, &["web", "--no-common-name"])[0]["DNSNames"], json!(["web.internal"]));
    wait_for(None);
}
