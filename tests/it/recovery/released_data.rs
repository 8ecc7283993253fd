//! The binary opens the data directories and the backups that releases wrote. Never regenerate these fixtures.

mod agent;
mod level_5;
mod level_6;
mod three_servers;

use std::{fs, slice};

use carrack_authority::{
    State,
    id::FeatureLevel,
    x509::{CertificateFacts, common_name, pem},
};
use carrack_proto::stored::state_digest;
use carrack_server::backup::file::Backup;
use carrack_tests::{
    acme::AcmeClient,
    audit,
    csr::CsrKey,
    http::Http,
    json::{elements, text},
    key_encryption::{expect_refused_start, set_wrapping_keys},
    server::{Server, Start},
    wait,
};
use flate2::read::GzDecoder;
use serde_json::{Value, json};
use tempfile::TempDir;

/// The command that manages an agent or a datacenter below the oldest feature level, and that peer's name.
type OldPeer = (&'static str, &'static str);

/// The peers that the primary of format 5 has recorded.
const OLD_PEERS_OF_FORMAT_5: [OldPeer; 2] = [("federation", "dc2"), ("agent", "host-1")];

/// An unpacked archive from `tests/stored`. Next to the stored data, it has the management token (`token`), the trust
/// bundle (`roots.pem`) and the release's responses to list routes (`responses.json`).
struct Fixture(TempDir);

/// Returns whether this is a field of a catalog node that release 0.5.0 left empty. Later releases derive its value.
fn is_placeholder(name: &str, value: &Value) -> bool {
    match name {
        "ID" => value == "",
        "TaggedAddresses" => value.as_object().is_none_or(|addresses| addresses.is_empty()),
        _ => false,
    }
}

impl Fixture {
    fn unpack(name: &str) -> Self {
        let directory = TempDir::new().expect("failed to create a temporary directory");
        let archive = fs::read(format!("{}/stored/{name}", env!("CARGO_MANIFEST_DIR")))
            .expect("failed to read the fixture archive");
        tar::Archive::new(GzDecoder::new(&archive[..]))
            .unpack(directory.path())
            .expect("failed to unpack the fixture archive");
        Self(directory)
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect("failed to read a file of the fixture").trim().to_owned()
    }

    fn json(&self, name: &str) -> Value {
        serde_json::from_str(&self.read(name)).expect("a file of the fixture is not valid JSON")
    }

    /// Returns the state in the fixture's backup. Unlike a running server's state, it keeps its expired records.
    fn backup_state(&self) -> State {
        read_backup(&self.path("dc1.snap"))
    }

    /// Starts the server, and checks that it serves the release's records and roots, and issues a certificate.
    #[track_caller]
    fn start_and_compare(&self, server: &mut Server) {
        server.start(Start::Again);
        server.wait_until_ready();
        self.compare(server);
    }

    #[track_caller]
    fn compare(&self, server: &Server) {
        let client = server.client().with_token(&self.read("token"));

        // Compare only records that do not expire, because the fixture's login tokens have expired since it was
        // written.
        let permanent = |list: &Value| -> Vec<Value> {
            let records = list.as_array().expect("the value is not a JSON array").iter();
            records.filter(|record| record["ExpirationTime"].is_null()).cloned().collect()
        };
        let expected = self.json("responses.json");
        for (path, records) in expected.as_object().expect("responses.json is not a JSON object") {
            let found = permanent(&read(&client, path));
            let records = permanent(records);
            assert!(!records.is_empty() && found.len() == records.len(), "{path}: {found:?}");

            for (found, record) in found.iter().zip(&records) {
                // A later release may add fields.
                for (name, value) in record.as_object().expect("the record is not a JSON object") {
                    // A recovery encrypts the secrets of the auth methods to the new server, which modifies them.
                    if path == "/v1/acl/auth-methods" && name == "ModifyIndex" {
                        continue;
                    }
                    if path.starts_with("/v1/catalog/") && is_placeholder(name, value) {
                        continue;
                    }
                    // The rules of the built-in policy are not stored, and name every resource of the release.
                    if record["Name"] == "global-management" && name == "Hash" {
                        continue;
                    }

                    // Release 0.6.0 left the namespace of a query with a filter empty.
                    let mut value = value.clone();
                    if path == "/v1/query" && name == "Service" && value["Namespace"] == "" {
                        value["Namespace"] = "default".into();
                    }
                    assert_eq!(found[name], value, "{name} in {path}");
                }
            }
        }

        let bundle = client.send("GET", "/v1/connect/ca/roots?pem=true", None).expect("failed to fetch the roots").body;
        assert_eq!(bundle.trim(), self.read("roots.pem"));
        wait::until("a certificate", || client.read("/v1/agent/connect/ca/leaf/web"));
    }

    /// Returns a stopped server that was recovered from the fixture's backup.
    fn recovered_server(&self) -> Server {
        let server = Server::new("new", self.0.path());
        server.recover_command(&self.path("dc1.snap"), &self.path("recovery.key")).run().expect_output();
        server
    }

    /// Returns a stopped server with the fixture's data directory.
    fn stored_server(&self, name: &str) -> Server {
        let server = Server::new(name, self.0.path());
        fs::create_dir(self.path(name)).expect("failed to create the directory");
        fs::rename(self.path("data"), server.data_directory()).expect("failed to move the data directory");
        server
    }

    /// Returns the stopped server `a`, with the fixture's data directory and its wrapping key.
    fn encrypted_server(&self) -> Server {
        let mut server = self.stored_server("a");
        set_wrapping_keys(&mut server, (&format!("file:{}", self.path("wrapping-key")), None));
        server
    }

    /// Returns the stopped server `x` of the secondary, dc2.
    fn secondary_server(&self) -> Server {
        let mut server = self.stored_server("x");
        server.flags.push("--datacenter=dc2".into());
        server
    }

    /// Checks the server at the previous release's feature level, which older data reaches by itself, and again after
    /// `upgrade finish` and a restart.
    fn compare_across_upgrade(&self, mut server: Server, check_features: impl Fn(&Server)) {
        self.start_and_compare_at(FeatureLevel::OLDEST, &mut server, &check_features);
        finish_upgrade(&server, &self.read("token"));

        assert!(server.stop().success(), "{}", server.log_tail());
        self.start_and_compare_at(FeatureLevel::SUPPORTED, &mut server, &check_features);
    }

    /// Like [`Self::compare_across_upgrade`], for data that records older peers. Their removal changes the records, so it
    /// comes last.
    fn compare_across_migration(&self, mut server: Server, old_peers: &[OldPeer], check_features: impl Fn(&Server)) {
        self.start_and_compare_at(FeatureLevel::OLDEST, &mut server, &check_features);

        assert!(server.stop().success(), "{}", server.log_tail());
        self.start_and_compare_at(FeatureLevel::OLDEST, &mut server, &check_features);

        let token = self.read("token");
        remove_old_peers(&server, &token, old_peers);
        finish_upgrade(&server, &token);
    }

    fn start_and_compare_at(&self, level: FeatureLevel, server: &mut Server, check_features: impl Fn(&Server)) {
        let token = self.read("token");
        self.start_and_compare(server);
        assert_eq!(feature_level(server, &token), level);
        check_features(server);

        server.carrack(&token, &["audit", "verify"]).expect_output();
        let audit_log = audit::parse(&server.carrack(&token, &["audit", "list", "--format", "json"]).expect_output());
        assert!(audit_log.starts_with(&audit::parse(&self.read("audit.jsonl"))), "{audit_log:?}");
    }

    /// Checks that the stored common names and the ACME accounts and credentials in `acme.json` still work.
    fn check_level_4_features(&self, server: &Server) {
        let client = server.client().with_token(&self.read("token"));
        let leaf = client.read("/v1/agent/connect/ca/leaf/db").expect("failed to issue a certificate");
        assert_eq!(common_name(&parse_leaf(text(&leaf["CertPEM"])).subject).as_deref(), Some("db-user"));

        let accounts: [Value; 2] = serde_json::from_str(&self.read("acme.json")).expect("acme.json is invalid");
        for account in &accounts {
            let mut acme = AcmeClient::new(slice::from_ref(server));
            acme.key = CsrKey::from_pem(text(&account["AccountKey"]));
            acme.account = Some(text(&account["Account"]).into());

            let name = text(&account["Name"]);
            let chain = acme.obtain(name, &CsrKey::generate(), json!({}));
            assert_eq!(parse_leaf(&chain).dns_names, [name]);

            // A registration needs the sealed key from which the credential's MAC key is derived.
            acme.register(&account["Credential"]);
        }
    }
}

#[track_caller]
fn read(client: &Http, path: &str) -> Value {
    wait::until(path, || client.read(path))
}

/// Returns one field of each item in a list, omitting the items that lack it.
fn column<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    elements(list).iter().filter_map(|item| item[field].as_str()).collect()
}

fn read_backup(path: &str) -> State {
    let archive = fs::read(path).expect("failed to read the backup");
    Backup::verify(&archive).expect("the backup is invalid").state().expect("the backup's state is invalid")
}

fn digest(state: &State) -> String {
    state_digest(state).expect("failed to encode the state").to_string()
}

#[track_caller]
fn feature_level(server: &Server, token: &str) -> FeatureLevel {
    let status = wait::until("the server's status", || server.status(token));
    serde_json::from_value(status["FeatureLevel"].clone()).expect("the status has no feature level")
}

/// Removes the peers, each of which must block `upgrade finish` until then.
#[track_caller]
fn remove_old_peers(server: &Server, token: &str, old_peers: &[OldPeer]) {
    for (command, name) in old_peers {
        let refusal = server.carrack(token, &["upgrade", "finish"]).output_or_reason();
        let advice = format!("run `carrack {command} remove {name}`");
        assert!(refusal.as_ref().is_err_and(|reason| reason.contains(&advice)), "{refusal:?}");

        server.carrack(token, &[command, "remove", name]).expect_output();
    }
}

/// Retries `upgrade finish`, because each server must first announce the feature level that its new binary supports.
#[track_caller]
fn finish_upgrade(server: &Server, token: &str) {
    wait::until("the upgrade to finish", || {
        server.carrack(token, &["upgrade", "finish"]).output_or_reason()?;
        let status = server.status(token)?;
        wait::holds(status["FeatureLevel"] == FeatureLevel::SUPPORTED.0, || status.to_string())
    });
}

/// The primary role moved from dc1 to dc2, and back. `phase` is the datacenter's last step.
fn check_switchover(client: &Http, phase: &str) {
    let status = read(client, "/v1/carrack/switchover");
    let fields = ["Primary", "From", "To", "Phase"].map(|field| &status[field]);

    assert_eq!(fields, ["dc1", "dc2", "dc1", phase]);
    assert_eq!(status["Awaited"], json!([]));
}

/// Starts both datacenters, and checks that the secondary receives a new intention. Returns the secondary.
fn resume_replication(primary: &mut Server, mut secondary: Server, token: &str) -> Server {
    secondary.flags.push(format!("--server-address={}", primary.grpc));
    primary.start(Start::Again);
    secondary.start(Start::Again);
    primary.wait_until_ready();
    secondary.wait_until_ready();

    primary.carrack(token, &["intention", "create", "--allow", "new", "web"]).expect_output();
    let client = secondary.client().with_token(token);
    let replicated = read(&client, "/v1/connect/intentions/exact?source=new&destination=web");
    assert_eq!(replicated["Action"], "allow");
    secondary
}

fn parse_leaf(chain: &str) -> CertificateFacts {
    let certificates = pem::decode_certificates(chain).expect("the chain is not PEM");
    CertificateFacts::read(certificates[0].as_bytes()).expect("the leaf is invalid")
}

/// These fixtures have no token. The tests of `raft` check their records before the migration.
#[test]
fn the_data_directories_without_a_token_are_migrated() {
    for (archive, directory, datacenter, name) in [
        ("format-1.tar.gz", "data", "dc1", "a"),
        ("format-1-secondary.tar.gz", "dc2", "dc2", "x"),
        ("format-2.tar.gz", "data", "dc1", "a"),
        ("format-4-secondary.tar.gz", "dc2", "dc2", "a"),
    ] {
        let fixture = Fixture::unpack(archive);
        fs::rename(fixture.path(directory), fixture.path("data")).unwrap();
        let mut server = fixture.stored_server(name);
        server.flags.push(format!("--datacenter={datacenter}"));
        server.start(Start::Again);

        // A server serves no route before the migration. A secondary with an expired issuer never becomes ready.
        let roots = read(&server.client(), "/v1/connect/ca/roots");
        assert!(column(&roots["Roots"], "ID").contains(&text(&roots["ActiveRootID"])), "{archive}: {roots}");
        assert!(server.log().contains("the datacenter has raised its feature level"), "{}", server.log_tail());
    }
}

#[test]
fn a_backup_from_feature_level_3_is_recovered_completely() {
    let fixture = Fixture::unpack("backup-3.tar.gz");
    fixture.start_and_compare(&mut fixture.recovered_server());
}

#[test]
fn a_backup_from_feature_level_4_is_recovered_completely() {
    let fixture = Fixture::unpack("backup-4.tar.gz");

    // A running server drops expired records, such as the CRL subscribers, so check those in the file.
    let state = fixture.backup_state();
    assert_eq!(state.revocation().crls().subscribers().count(), 2);
    assert_eq!(digest(&state), "d53d26d50ab951c7a46ebbe2a5fb6639683168b5fd4900ea208ddc1a1be99bd4");

    let mut server = fixture.recovered_server();
    fixture.start_and_compare(&mut server);
    fixture.check_level_4_features(&server);
}

#[test]
fn a_data_directory_from_feature_level_3_keeps_its_records_and_audit_log_through_an_upgrade() {
    let fixture = Fixture::unpack("format-3.tar.gz");
    fixture.compare_across_upgrade(fixture.stored_server("a"), |_| {});
}

#[test]
fn an_encrypted_data_directory_from_feature_level_4_keeps_its_records_and_audit_log_through_an_upgrade() {
    let fixture = Fixture::unpack("format-4.tar.gz");
    let mut server = fixture.stored_server("a");
    expect_refused_start(&mut server, ("off", None), "no wrapping key of the type `file` is configured");

    set_wrapping_keys(&mut server, (&format!("file:{}", fixture.path("wrapping-key")), None));
    fixture.compare_across_upgrade(server, |server| {
        fixture.check_level_4_features(server);
        wait::until("a complete set of CRLs", || {
            server.carrack(&fixture.read("token"), &["ca", "crl"]).output_or_reason()
        });
    });
}
