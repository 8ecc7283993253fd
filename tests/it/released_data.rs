//! The binary opens the data directory and the backup that a release wrote. Never regenerate these fixtures.

use std::fs;

use carrack_authority::id::FeatureLevel;
use carrack_tests::{
    server::{Server, Start},
    wait,
};
use flate2::read::GzDecoder;
use serde_json::Value;
use tempfile::TempDir;

/// An unpacked archive from `tests/stored`. Next to the stored data, it has the management token (`token`), the trust
/// bundle (`roots.pem`) and the release's responses to list routes (`responses.json`).
struct Fixture(TempDir);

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
            let (found, records) =
                (permanent(&client.read(path).expect("failed to read a list route")), permanent(records));
            assert!(!records.is_empty() && found.len() == records.len(), "{path}: {found:?}");
            for (found, record) in found.iter().zip(&records) {
                // A later release may add fields.
                record
                    .as_object()
                    .expect("the record is not a JSON object")
                    .iter()
                    .for_each(|(name, value)| assert_eq!(found[name], *value));
            }
        }
        let bundle = client.send("GET", "/v1/connect/ca/roots?pem=true", None).expect("failed to fetch the roots").body;
        assert_eq!(bundle.trim(), self.read("roots.pem"));
        wait::until("a certificate", || client.read("/v1/agent/connect/ca/leaf/web"));
    }
}

#[test]
fn a_backup_from_feature_level_3_is_recovered_completely() {
    let fixture = Fixture::unpack("backup-3.tar.gz");
    let mut server = Server::new("new", fixture.0.path());
    server.recover_command(&fixture.path("dc1.snap"), &fixture.path("recovery.key")).run().expect_output();
    fixture.start_and_compare(&mut server);
}

#[test]
fn a_data_directory_from_feature_level_3_keeps_its_records_and_audit_log_through_an_upgrade() {
    let fixture = Fixture::unpack("format-3.tar.gz");
    let (mut server, token) = (Server::new("a", fixture.0.path()), fixture.read("token"));
    fs::create_dir(fixture.path("a")).expect("failed to create the directory");
    fs::rename(fixture.path("data"), server.data_directory()).expect("failed to move the data directory");
    let records = |lines: &str| -> Vec<Value> {
        lines.lines().map(|line| serde_json::from_str(line).expect("a line is not valid JSON")).collect()
    };
    for level in [3, FeatureLevel::SUPPORTED.0] {
        fixture.start_and_compare(&mut server);
        assert_eq!(server.status(&token).expect("failed to read the server's status")["FeatureLevel"], level);
        server.carrack(&token, &["audit", "verify"]).expect_output();
        let audit_log = records(&server.carrack(&token, &["audit", "list", "--format", "json"]).expect_output());
        assert!(audit_log.starts_with(&records(&fixture.read("audit.jsonl"))), "{audit_log:?}");
        // Retry `upgrade finish`: the server must first announce the feature level that its new binary supports.
        wait::until("the upgrade to finish", || {
            server.carrack(&token, &["upgrade", "finish"]).output_or_reason()?;
            let status = server.status(&token)?;
            wait::holds(status["FeatureLevel"] == FeatureLevel::SUPPORTED.0, || status.to_string())
        });
        assert!(server.stop().success(), "{}", server.log_tail());
    }
}
