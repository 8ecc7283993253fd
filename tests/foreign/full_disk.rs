//! A disk that fills up, on a file system of the test's own.

use std::{collections::BTreeMap, path::Path};

use carrack_tests::{
    cluster::Cluster,
    http::{Answer, Http},
    server::{Server, Start},
    small_disk::SmallDisk,
    wait,
};
use serde_json::{Value, json};

const MIB: u64 = 1 << 20;
/// The exit code of a server that could not write its store.
const STORE_FAILED: i32 = 70;

/// A datacenter of one server on a disk of 128 MiB.
struct Story {
    server: Server,
    token: String,
    policies: usize,
    // After the server, which is ended first.
    disk: SmallDisk,
}

impl Story {
    #[track_caller]
    fn begin(directory: &Path, flags: &[&str]) -> Self {
        let mut server = Server::new("a", directory);
        let disk = SmallDisk::mount(server.data_directory().parent().expect("it has one"), 128 * MIB);
        server.program = Some(disk.program().to_owned());
        server.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        server.flags.push("--without-recovery".into());
        server.start(Start::Bootstrap);
        server.flags.pop();
        server.wait_until_ready();
        let token = wait::until("the first token", || {
            server.carrack("", &["acl", "bootstrap", "--format", "json"]).output_or_reason()
        });
        let token: Value = serde_json::from_str(&token).expect("it is JSON");
        let token = token["SecretID"].as_str().expect("it has a secret").to_owned();
        Self { server, token, policies: 0, disk }
    }

    /// Makes a policy of 20 KB: its path, or what was said.
    fn make_policy(&mut self) -> Result<String, String> {
        self.policies += 1;
        let made = self.put("/v1/acl/policy", self.policies)?;
        wait::holds(made.status == 200, || format!("{} {}", made.status, made.body))?;
        Ok(format!("/v1/acl/policy/{}", made.json()["ID"].as_str().expect("it has an id")))
    }

    fn put(&self, path: &str, number: usize) -> Result<Answer, String> {
        let body = json!({ "Name": format!("p{number}"), "Rules": format!("# {}", "x".repeat(20_000)) });
        self.client().send("PUT", path, Some(&body))
    }

    fn client(&self) -> Http {
        self.server.client().with_token(&self.token)
    }

    /// The last entry of the newest snapshot.
    fn snapshot_index(&self) -> u64 {
        let status = wait::until("its status", || self.server.status(&self.token));
        status["SnapshotIndex"].as_u64().expect("an index is a number")
    }
}

#[test]
#[ignore = "run by .ci/full slow"]
fn below_the_reserve_nothing_new_is_taken_and_snapshots_and_deletions_go_on() {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let mut story = Story::begin(directory.path(), &["--raft-snapshot-threshold", "100"]);
    let former = story.make_policy().expect("there is room");
    story.disk.leave(20 * MIB);
    let refused = wait::until("a refusal", || match story.make_policy() {
        Err(said) if said.starts_with("503") => Ok(said),
        other => Err(format!("{other:?}")),
    });
    assert!(refused.contains("MiB are free for") && refused.contains("32 MiB must be"), "{refused}");

    let before = story.snapshot_index();
    wait::until("a snapshot", || {
        let changed = story.put(&former, 1)?;
        assert_eq!(changed.status, 200, "{changed:?}");
        wait::holds(story.snapshot_index() > before, || "there is none".into())
    });
    let deleted = story.client().send("DELETE", &former, None).expect("it answers");
    assert_eq!(deleted.status, 200, "{deleted:?}");
    story.disk.make_room();
    wait::until("a new policy", || story.make_policy());
    assert!(story.server.stop().success(), "{}", story.server.log_tail());
}

#[test]
fn a_server_whose_disk_is_full_ends_and_starts_again_with_everything_once_there_is_room() {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let mut story = Story::begin(directory.path(), &["--disk-reserve", "0MiB"]);
    let mut acknowledged = Vec::new();
    story.disk.leave(MIB);
    while let Ok(path) = story.make_policy() {
        acknowledged.push(path);
    }
    assert!(!acknowledged.is_empty(), "{}", story.server.log_tail());
    let ended = story.server.wait_for_end();
    assert_eq!(ended.code(), Some(STORE_FAILED), "{}", story.server.log_tail());
    assert!(story.server.log().contains("No space left on device"), "{}", story.server.log_tail());

    // Without room it says why it does not start, however often.
    for _ in 0..3 {
        story.disk.leave(0);
        story.server.start(Start::Again);
        let ended = story.server.wait_for_end();
        assert!(!ended.success(), "{}", story.server.log_tail());
    }
    assert!(story.server.log_tail().contains("No space left on device"), "{}", story.server.log_tail());

    story.disk.make_room();
    story.server.start(Start::Again);
    story.server.wait_until_ready();
    for path in &acknowledged {
        let found = story.client().read(path);
        assert!(found.is_ok(), "{path} was acknowledged: {found:?}");
    }
    story.make_policy().expect("there is room");
}

#[test]
fn servers_below_the_reserve_elect_leaders_and_a_leader_without_any_room_is_replaced() {
    let mut cluster = Cluster::form(3);
    let disks: BTreeMap<String, SmallDisk> =
        cluster.servers.iter_mut().map(|server| (server.name.clone(), move_to_a_small_disk(server))).collect();
    let (secret, policy) = (cluster.token.clone(), json!({ "Name": "kept" }));
    let put = |cluster: &Cluster, path: &str, body: &Value, status: u16| {
        wait::until(&format!("{status} for {path}"), || {
            let answer = cluster.any().client().with_token(&secret).send("PUT", path, Some(body))?;
            let is_expected = answer.status == status && (status == 200 || answer.body.contains("nearly full"));
            wait::holds(is_expected, || format!("{answer:?}")).map(|()| answer)
        })
    };
    cluster.wait_until_caught_up();
    let made = put(&cluster, "/v1/acl/policy", &policy, 200).json();
    let path = format!("/v1/acl/policy/{}", made["ID"].as_str().expect("it has an id"));
    let change =
        |cluster: &Cluster, text: &str| put(cluster, &path, &json!({ "Name": "kept", "Description": text }), 200);
    disks.values().for_each(|disk| disk.leave(20 * MIB));
    put(&cluster, "/v1/acl/token", &json!({}), 503);

    let killed = cluster.leader();
    cluster.server(&killed).kill();
    change(&cluster, "after an election");
    put(&cluster, "/v1/acl/token", &json!({}), 503);
    cluster.server(&killed).start(Start::Again);
    cluster.wait_until_caught_up();

    let full = cluster.leader();
    let large = json!({ "Name": "kept", "Rules": format!("# {}", "x".repeat(20_000)) });
    wait::until("the leader without room to end", || {
        disks[&full].leave(0);
        let written = cluster.server(&full).client().with_token(&secret).send("PUT", &path, Some(&large));
        cluster.server(&full).ended().ok_or_else(|| format!("{:?}", written.map(|answer| answer.status)))
    });
    let ended = cluster.server(&full).wait_for_end();
    assert_eq!(ended.code(), Some(STORE_FAILED), "{}", cluster.server(&full).log_tail());
    change(&cluster, "without it");

    disks.values().for_each(SmallDisk::make_room);
    cluster.server(&full).start(Start::Again);
    cluster.wait_until_caught_up();
    let read = cluster.server(&full).client().with_token(&secret).read(&format!("{path}?stale"));
    assert_eq!(read.expect("it has the policy")["Description"], "without it");
    put(&cluster, "/v1/acl/token", &json!({}), 200);
}

fn move_to_a_small_disk(server: &mut Server) -> SmallDisk {
    assert!(server.stop().success(), "{}", server.log_tail());
    let disk = SmallDisk::mount(server.data_directory().parent().expect("it has one"), 128 * MIB);
    disk.take(&server.data_directory());
    server.program = Some(disk.program().to_owned());
    server.start(Start::Again);
    server.wait_until_ready();
    disk
}
