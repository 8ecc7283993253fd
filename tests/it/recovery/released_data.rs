//! The binary opens the data directories and the backups that releases wrote. Never regenerate these fixtures.

mod agent;
mod level_5;

use std::{fs, slice};

use carrack_authority::{
    id::FeatureLevel,
    x509::{CertificateFacts, common_name, pem},
};
use carrack_proto::stored::state_digest;
use carrack_server::backup::file::Backup;
use carrack_tests::{
    acme::AcmeClient,
    csr::CsrKey,
    key_encryption::{expect_refused_start, set_wrapping_keys},
    server::{Server, Start},
    wait,
};
use flate2::read::GzDecoder;
use serde_json::{Value, json};
use tempfile::TempDir;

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

    /// Starts the server, and checks that it serves the release's records and roots, and issues a certificate.
    #[track_caller]
    fn start_and_compare(&self, server: &mut Server) {
        server.start(Start::Again);
        server.wait_until_ready();
        let client = server.client().with_token(&self.read("token"));

        // Compare only records that do not expire, because the fixture's login tokens have expired since it was
        // written.
        let permanent = |list: &Value| -> Vec<Value> {
            let records = list.as_array().expect("the value is not a JSON array").iter();
            records.filter(|record| record["ExpirationTime"].is_null()).cloned().collect()
        };
        let expected: Value =
            serde_json::from_str(&self.read("responses.json")).expect("responses.json is not valid JSON");
        for (path, records) in expected.as_object().expect("responses.json is not a JSON object") {
            let found = permanent(&client.read(path).expect("failed to read a list route"));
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
                    assert_eq!(found[name], *value, "{name} in {path}");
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

    /// Checks the server at the release's feature level, and again after an upgrade and a restart.
    fn compare_across_upgrade(&self, mut server: Server, released_level: u32, check_features: impl Fn(&Server)) {
        let token = self.read("token");
        let records = |lines: &str| -> Vec<Value> {
            lines.lines().map(|line| serde_json::from_str(line).expect("a line is not valid JSON")).collect()
        };

        for level in [released_level, FeatureLevel::SUPPORTED.0] {
            self.start_and_compare(&mut server);
            assert_eq!(server.status(&token).expect("failed to read the server's status")["FeatureLevel"], level);
            check_features(&server);

            server.carrack(&token, &["audit", "verify"]).expect_output();
            let audit_log = records(&server.carrack(&token, &["audit", "list", "--format", "json"]).expect_output());
            assert!(audit_log.starts_with(&records(&self.read("audit.jsonl"))), "{audit_log:?}");

            // Retry `upgrade finish`: the server must first announce the feature level that its new binary supports.
            wait::until("the upgrade to finish", || {
                server.carrack(&token, &["upgrade", "finish"]).output_or_reason()?;
                let status = server.status(&token)?;
                wait::holds(status["FeatureLevel"] == FeatureLevel::SUPPORTED.0, || status.to_string())
            });
            assert!(server.stop().success(), "{}", server.log_tail());
        }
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

fn text(value: &Value) -> &str {
    value.as_str().expect("the value is not a JSON string")
}

fn parse_leaf(chain: &str) -> CertificateFacts {
    let certificates = pem::decode_certificates(chain).expect("the chain is not PEM");
    CertificateFacts::read(certificates[0].as_bytes()).expect("the leaf is invalid")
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
    let archive = fs::read(fixture.path("dc1.snap")).unwrap();
    let state = Backup::verify(&archive).unwrap().state().unwrap();
    assert_eq!(state.revocation().crls().subscribers().count(), 2);
    assert_eq!(
        state_digest(&state).unwrap().to_string(),
        "d53d26d50ab951c7a46ebbe2a5fb6639683168b5fd4900ea208ddc1a1be99bd4"
    );

    let mut server = fixture.recovered_server();
    fixture.start_and_compare(&mut server);
    fixture.check_level_4_features(&server);
}

#[test]
fn a_data_directory_from_feature_level_3_keeps_its_records_and_audit_log_through_an_upgrade() {
    let fixture = Fixture::unpack("format-3.tar.gz");
    fixture.compare_across_upgrade(fixture.stored_server("a"), 3, |_| {});
}

#[test]
fn an_encrypted_data_directory_from_feature_level_4_keeps_its_records_and_audit_log_through_an_upgrade() {
    let fixture = Fixture::unpack("format-4.tar.gz");
    let mut server = fixture.stored_server("a");
    expect_refused_start(&mut server, ("off", None), "no wrapping key of the type `file` is configured");

    set_wrapping_keys(&mut server, (&format!("file:{}", fixture.path("wrapping-key")), None));
    fixture.compare_across_upgrade(server, 4, |server| {
        fixture.check_level_4_features(server);
        wait::until("a complete set of CRLs", || {
            server.carrack(&fixture.read("token"), &["ca", "crl"]).output_or_reason()
        });
    });
}
