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
        let directory = TempDir::new().expect("a temporary directory");
        let archive = fs::read(format!("{}/stored/{name}", env!("CARGO_MANIFEST_DIR"))).expect("the fixture");
        tar::Archive::new(GzDecoder::new(&archive[..])).unpack(directory.path()).expect("an archive");
        Self(directory)
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect("the fixture has this file").trim().to_owned()
    }

    /// Starts the server, and checks that it serves the release's records and roots, and issues a certificate.
    #[track_caller]
    fn start_and_compare(&self, server: &mut Server) {
        server.start(Start::Again);
        server.wait_until_ready();
        let client = server.client().with_token(&self.read("token"));
        // Login tokens have expired since the fixture was written.
        let permanent = |list: &Value| -> Vec<Value> {
            let records = list.as_array().expect("a list").iter();
            records.filter(|record| record["ExpirationTime"].is_null()).cloned().collect()
        };
        let expected: Value = serde_json::from_str(&self.read("responses.json")).expect("JSON");
        for (path, records) in expected.as_object().expect("the lists, by route") {
            let (found, records) = (permanent(&client.read(path).expect("a list")), permanent(records));
            assert!(!records.is_empty() && found.len() == records.len(), "{path}: {found:?}");
            for (found, record) in found.iter().zip(&records) {
                // A later release may add fields.
                record.as_object().expect("a record").iter().for_each(|(name, value)| assert_eq!(found[name], *value));
            }
        }
        let bundle = client.send("GET", "/v1/connect/ca/roots?pem=true", None).expect("the roots").body;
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
    fs::create_dir(fixture.path("a")).expect("a directory can be created");
    fs::rename(fixture.path("data"), server.data_directory()).expect("the data directory can be moved");
    let records = |lines: &str| -> Vec<Value> {
        lines.lines().map(|line| serde_json::from_str(line).expect("each line is JSON")).collect()
    };
    for level in [3, FeatureLevel::SUPPORTED.0] {
        fixture.start_and_compare(&mut server);
        assert_eq!(server.status(&token).expect("the status")["FeatureLevel"], level);
        server.carrack(&token, &["audit", "verify"]).expect_output();
        let audit_log = records(&server.carrack(&token, &["audit", "list", "--format", "json"]).expect_output());
        assert!(audit_log.starts_with(&records(&fixture.read("audit.jsonl"))), "{audit_log:?}");
        // The server first announces the level that its new binary supports.
        wait::until("the upgrade to finish", || {
            server.carrack(&token, &["upgrade", "finish"]).output_or_reason()?;
            let status = server.status(&token)?;
            wait::holds(status["FeatureLevel"] == FeatureLevel::SUPPORTED.0, || status.to_string())
        });
        assert!(server.stop().success(), "{}", server.log_tail());
    }
}
