//! The servers and the backup of release 0.5.0. `responses.json` has the release's catalog, prepared queries, service
//! names and withdrawn issuers, so the checks here cover what a list does not show.

use std::{net::IpAddr, slice};

use carrack_authority::x509::common_name;
use carrack_tests::{
    acme::AcmeClient,
    csr::{self, CsrKey, San},
    http::Http,
    json::text,
    server::Server,
    wait,
};
use serde_json::{Value, json};

use super::{Fixture, OLD_PEERS_OF_FORMAT_5, check_switchover, column, digest, parse_leaf, read, resume_replication};

const HOUR_SECONDS: u64 = 60 * 60;

/// Checks the records that only dc1 and its backup have, in addition to the replicated ones.
fn check_primary(fixture: &Fixture, server: &Server) {
    let client = server.client().with_token(&fixture.read("token"));

    check_names_and_lifetimes(&client);
    check_delegations(&client);
    check_oidc_methods(&client);
    check_acme_accounts(fixture, server);

    let agents = read(&client, "/v1/carrack/agents");
    assert_eq!(column(&agents, "Pod"), ["shop/cart-1", "shop/cart-2"]);

    let federation = read(&client, "/v1/carrack/federation");
    assert_eq!(federation["Datacenters"][0]["NoPromotion"], true, "{federation}");
}

/// Level 5 stores wildcards, IP addresses, ranges and lifetimes as strings in a service's list of names.
fn check_names_and_lifetimes(client: &Http) {
    let issue =
        |service: &str| parse_leaf(text(&read(client, &format!("/v1/agent/connect/ca/leaf/{service}"))["CertPEM"]));

    for (service, address) in [("web", "10.0.0.7"), ("db", "fd00::7")] {
        let leaf = issue(service);
        assert_eq!(leaf.dns_names, [format!("*.{service}.internal"), format!("{service}.internal")]);
        assert_eq!(leaf.ip_addresses, [address.parse::<IpAddr>().expect("the address is invalid")]);
    }

    // `api` has no assigned lifetime, and gets `DefaultLeafTTL`. The division drops the backdating of a certificate.
    for (service, hours) in [("web", 24), ("db", 240), ("api", 48)] {
        let leaf = issue(service);
        assert_eq!(leaf.not_after.since(leaf.not_before).as_secs() / HOUR_SECONDS, hours, "{service}");
    }

    // `web` has the range 10.1.0.0/24.
    let web_id = issue("web").uris.remove(0);
    for (address, status) in [([10, 1, 0, 9], 200), ([10, 1, 1, 9], 400)] {
        let request = CsrKey::generate().request(&[San::Uri(&web_id), San::Dns("a.web.internal"), San::Ip(address)]);
        let body = json!({ "Csr": csr::pem(&request) });
        let response = client.send("PUT", "/v1/carrack/sign", Some(&body)).expect("the server did not respond");
        assert_eq!(response.status, status, "{}", response.body);
    }
}

fn check_delegations(client: &Http) {
    for namespace in ["shop", "bank"] {
        let delegation = read(client, &format!("/v1/carrack/dns-delegation/{namespace}"));
        assert_eq!(delegation["DNSSuffixes"], json!([format!("{namespace}.internal")]));
    }
}

/// Reading a client secret needs the key to which it is encrypted.
fn check_oidc_methods(client: &Http) {
    let offered = read(client, "/v1/carrack/oidc/methods");
    assert_eq!(column(&offered["Methods"], "Name"), ["partner-sso", "sso"]);

    for name in ["partner-sso", "sso"] {
        let config = read(client, &format!("/v1/acl/auth-method/{name}"))["Config"].take();
        assert_eq!(config["OIDCClientSecret"], format!("secret-of-{name}"));
        assert_eq!(config["AllowedRedirectURIs"], json!(["http://localhost:8550/oidc/callback"]));
    }
}

/// The credential of `db` was created with `--include-common-name`, which is stored as an extension.
fn check_acme_accounts(fixture: &Fixture, server: &Server) {
    let accounts: [Value; 2] = serde_json::from_str(&fixture.read("acme.json")).expect("acme.json is invalid");
    let [_, db_account] = &accounts;

    let mut acme = AcmeClient::new(slice::from_ref(server));
    acme.key = CsrKey::from_pem(text(&db_account["AccountKey"]));
    acme.account = Some(text(&db_account["Account"]).into());

    let leaf = parse_leaf(&acme.obtain("db.internal", &CsrKey::generate(), json!({})));
    assert_eq!(common_name(&leaf.subject).as_deref(), Some("db-user"));
}

#[test]
fn a_backup_is_recovered_completely() {
    let fixture = Fixture::unpack("backup-5.tar.gz");

    // A running server drops expired records, such as the logins of pods, so the digest checks those in the file.
    assert_eq!(digest(&fixture.backup_state()), "92a2b7b4580b2bdd270787f840b769c55fd67d6cc5afae7e60567fb922f596cc");

    let mut server = fixture.recovered_server();
    fixture.start_and_compare(&mut server);
    fixture.check_level_4_features(&server);
    check_primary(&fixture, &server);
}

#[test]
fn a_primary_keeps_its_records_and_audit_log_through_an_upgrade() {
    let fixture = Fixture::unpack("format-5.tar.gz");
    let token = fixture.read("token");

    fixture.compare_across_migration(fixture.encrypted_server(), &OLD_PEERS_OF_FORMAT_5, |server| {
        fixture.check_level_4_features(server);
        check_primary(&fixture, server);
        check_switchover(&server.client().with_token(&token), "confirmed");
        wait::until("a complete set of CRLs", || server.carrack(&token, &["ca", "crl"]).output_or_reason());
    });
}

#[test]
fn a_secondary_keeps_its_records_and_audit_log_through_an_upgrade() {
    let fixture = Fixture::unpack("format-5-secondary.tar.gz");

    fixture.compare_across_migration(fixture.secondary_server(), &[("agent", "host-2")], |server| {
        let client = server.client().with_token(&fixture.read("token"));
        check_names_and_lifetimes(&client);
        check_delegations(&client);
        check_switchover(&client, "reattached");
    });
}

#[test]
fn a_secondary_resumes_replication_from_its_primary() {
    let [primary, secondary] = ["format-5.tar.gz", "format-5-secondary.tar.gz"].map(Fixture::unpack);
    resume_replication(&mut primary.encrypted_server(), secondary.secondary_server(), &primary.read("token"));
}
