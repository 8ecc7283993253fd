//! Rolling upgrades and downgrades of one datacenter's servers.

use std::{fs, path::Path};

use carrack_authority::id::FeatureLevel;
use carrack_tests::{
    agent::Agent,
    audit,
    cluster::Cluster,
    command::expect_failure,
    json::text,
    key_encryption::write_wrapping_key,
    load::Load,
    released,
    server::{Server, Start},
    status::wait_until_resolved_on,
    tokens, wait,
};
use flate2::read::GzDecoder;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{check_level, finish, install, install_everywhere};

const CLIENTS: usize = 4;
/// The number of certificates to issue between two steps of the upgrade.
const CERTIFICATES_PER_STEP: usize = 200;
const FREQUENT_SNAPSHOTS: [&str; 4] = ["--raft-snapshot-threshold", "100", "--raft-trailing-logs", "10"];
/// API paths for which every server must return the same response.
const COMPARED_PATHS: [&str; 6] = [
    "/v1/acl/tokens?stale",
    "/v1/acl/policies?stale",
    "/v1/connect/ca/roots?stale",
    "/v1/connect/intentions?stale",
    "/v1/carrack/members?stale",
    "/v1/carrack/revocations?stale",
];

#[test]
#[ignore = "run by .ci/full upgrade"]
fn a_rolling_upgrade_under_load_loses_no_write() {
    let mut cluster = Cluster::builder(3).program(&released::carrack()).form();
    let mut traffic = Traffic::start(&cluster);

    let last = cluster.leader();
    for name in cluster.followers() {
        install(cluster.server(&name), None);
        traffic.write_and_verify(&cluster);

        let refusal = cluster.carrack(&["upgrade", "finish"]);
        expect_failure(&refusal, "cannot raise the feature level from 6 to 7");
        expect_failure(&refusal, &format!(" {last} (6)"));
    }

    // Only the leader still runs the previous release. After it is killed, it rejoins an upgraded leader.
    kill_leader(&mut cluster);
    traffic.write_and_verify(&cluster);
    install(cluster.server(&last), None);
    traffic.write_and_verify(&cluster);

    let status = cluster.carrack(&["upgrade", "status"]).expect_output();
    assert!(status.contains("`carrack upgrade finish` raises the datacenter"), "{status}");
    finish(&cluster);
    traffic.write_and_verify(&cluster);
    kill_leader(&mut cluster);
    traffic.write_and_verify(&cluster);

    traffic.expect_nothing_lost(&cluster);
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn all_servers_can_be_downgraded_under_load_until_the_upgrade_is_finished() {
    let released = released::carrack();
    let mut cluster = Cluster::builder(3).flags(&FREQUENT_SNAPSHOTS).program(&released).form();
    let mut traffic = Traffic::start(&cluster);

    install_everywhere(&mut cluster, None);
    traffic.write_and_verify(&cluster);
    wait_for_new_snapshots(&cluster);
    traffic.write_and_verify(&cluster);

    install_everywhere(&mut cluster, Some(&released));
    traffic.write_and_verify(&cluster);

    install_everywhere(&mut cluster, None);
    finish(&cluster);
    traffic.write_and_verify(&cluster);

    // The refusal leaves the data directory usable.
    let follower = cluster.followers().remove(0);
    let server = cluster.server(&follower);
    assert!(server.stop().success(), "{}", server.log_tail());
    server.program = Some(released);
    server.start(Start::Again);
    // The exit code depends on whether the new level is in the snapshot, or only in the log.
    assert!(matches!(server.wait_for_exit().code(), Some(1 | 70)), "{}", server.log_tail());
    assert!(server.log().contains("start a newer"), "{}", server.log_tail());

    server.program = None;
    server.start(Start::Again);
    server.wait_until_ready();
    traffic.write_and_verify(&cluster);

    traffic.expect_nothing_lost(&cluster);
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn leadership_and_snapshots_pass_between_the_releases() {
    let released = &*released::carrack();
    let mut cluster = Cluster::builder(2).flags(&FREQUENT_SNAPSHOTS).program(released).form();
    install(cluster.server("b"), None);

    // These writes make both servers compact their Raft logs, so a new server needs a snapshot.
    for _ in 0..300 {
        write(&cluster, "/v1/acl/token", || json!({}));
    }

    for (leader, newcomer, program) in [("b", "c", Some(released)), ("a", "d", None), ("b", "e", Some(released))] {
        cluster.carrack(&["members", "transfer-leader", leader]).expect_output();
        assert_eq!(cluster.leader(), leader);
        let transfers =
            |cluster: &mut Cluster| cluster.server(leader).log().matches("snapshot transfer completed").count();
        let before = transfers(&mut cluster);
        // `Cluster::add` starts the new server with the binary that is set for `servers[0]`.
        cluster.servers[0].program = program.map(Path::to_owned);
        cluster.add(newcomer);

        wait::until(&format!("{leader} to send a snapshot"), || {
            wait::holds(transfers(&mut cluster) > before, || cluster.server(leader).log_tail())
        });
        cluster.wait_until_all_issue();
        expect_equal(&cluster);
    }
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn the_previous_release_opens_keys_that_this_build_has_encrypted() {
    let released = released::carrack();
    let directory = tempfile::tempdir().unwrap();
    let wrapping_key = write_wrapping_key(&directory.path().join("key"));
    let mut cluster = Cluster::builder(1).program(&released).form();
    let token = cluster.token.clone();
    let server = cluster.server("a");

    server.flags = vec![format!("--wrapping-key={wrapping_key}")];
    for program in [None, Some(&*released)] {
        install(server, program);
        wait_until_resolved_on(server, &token, "keys_not_encrypted");
        assert!(server.data_directory().join("keys/keys.enc").exists());
        wait::until("a certificate", || server.client().with_token(&token).read("/v1/agent/connect/ca/leaf/web"));
    }
}

/// The operator has installed the previous release on older data, and has never run `upgrade finish`.
#[test]
#[ignore = "run by .ci/full upgrade"]
fn the_first_upgraded_server_raises_a_datacenter_from_level_5_to_level_6() {
    let released = released::carrack();
    let directory = tempfile::tempdir().unwrap();
    let archive = fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/stored/three-servers-5.tar.gz")).unwrap();
    tar::Archive::new(GzDecoder::new(&archive[..])).unpack(directory.path()).unwrap();
    let token = fs::read_to_string(directory.path().join("token")).unwrap().trim().to_owned();

    // The stored addresses are stale, so the other servers find the first one through a flag.
    let mut servers = ["a", "b", "c"].map(|name| Server::new(name, directory.path()));
    let first = format!("--server-address={}", servers[0].grpc);
    for server in &mut servers {
        server.flags.push(first.clone());
        server.program = Some(released.clone());
        server.start(Start::Again);
    }

    let wait_until_issuing_at = |servers: &mut [Server], level| {
        for server in servers {
            server.wait_until_ready();
            wait::until("the feature level", || check_level(server, &token, level));
            wait::until("a certificate", || server.client().with_token(&token).read("/v1/agent/connect/ca/leaf/web"));
        }
    };
    wait_until_issuing_at(&mut servers, FeatureLevel(5));

    for program in [None, Some(&*released)] {
        install(&mut servers[2], program);
        wait_until_issuing_at(&mut servers, FeatureLevel::OLDEST);
    }
}

/// The background load, an agent of the build under test, and the writes between the steps of an upgrade.
struct Traffic {
    load: Load,
    agent: Agent,
    /// The secret of each step's token.
    secrets: Vec<String>,
    _directory: TempDir,
}

impl Traffic {
    fn start(cluster: &Cluster) -> Self {
        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        let agent = Agent::join(cluster, "host", directory.path());

        let mut traffic =
            Self { load: Load::start(cluster, CLIENTS), agent, secrets: Vec::new(), _directory: directory };
        traffic.write_and_verify(cluster);
        traffic
    }

    /// Waits for more leaves, writes a policy, a token and an intention, and checks that all servers have the same
    /// state and that the agent accepts the new token.
    fn write_and_verify(&mut self, cluster: &Cluster) {
        let number = self.secrets.len();
        self.load.wait_for_count((number + 1) * CERTIFICATES_PER_STEP);
        self.load.wait_for_one_after(wait::now());

        // Each retry uses a new name, because an attempt with an unknown outcome may have created the policy.
        let mut tries = 0;
        let policy = write(cluster, "/v1/acl/policy", || {
            tries += 1;
            let rules = format!("service \"s{number}\" {{ policy = \"write\" }}");
            json!({ "Name": format!("p{number}-{tries}"), "Rules": rules })
        });
        let token = json!({ "Description": format!("t{number}"), "Policies": [{ "ID": policy["ID"] }] });
        let token = write(cluster, "/v1/acl/token", || token.clone());
        self.secrets.push(tokens::secret(&token).to_owned());
        write(cluster, &intention_path(number), || json!({ "Action": "allow" }));

        expect_equal(cluster);
        self.expect_leaf(number);
    }

    /// Requests a leaf from the agent, which needs both the token and the policy of a step.
    fn expect_leaf(&self, number: usize) {
        let client = self.agent.client().with_token(&self.secrets[number]);
        let leaf =
            wait::until("a leaf from the agent", || client.read(&format!("/v1/agent/connect/ca/leaf/s{number}")));
        assert!(text(&leaf["ServiceURI"]).ends_with(&format!("/svc/s{number}")), "{leaf}");
    }

    /// Stops the load, and checks that each acknowledged write and certificate is in the state and in its log.
    fn expect_nothing_lost(self, cluster: &Cluster) {
        for number in 0..self.secrets.len() {
            let intention = wait::until("the intention", || cluster.client().read(&intention_path(number)));
            assert_eq!(intention["Action"], "allow");
            self.expect_leaf(number);

            let target = format!("intention/s{number} => web");
            let records = cluster.carrack(&["audit", "list", "--format", "json", "--target", &target]).expect_output();
            let records = audit::parse(&records);
            assert!(records.iter().any(|record| record["Actor"]["Type"] == "token"), "{target}: {records:?}");
        }

        let received = self.load.stop();
        for server in &cluster.servers {
            // Both commands verify a hash chain.
            server.carrack(&cluster.token, &["issuance", "export"]).expect_output();
            server.carrack(&cluster.token, &["audit", "verify"]).expect_output();
        }
        for log in cluster.issuance_logs() {
            let recorded = log.by_serial();
            for certificate in &received {
                let found = recorded.get(certificate.serial.as_str());
                assert_eq!(found, Some(&certificate.digest.as_str()), "{}", certificate.serial);
            }
        }
    }
}

fn intention_path(number: usize) -> String {
    format!("/v1/connect/intentions/exact?source=s{number}&destination=web")
}

/// Waits until each server has written another snapshot. The load provides the entries.
fn wait_for_new_snapshots(cluster: &Cluster) {
    for server in &cluster.servers {
        let previous = newest_snapshot(server);
        wait::until(&format!("{} to write a snapshot", server.name), || {
            wait::holds(newest_snapshot(server) > previous, || format!("the newest is {previous:?}"))
        });
    }
}

/// The file names sort by log index. A name with an extension belongs to an incomplete file.
fn newest_snapshot(server: &Server) -> Option<String> {
    let entries = fs::read_dir(server.data_directory().join("snapshots")).expect("failed to list the snapshots");
    let names = entries.map(|entry| entry.expect("failed to read an entry").file_name().to_string_lossy().into_owned());
    names.filter(|name| name.starts_with("snapshot-") && !name.contains('.')).max()
}

/// Sends a PUT request to any server and retries until it succeeds, for example after an election.
#[track_caller]
fn write(cluster: &Cluster, path: &str, mut body: impl FnMut() -> Value) -> Value {
    let client = cluster.any().client().with_token(&cluster.token);
    wait::until(path, || {
        let response = client.send("PUT", path, Some(&body()))?;
        wait::holds(response.status == 200, || format!("{} {}", response.status, response.body))?;
        serde_json::from_str(&response.body).map_err(|error| error.to_string())
    })
}

/// Waits until all servers have caught up and return the same responses.
#[track_caller]
fn expect_equal(cluster: &Cluster) {
    cluster.wait_until_caught_up();
    for path in COMPARED_PATHS {
        wait::until(&format!("every server to return the same response for {path}"), || {
            let responses = cluster.servers.iter().map(|server| {
                let client = server.client().with_token(&cluster.token);
                client.read(path).map(|response| (server.name.clone(), replicated(response)))
            });
            let responses: Vec<(String, Value)> = responses.collect::<Result<_, _>>()?;
            let other = responses.iter().find(|(_, response)| *response != responses[0].1);
            wait::holds(other.is_none(), || format!("{:?} and {other:?}", responses[0]))
        });
    }
}

/// Removes the fields that each server computes for itself, such as reachability and replication lag.
fn replicated(mut response: Value) -> Value {
    for object in response.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
        object.retain(|name, _| {
            !["Reachable", "ReplicationLag", "Role", "AdmittedBy", "KeyEncryption"].contains(&name.as_str())
        });
    }
    response
}

fn kill_leader(cluster: &mut Cluster) {
    let leader = cluster.leader();
    cluster.server(&leader).kill();
    cluster.leader();
    let server = cluster.server(&leader);
    server.start(Start::Again);
    server.wait_until_ready();
}
