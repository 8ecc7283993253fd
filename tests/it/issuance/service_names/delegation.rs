//! A namespace administrator assigns DNS names under a delegated suffix.

use carrack_tests::{acme::AcmeClient, cluster::Cluster, csr::CsrKey, tokens};
use serde_json::{Value, json};

use super::{assert_refused, dns_names, names};

/// Creates the namespace `shop`, and returns the token of its administrator.
fn create_shop(cluster: &Cluster) -> String {
    cluster.carrack(&["namespace", "create", "shop"]).expect_output();

    let client = cluster.client();
    let put = |path: &str, body: Value| client.send("PUT", path, Some(&body)).expect("the request failed").json();
    put("/v1/acl/policy?ns=shop", json!({ "Name": "admin", "Rules": "acl = \"write\"" }));

    let token = put("/v1/acl/token?ns=shop", json!({ "Policies": [{ "Name": "admin" }] }));
    tokens::secret(&token).to_owned()
}

#[test]
fn an_administrator_can_assign_only_dns_names_under_the_suffix() {
    let cluster = Cluster::form(1);
    let token = create_shop(&cluster);
    let assert_denied = |arguments: &[&str]| {
        let reason = cluster.any().carrack(&token, arguments).output_or_reason().unwrap_err();
        assert!(reason.contains("operator:write"), "{reason}");
    };

    let assign = ["service", "names", "cart", "--dns", "cart.shop.internal"];
    let delegate = ["namespace", "delegate", "shop", "--dns-suffix", "shop.internal"];
    assert_denied(&assign);
    assert_denied(&delegate);

    cluster.carrack(&delegate).expect_output();
    cluster.any().carrack(&token, &assign).expect_output();

    for [service, flag, value] in [
        ["cart", "--dns", "cart.internal"],
        ["cart", "--dns", "cart.workshop.internal"],
        ["cart", "--ip", "192.0.2.7"],
        ["cart", "--ttl", "2h"],
        ["cart", "--common-name", "cart.shop.internal"],
        ["default/web", "--dns", "web.shop.internal"],
    ] {
        assert_denied(&["service", "names", service, flag, value]);
    }
    assert_eq!(names(&cluster, &["shop/cart"])[0]["DNSNames"], json!(["cart.shop.internal"]));
}

#[test]
fn withdrawing_a_suffix_releases_only_the_names_under_it() {
    let cluster = Cluster::form(1);
    let token = create_shop(&cluster);
    cluster.carrack(&["namespace", "delegate", "shop", "--dns-suffix", "shop.internal"]).expect_output();
    names(&cluster, &["shop/cart", "--dns", "cart.internal"]);

    let wildcard = "*.cart.shop.internal";
    cluster.any().carrack(&token, &["service", "names", "cart", "--dns", wildcard]).expect_output();
    let credential = cluster.any().carrack(&token, &["acme", "credential", "create", "cart", "--format", "json"]);

    let mut client = AcmeClient::new(&cluster.servers);
    client.register(&credential.expect_json());
    assert_eq!(dns_names(&client.obtain(wildcard, &CsrKey::generate(), json!({}))), [wildcard]);

    cluster.carrack(&["namespace", "delegate", "shop", "--remove", "shop.internal"]).expect_output();
    let entries = names(&cluster, &["shop/cart"]);
    assert_eq!(entries[0]["DNSNames"], json!(["cart.internal"]));
    assert_eq!(entries[0]["Released"][0]["DNSName"], wildcard);

    assert_eq!(client.order(wildcard, json!({})).status, 400);
    assert_refused(&cluster, &["web", "--dns", "a.cart.shop.internal"], "may contain the name until");
}
