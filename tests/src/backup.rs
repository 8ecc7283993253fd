//! Saves backups as an operator would, and recovers a datacenter from them.

use std::{fs, path::Path};

use carrack_keys::sealing::{AgeSealer, Sealer};
use tempfile::TempDir;

use crate::{
    audit,
    cluster::Cluster,
    command::{Carrack, CommandResult},
    server::{Server, Start},
    wait,
};

/// An operator's machine, with a recovery key and a place for backups.
pub struct Operator {
    directory: TempDir,
    /// The public half of the recovery key.
    pub recipient: String,
}

impl Default for Operator {
    fn default() -> Self {
        Self::new()
    }
}

impl Operator {
    /// Generates a recovery key, and saves it as `recovery.key` with a byte order mark and CRLF line endings.
    pub fn new() -> Self {
        let directory = TempDir::new().expect("failed to create a temporary directory");
        let key = AgeSealer.generate().expect("failed to generate a key");
        let text = format!("\u{feff}# public key: {}\r\n{}\r\n\r\n", key.recipient(), key.expose_text());
        fs::write(directory.path().join("recovery.key"), text).expect("failed to write the recovery key");
        Self { directory, recipient: key.recipient().to_string() }
    }

    /// Returns the operator's directory.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the path of a file in the operator's directory.
    pub fn path(&self, name: &str) -> String {
        self.directory().join(name).display().to_string()
    }

    /// Forms a datacenter that encrypts its backups for this operator.
    pub fn form(&self, size: usize) -> Cluster {
        Cluster::builder(size).flags(&["--recovery-recipient", &self.recipient]).form()
    }

    /// Saves a backup, and returns its path.
    #[track_caller]
    pub fn save(&self, cluster: &Cluster, name: &str) -> String {
        cluster.carrack(&["snapshot", "save", &self.path(name)]).expect_output();
        self.path(name)
    }

    /// Runs `snapshot inspect` with the recovery key.
    pub fn inspect(&self, backup: &str) -> CommandResult {
        let key = self.path("recovery.key");
        Carrack::new(["snapshot", "inspect", backup, "--recovery-key", &key, "--format", "json"]).run()
    }
}

/// Kills all servers, and replaces them with one that is recovered on a new machine. Returns the lost servers.
#[track_caller]
pub fn recover(cluster: &mut Cluster, operator: &Operator, backup: &str, name: &str) -> Vec<Server> {
    cluster.kill_all();
    let mut server = Server::new(name, operator.directory());
    let output = server.recover_command(backup, &operator.path("recovery.key")).run().expect_output();
    assert!(output.contains("missing from the issuance log"), "{output}");

    server.start(Start::Again);
    wait::until("the server to be ready, or to wait for other datacenters", || {
        let ready = server.client().send("GET", "/readyz", None)?;
        let is_on_hold = ready.body.contains("waits for the revocations") && !ready.body.contains("no leader");
        wait::holds(ready.status == 200 || is_on_hold, || ready.body)
    });

    let lost = std::mem::replace(&mut cluster.servers, vec![server]);
    audit::one(cluster, &["--action", "cluster.recover"]);
    lost
}

/// Follows docs/runbooks/lost-quorum.md: destroys every server but `survivor`, and starts that one alone.
#[track_caller]
pub fn go_on_alone(cluster: &mut Cluster, survivor: &str) {
    cluster.kill_all();
    cluster.servers.retain(|server| server.name == survivor);

    let server = cluster.server(survivor);
    fs::write(server.data_directory().join("go-on-alone"), "").expect("failed to write the file");
    server.start(Start::Again);
}
