//! An ACME order supersedes only the certificates that it replaces.

use carrack_authority::x509::CertificateFacts;
use carrack_tests::{
    acme::{AcmeClient, create_credential, encode},
    cluster::Cluster,
    csr::{CsrKey, San},
    load,
    openssl::expect_openssl,
};
use serde_json::{Value, json};

use super::{NAME, expect_problem, leaf, registered};

fn count_in_use(cluster: &Cluster) -> u64 {
    let listed = cluster.carrack(&["acme", "credential", "list", "--format", "json"]).expect_json();
    let credentials = listed.as_array().expect("the output is not a list");
    credentials.iter().filter_map(|credential| credential["CertificatesInUse"].as_u64()).sum()
}

fn obtain_ecdsa(client: &mut AcmeClient, fields: Value) -> CertificateFacts {
    leaf(&client.obtain(NAME, &CsrKey::generate(), fields)).1
}

fn generate_rsa_csr() -> Vec<u8> {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let key = directory.path().join("key").display().to_string();
    let csr = directory.path().join("csr").display().to_string();

    let request = ["req", "-new", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=web.internal"];
    expect_openssl(&[&request[..], &["-keyout", &key, "-outform", "DER", "-out", &csr]].concat());
    std::fs::read(csr).expect("failed to read the CSR")
}

#[test]
fn a_renewal_supersedes_only_the_certificate_with_the_same_key_algorithm() {
    let cluster = Cluster::form(1);
    let mut client = registered(&cluster, &create_credential(&cluster, "web"));
    obtain_ecdsa(&mut client, json!({}));

    for _ in 0..2 {
        let order = client.order(NAME, json!({})).json();
        let finalized = client.post(order["finalize"].as_str().unwrap(), &json!({ "csr": encode(generate_rsa_csr()) }));
        assert_eq!(finalized.status, 200, "{}", finalized.body);
        assert_eq!(count_in_use(&cluster), 2);

        obtain_ecdsa(&mut client, json!({}));
        assert_eq!(count_in_use(&cluster), 2);
    }
}

#[test]
fn a_dry_run_does_not_supersede_the_deployed_certificate() {
    let cluster = Cluster::form(1);
    let mut client = registered(&cluster, &create_credential(&cluster, "web"));
    obtain_ecdsa(&mut client, json!({}));

    // certbot's `--dry-run` deactivates the authorizations of its first order, and then orders again.
    let order = client.order(NAME, json!({})).json();
    let authorization = order["authorizations"][0].as_str().unwrap();
    for payload in [json!({ "status": "deactivated" }), Value::Null] {
        assert_eq!(client.post(authorization, &payload).json()["status"], "deactivated");
    }
    let refused = client.finalize(&order, &CsrKey::generate(), &[San::Dns(NAME)]);
    expect_problem(&refused, 403, "orderNotReady", "deactivated");

    obtain_ecdsa(&mut client, json!({}));
    assert_eq!(count_in_use(&cluster), 2);

    obtain_ecdsa(&mut client, json!({}));
    assert_eq!(count_in_use(&cluster), 1, "a renewal must supersede both earlier certificates");
}

#[test]
fn replaces_supersedes_only_a_certificate_of_the_same_credential() {
    let cluster = Cluster::form(1);
    let credential = create_credential(&cluster, "web");
    let first = obtain_ecdsa(&mut registered(&cluster, &credential), json!({}));
    let id = format!("{}.{}", encode(first.authority_key_id.unwrap().0), encode(first.serial.0));

    let other_credential = create_credential(&cluster, "db");
    registered(&cluster, &other_credential).obtain("db.internal", &CsrKey::generate(), json!({ "replaces": id }));
    assert_eq!(count_in_use(&cluster), 2);

    // A new account has its own slot, so only `replaces` can supersede the first certificate.
    obtain_ecdsa(&mut registered(&cluster, &credential), json!({ "replaces": id }));
    assert_eq!(count_in_use(&cluster), 2);
}

#[test]
fn only_the_generated_slot_form_is_reserved() {
    let cluster = Cluster::form(1);
    let client = cluster.client();
    let csr = load::csr(&cluster, "web");
    let sign = |slot: &str| client.send("PUT", "/v1/carrack/sign", Some(&json!({ "Csr": csr, "Slot": slot }))).unwrap();

    let refused = sign("acme:0123456789abcdef01234567");
    assert_eq!(refused.status, 400, "{}", refused.body);
    assert!(refused.body.contains("reserved for ACME"), "{}", refused.body);

    assert_eq!(sign("acme:/etc/certs").status, 200);
}

#[test]
fn a_renewal_can_order_the_included_common_name_as_certbot_does() {
    let cluster = Cluster::form(1);
    cluster.carrack(&["service", "names", "web", "--dns", NAME, "--common-name", "app_user"]).expect_output();
    let create = ["acme", "credential", "create", "web", "--include-common-name", "--format", "json"];
    let mut client = registered(&cluster, &cluster.carrack(&create).expect_json());
    obtain_ecdsa(&mut client, json!({}));

    let identifiers = json!([{ "type": "dns", "value": "app_user" }, { "type": "dns", "value": NAME }]);
    let order = client.post("new-order", &json!({ "identifiers": identifiers })).json();
    assert_eq!(order["identifiers"], identifiers);

    let order = client.finalize(&order, &CsrKey::generate(), &[San::Dns("app_user"), San::Dns(NAME)]).json();
    let (_, facts) = leaf(&client.post(order["certificate"].as_str().unwrap(), &Value::Null).body);
    assert_eq!(facts.dns_names, [NAME]);
    assert_eq!(count_in_use(&cluster), 1);
}
