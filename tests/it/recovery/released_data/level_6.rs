//! The servers and the backup of release 0.6.0. `responses.json` has the release's port intentions, agent settings,
//! prepared queries and token creators, so the checks here cover what a list does not show.

use carrack_authority::recovery::history::EpochCause;
use carrack_tests::{
    http::{Http, get},
    json::{elements, text},
    server::Server,
};
use serde_json::{Value, json};

use super::{Fixture, check_switchover, column, digest, read, resume_replication};

/// Checks the records that both datacenters have.
fn check_datacenter(fixture: &Fixture, server: &Server) {
    let client = server.client().with_token(&fixture.read("token"));

    check_port_intentions(&client);
    check_people(fixture, &client);

    let lost_changes = read(&client, "/v1/carrack/lost-changes");
    assert_eq!(lost_changes["Changes"], fixture.json("lost-changes.json")["Changes"]);
}

/// Checks the records that only dc1 and its backup have, in addition to those of both datacenters.
fn check_primary(fixture: &Fixture, server: &Server) {
    let client = server.client().with_token(&fixture.read("token"));

    check_datacenter(fixture, server);
    check_queries(&client);
    check_health_checks(&client);

    for (name, prompt, max_age) in [("sso", "login", "15m"), ("partner-sso", "select_account", "1h")] {
        let config = read(&client, &format!("/v1/acl/auth-method/{name}"))["Config"].take();
        assert_eq!([&config["OIDCPrompt"], &config["OIDCMaxAge"]], [prompt, max_age]);
        assert_eq!(config["OIDCClientSecret"], format!("secret-of-{name}"));
    }

    let agents = read(&client, "/v1/carrack/agents");
    assert_eq!(column(&agents, "Pod"), ["shop/cart-1", "shop/cart-2"]);
}

/// `web` allows `api` except on one port, and `db` denies it except on one port. The intention of `db:1433` is deleted.
fn check_port_intentions(client: &Http) {
    for (destination, is_allowed) in [("web:1080", true), ("web:1090", false), ("db:1432", true), ("db:1433", false)] {
        let decision = read(client, &format!("/v1/connect/intentions/check?source=api&destination={destination}"));
        assert_eq!(decision["Allowed"], is_allowed, "{destination}");
    }
}

/// Bob and Dave are offboarded. Alice and Carol have each created one token, and taken over another.
fn check_people(fixture: &Fixture, client: &Http) {
    let secrets = fixture.json("secrets.json");
    let find =
        |name: &str| read(client, &format!("/v1/carrack/acl/people?name={name}@example.com"))["People"][0].take();

    for name in ["alice", "carol"] {
        let person = find(name);
        assert_eq!([&person["Subject"], &person["OffboardedAt"]], [&json!(format!("id-{name}")), &Value::Null]);

        let tokens = elements(&secrets["Kept"][name]).iter();
        let tokens = tokens.map(|secret| read(&client.with_token(text(secret)), "/v1/acl/token/self"));
        let creators = Vec::from_iter(tokens.map(|mut token| token["Creator"]["ID"].take()));
        assert_eq!(creators, [person["ID"].clone(), person["ID"].clone()]);
    }

    for name in ["bob", "dave"] {
        let person = find(name);
        assert!(person["OffboardedAt"].is_string() && person["TokenCount"] == 0, "{person}");

        let secrets = elements(&secrets["Offboarded"][name]).iter();
        let statuses = secrets.map(|secret| get(&client.with_token(text(secret)), "/v1/acl/token/self").status);
        assert_eq!(Vec::from_iter(statuses), [403, 403]);
    }
}

fn check_queries(client: &Http) {
    let expanded = read(client, "/v1/query/primary-db/explain")["Query"]["Service"].take();
    assert_eq!([&expanded["Service"], &expanded["Tags"]], [&json!("db"), &json!(["primary"])]);

    // `web-v1` lists no datacenter, and has `NearestN`.
    assert_eq!(read(client, "/v1/query/web-v1/explain")["Datacenters"], json!(["dc2"]));
}

fn check_health_checks(client: &Http) {
    for service in ["web", "db"] {
        let checks = read(client, &format!("/v1/health/checks/{service}"));
        let check = elements(&checks).iter().find(|check| check["CheckID"] == format!("{service}-grpc"));
        let check = check.unwrap_or_else(|| panic!("{service} has no gRPC check: {checks}"));

        assert_eq!(check["Type"], "grpc");
        assert!(text(&check["Output"]).contains("Connection refused"), "{check}");
    }
}

#[test]
fn a_backup_is_recovered_completely() {
    let fixture = Fixture::unpack("backup-6.tar.gz");

    // The digest also covers the records that have expired, and those that no route returns.
    let state = fixture.backup_state();
    assert_eq!(digest(&state), "332aafe3b0d0a4b9a302116064690a62dc0eacc5ee4252952c285c7371f6a498");
    assert!(state.recovery().rollback().is_some());

    let epochs = state.recovery().history().epochs.iter();
    let switchovers = epochs.filter(|epoch| epoch.cause == EpochCause::Switchover);
    assert_eq!(Vec::from_iter(switchovers.map(|epoch| epoch.primary.to_string())), ["dc2", "dc1"]);

    let mut server = fixture.recovered_server();
    fixture.start_and_compare(&mut server);
    check_primary(&fixture, &server);
}

#[test]
fn a_primary_keeps_its_records_and_audit_log_through_an_upgrade() {
    let fixture = Fixture::unpack("format-6.tar.gz");

    fixture.compare_across_upgrade(fixture.encrypted_server(), |server| {
        check_primary(&fixture, server);
        check_switchover(&server.client().with_token(&fixture.read("token")), "confirmed");
    });
}

#[test]
fn a_secondary_keeps_its_records_and_audit_log_through_an_upgrade() {
    let fixture = Fixture::unpack("format-6-secondary.tar.gz");

    fixture.compare_across_upgrade(fixture.secondary_server(), |server| {
        check_datacenter(&fixture, server);
        check_switchover(&server.client().with_token(&fixture.read("token")), "reattached");
    });
}

#[test]
fn a_secondary_resumes_replication_from_its_primary_and_loses_no_further_change() {
    let [primary, secondary] = ["format-6.tar.gz", "format-6-secondary.tar.gz"].map(Fixture::unpack);
    let mut primary_server = primary.encrypted_server();

    let server = resume_replication(&mut primary_server, secondary.secondary_server(), &primary.read("token"));
    check_datacenter(&secondary, &server);
}
