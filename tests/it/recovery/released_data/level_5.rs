//! The servers and the backup of release 0.5.0. `responses.json` has the release's catalog, prepared queries, service
//! names and withdrawn issuers, so the checks here cover what a list does not show.

use std::{fs, net::IpAddr, slice};

use carrack_authority::x509::common_name;
use carrack_proto::stored::state_digest;
use carrack_server::backup::file::Backup;
use carrack_tests::{
    acme::AcmeClient,
    csr::{self, CsrKey, San},
    http::Http,
    key_encryption::set_wrapping_keys,
    server::{Server, Start},
    wait,
};
use serde_json::{Value, json};

use super::{Fixture, parse_leaf, text};

const HOUR_SECONDS: u64 = 60 * 60;

/// Returns the stopped server of the primary, dc1.
pub(super) fn stored_primary() -> (Fixture, Server) {
    let fixture = Fixture::unpack("format-5.tar.gz");
    let mut server = fixture.stored_server("a");
    set_wrapping_keys(&mut server, (&format!("file:{}", fixture.path("wrapping-key")), None));
    (fixture, server)
}

/// Returns the stopped server of the secondary, dc2.
fn stored_secondary() -> (Fixture, Server) {
    let fixture = Fixture::unpack("format-5-secondary.tar.gz");
    let mut server = fixture.stored_server("x");
    server.flags.push("--datacenter=dc2".into());
    (fixture, server)
}

#[track_caller]
fn read(client: &Http, path: &str) -> Value {
    wait::until(path, || client.read(path))
}

/// Returns one field of each item in a list, omitting the items that lack it.
fn column<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    let items = list.as_array().expect("the value is not a JSON array");
    items.iter().filter_map(|item| item[field].as_str()).collect()
}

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

/// The primary role moved from dc1 to dc2, and back. `phase` is the datacenter's last step.
fn check_switchover(client: &Http, phase: &str) {
    let status = read(client, "/v1/carrack/switchover");
    let fields = ["Primary", "From", "To", "Phase"].map(|field| &status[field]);

    assert_eq!(fields, ["dc1", "dc2", "dc1", phase]);
    assert_eq!(status["Awaited"], json!([]));
}

#[test]
fn a_backup_is_recovered_completely() {
    let fixture = Fixture::unpack("backup-5.tar.gz");

    // A running server drops expired records, such as the logins of pods, so the digest checks those in the file.
    let archive = fs::read(fixture.path("dc1.snap")).unwrap();
    let state = Backup::verify(&archive).unwrap().state().unwrap();
    assert_eq!(
        state_digest(&state).unwrap().to_string(),
        "92a2b7b4580b2bdd270787f840b769c55fd67d6cc5afae7e60567fb922f596cc"
    );

    let mut server = fixture.recovered_server();
    fixture.start_and_compare(&mut server);
    fixture.check_level_4_features(&server);
    check_primary(&fixture, &server);
}

#[test]
fn a_primary_keeps_its_records_and_audit_log_through_an_upgrade() {
    let (fixture, server) = stored_primary();
    let token = fixture.read("token");

    fixture.compare_across_upgrade(server, 5, |server| {
        fixture.check_level_4_features(server);
        check_primary(&fixture, server);
        check_switchover(&server.client().with_token(&token), "confirmed");
        wait::until("a complete set of CRLs", || server.carrack(&token, &["ca", "crl"]).output_or_reason());
    });
}

#[test]
fn a_secondary_keeps_its_records_and_audit_log_through_an_upgrade() {
    let (fixture, server) = stored_secondary();

    fixture.compare_across_upgrade(server, 5, |server| {
        let client = server.client().with_token(&fixture.read("token"));
        check_names_and_lifetimes(&client);
        check_delegations(&client);
        check_switchover(&client, "reattached");
    });
}

#[test]
fn a_secondary_resumes_replication_from_its_primary() {
    let (fixture, mut primary) = stored_primary();
    let (_secondary_fixture, mut secondary) = stored_secondary();
    let token = fixture.read("token");

    secondary.flags.push(format!("--server-address={}", primary.grpc));
    for server in [&mut primary, &mut secondary] {
        server.start(Start::Again);
        server.wait_until_ready();
    }

    primary.carrack(&token, &["intention", "create", "--allow", "new", "web"]).expect_output();
    let client = secondary.client().with_token(&token);
    let replicated = read(&client, "/v1/connect/intentions/exact?source=new&destination=web");
    assert_eq!(replicated["Action"], "allow");
}
