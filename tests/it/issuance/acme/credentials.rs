//! The directory URL, permissions and names of an ACME credential.

use carrack_authority::x509::common_name;
use carrack_tests::{
    acme::{AcmeClient, create_credential, encode},
    cluster::Cluster,
    csr::{CsrKey, San},
};
use serde_json::{Value, json};

use super::{NAME, expect_problem, leaf, registered};

#[test]
fn a_credential_has_a_directory_alias_and_its_account_includes_the_binding() {
    let cluster = Cluster::form(1);
    let credential = create_credential(&cluster, "web");
    let alias = format!("{}/directory", credential["KeyID"].as_str().unwrap());
    let url = credential["DirectoryURL"].as_str().unwrap();
    assert!(url.ends_with(&format!("/acme/{alias}")), "{url}");

    let mut client = AcmeClient::new(&cluster.servers);
    let directory = client.get("directory").json();
    assert!(directory["newAccount"].is_string(), "{directory}");
    assert_eq!(client.get(&alias).json(), directory);

    let registration = client.registration(&credential);
    for status in [201, 200] {
        let account = client.post("new-account", &registration);
        assert_eq!(account.status, status, "{}", account.body);
        assert_eq!(account.json()["externalAccountBinding"], registration["externalAccountBinding"]);
    }
}

#[test]
fn revocation_needs_the_accounts_permission_or_the_certificates_key() {
    let cluster = Cluster::form(1);
    let credential = create_credential(&cluster, "web");
    let mut client = registered(&cluster, &credential);
    let key = CsrKey::generate();
    let (certificate, _) = leaf(&client.obtain(NAME, &key, json!({})));

    let operator = cluster.client();
    let path = format!("/v1/acl/token/{}", credential["KeyID"].as_str().unwrap());
    let updated = operator.send("PUT", &path, Some(&json!({ "Local": true, "ServiceIdentities": [] }))).unwrap();
    assert_eq!(updated.status, 200, "{}", updated.body);

    let revocation = json!({ "certificate": encode(certificate.as_bytes()) });
    expect_problem(&client.post("revoke-certificate", &revocation), 403, "unauthorized", "service:write");

    client.account = None;
    client.key = key;
    assert_eq!(client.post("revoke-certificate", &revocation).status, 200);
}

#[test]
fn the_common_name_is_included_only_if_the_credential_opts_in() {
    let cluster = Cluster::form(1);
    cluster.carrack(&["service", "names", "web", "--common-name", "app_user"]).expect_output();

    let plain = create_credential(&cluster, "web");
    let create = ["acme", "credential", "create", "web", "--include-common-name", "--format", "json"];
    let opted_in = cluster.carrack(&create).expect_json();
    assert_eq!(opted_in["IncludeCommonName"], true);

    for (credential, expected) in [(plain, None), (opted_in, Some("app_user"))] {
        let (_, facts) = leaf(&registered(&cluster, &credential).obtain(NAME, &CsrKey::generate(), json!({})));
        assert_eq!(common_name(&facts.subject).as_deref(), expected);
    }
}

#[test]
fn assigned_wildcards_and_ip_addresses_can_be_ordered() {
    let cluster = Cluster::form(1);
    let mut client = registered(&cluster, &create_credential(&cluster, "web"));
    let key = CsrKey::generate();
    let wildcard = "*.web.internal";
    expect_problem(&client.order(wildcard, json!({})), 400, "rejectedIdentifier", wildcard);

    cluster.carrack(&["service", "names", "web", "--dns", wildcard, "--ip", "192.0.2.0/28"]).expect_output();
    for name in [wildcard, "a.web.internal"] {
        assert_eq!(leaf(&client.obtain(name, &key, json!({}))).1.dns_names, [name]);
    }
    expect_problem(&client.order("a.b.web.internal", json!({})), 400, "rejectedIdentifier", "a.b.web.internal");

    let order = client.order(wildcard, json!({})).json();
    let authorization = client.post(order["authorizations"][0].as_str().unwrap(), &Value::Null).json();
    assert_eq!(authorization["identifier"]["value"], NAME);
    assert_eq!(authorization["wildcard"], true);

    let ip_order = |address: &str| json!({ "identifiers": [{ "type": "ip", "value": address }] });
    expect_problem(&client.post("new-order", &ip_order("192.0.2.16")), 400, "rejectedIdentifier", "192.0.2.16");

    let order = client.post("new-order", &ip_order("192.0.2.7")).json();
    expect_problem(&client.finalize(&order, &key, &[San::Ip([192, 0, 2, 8])]), 400, "badCSR", "192.0.2.7");

    let order = client.finalize(&order, &key, &[San::Ip([192, 0, 2, 7])]).json();
    let (_, facts) = leaf(&client.post(order["certificate"].as_str().unwrap(), &Value::Null).body);
    assert_eq!(facts.ip_addresses, [std::net::IpAddr::from([192, 0, 2, 7])]);
    assert!(facts.dns_names.is_empty());
}
