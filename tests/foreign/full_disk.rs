//! Servers whose disk fills up. Each test mounts its own small file system.

use std::{collections::BTreeMap, path::Path};

use carrack_tests::{
    cluster::Cluster,
    http::{Http, HttpResponse},
    server::{Server, Start},
    small_disk::SmallDisk,
    tokens, wait,
};
use serde_json::{Value, json};

const MIB: u64 = 1 << 20;
/// The exit code of a server that failed to write to its storage.
const STORE_FAILED: i32 = 70;

/// A datacenter of one server on a disk of 128 MiB.
struct Fixture {
    server: Server,
    token: String,
    policies: usize,
    // Declared after `server`, so that the server is dropped before its disk.
    disk: SmallDisk,
}

impl Fixture {
    #[track_caller]
    fn start_server(directory: &Path, flags: &[&str]) -> Self {
        let mut server = Server::new("a", directory);
        let disk =
            SmallDisk::mount(server.data_directory().parent().expect("the data directory has no parent"), 128 * MIB);
        server.program = Some(disk.program().to_owned());

        server.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        server.flags.push("--without-recovery".into());
        server.start(Start::Bootstrap);
        server.flags.pop();
        server.wait_until_ready();

        let token = wait::until("the ACL bootstrap token", || {
            server.carrack("", &["acl", "bootstrap", "--format", "json"]).output_or_reason()
        });
        let token: Value = serde_json::from_str(&token).expect("the output of `acl bootstrap` is not JSON");
        let token = tokens::secret(&token).to_owned();
        Self { server, token, policies: 0, disk }
    }

    /// Creates a 20 KB policy. Returns its API path, or the status and body of the error response.
    fn create_policy(&mut self) -> Result<String, String> {
        self.policies += 1;
        let created = self.put("/v1/acl/policy", self.policies)?;
        wait::holds(created.status == 200, || format!("{} {}", created.status, created.body))?;
        Ok(format!("/v1/acl/policy/{}", created.json()["ID"].as_str().expect("the policy has no ID")))
    }

    fn put(&self, path: &str, number: usize) -> Result<HttpResponse, String> {
        let body = json!({ "Name": format!("p{number}"), "Rules": format!("# {}", "x".repeat(20_000)) });
        self.client().send("PUT", path, Some(&body))
    }

    fn client(&self) -> Http {
        self.server.client().with_token(&self.token)
    }

    /// Returns the index of the last log entry in the newest snapshot.
    fn snapshot_index(&self) -> u64 {
        let status = wait::until("the server's status", || self.server.status(&self.token));
        status["SnapshotIndex"].as_u64().expect("SnapshotIndex is not a number")
    }
}

#[test]
#[ignore = "run by .ci/full slow"]
fn below_the_disk_reserve_creation_fails_but_snapshots_and_deletions_work() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut fixture = Fixture::start_server(directory.path(), &["--raft-snapshot-threshold", "100"]);
    let existing = fixture.create_policy().expect("failed to create a policy although the disk has free space");

    fixture.disk.fill_until_free(20 * MIB);
    let refused = wait::until("a new policy to be rejected with 503", || match fixture.create_policy() {
        Err(error) if error.starts_with("503") => Ok(error),
        other => Err(format!("{other:?}")),
    });
    assert!(refused.contains("MiB are free for") && refused.contains("32 MiB must be"), "{refused}");

    let before = fixture.snapshot_index();
    wait::until("a snapshot", || {
        let changed = fixture.put(&existing, 1)?;
        assert_eq!(changed.status, 200, "{changed:?}");
        wait::holds(fixture.snapshot_index() > before, || "the snapshot index has not advanced".into())
    });

    let deleted = fixture.client().send("DELETE", &existing, None).expect("the server did not respond");
    assert_eq!(deleted.status, 200, "{deleted:?}");

    fixture.disk.remove_filler();
    wait::until("a new policy", || fixture.create_policy());
    assert!(fixture.server.stop().success(), "{}", fixture.server.log_tail());
}

#[test]
fn a_server_exits_on_a_full_disk_and_restarts_without_data_loss() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut fixture = Fixture::start_server(directory.path(), &["--disk-reserve", "0MiB"]);

    let mut acknowledged = Vec::new();
    fixture.disk.fill_until_free(MIB);
    while let Ok(path) = fixture.create_policy() {
        acknowledged.push(path);
    }
    assert!(!acknowledged.is_empty(), "{}", fixture.server.log_tail());

    let exit_status = fixture.server.wait_for_exit();
    assert_eq!(exit_status.code(), Some(STORE_FAILED), "{}", fixture.server.log_tail());
    assert!(fixture.server.log().contains("No space left on device"), "{}", fixture.server.log_tail());

    // While the disk is full, the server fails to start, and its log gives the cause.
    for _ in 0..3 {
        fixture.disk.fill_until_free(0);
        fixture.server.start(Start::Again);
        let exit_status = fixture.server.wait_for_exit();
        assert!(!exit_status.success(), "{}", fixture.server.log_tail());
    }
    assert!(fixture.server.log_tail().contains("No space left on device"), "{}", fixture.server.log_tail());

    fixture.disk.remove_filler();
    fixture.server.start(Start::Again);
    fixture.server.wait_until_ready();
    for path in &acknowledged {
        let found = fixture.client().read(path);
        assert!(found.is_ok(), "the acknowledged policy {path} cannot be read: {found:?}");
    }
    fixture.create_policy().expect("failed to create a policy although the disk has free space");
}

#[test]
fn elections_work_below_the_disk_reserve_and_a_leader_with_a_full_disk_is_replaced() {
    let mut cluster = Cluster::form(3);
    let disks: BTreeMap<String, SmallDisk> =
        cluster.servers.iter_mut().map(|server| (server.name.clone(), move_to_a_small_disk(server))).collect();
    let secret = cluster.token.clone();
    let policy = json!({ "Name": "kept" });
    let put = |cluster: &Cluster, path: &str, body: &Value, status: u16| {
        wait::until(&format!("{status} for {path}"), || {
            let response = cluster.any().client().with_token(&secret).send("PUT", path, Some(body))?;
            let is_expected = response.status == status && (status == 200 || response.body.contains("nearly full"));
            wait::holds(is_expected, || format!("{response:?}")).map(|()| response)
        })
    };

    cluster.wait_until_caught_up();
    let created = put(&cluster, "/v1/acl/policy", &policy, 200).json();
    let path = format!("/v1/acl/policy/{}", created["ID"].as_str().expect("the policy has no ID"));
    let change =
        |cluster: &Cluster, text: &str| put(cluster, &path, &json!({ "Name": "kept", "Description": text }), 200);

    disks.values().for_each(|disk| disk.fill_until_free(20 * MIB));
    put(&cluster, "/v1/acl/token", &json!({}), 503);

    let killed = cluster.leader();
    cluster.server(&killed).kill();
    change(&cluster, "after an election");
    put(&cluster, "/v1/acl/token", &json!({}), 503);
    cluster.server(&killed).start(Start::Again);
    cluster.wait_until_caught_up();

    let full = cluster.leader();
    let large = json!({ "Name": "kept", "Rules": format!("# {}", "x".repeat(20_000)) });
    wait::until("the leader with the full disk to exit", || {
        disks[&full].fill_until_free(0);
        let written = cluster.server(&full).client().with_token(&secret).send("PUT", &path, Some(&large));
        cluster.server(&full).exit_status().ok_or_else(|| format!("{:?}", written.map(|response| response.status)))
    });
    let exit_status = cluster.server(&full).wait_for_exit();
    assert_eq!(exit_status.code(), Some(STORE_FAILED), "{}", cluster.server(&full).log_tail());
    change(&cluster, "without it");

    disks.values().for_each(SmallDisk::remove_filler);
    cluster.server(&full).start(Start::Again);
    cluster.wait_until_caught_up();
    let read = cluster.server(&full).client().with_token(&secret).read(&format!("{path}?stale"));
    assert_eq!(read.expect("failed to read the policy from the restarted server")["Description"], "without it");
    put(&cluster, "/v1/acl/token", &json!({}), 200);
}

fn move_to_a_small_disk(server: &mut Server) -> SmallDisk {
    assert!(server.stop().success(), "{}", server.log_tail());
    let disk = SmallDisk::mount(server.data_directory().parent().expect("the data directory has no parent"), 128 * MIB);
    disk.take(&server.data_directory());
    server.program = Some(disk.program().to_owned());
    server.start(Start::Again);
    server.wait_until_ready();
    disk
}
