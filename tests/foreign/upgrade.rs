//! Upgrades from the released builds, and datacenters whose servers run different releases.

use std::path::Path;

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    command::Ended,
    load::Load,
    released::{self, Release},
    server::{Server, Start},
    wait,
};
use serde_json::{Value, json};

const CLIENTS: usize = 4;
/// Certificates that are issued between two steps, while servers of both builds run.
const RECEIVED_BETWEEN: usize = 200;
/// What every server must answer alike.
const ANSWERS: [&str; 6] = [
    "/v1/acl/tokens?stale",
    "/v1/acl/policies?stale",
    "/v1/connect/ca/roots?stale",
    "/v1/connect/intentions?stale",
    "/v1/carrack/members?stale",
    "/v1/carrack/revocations?stale",
];

#[test]
#[ignore = "run by .ci/full upgrade"]
fn level_3_servers_are_upgraded_under_load_and_can_be_downgraded_until_the_level_is_raised() {
    upgrade_under_load(released::LEVEL_3);
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn level_2_servers_are_upgraded_under_load_and_can_be_downgraded_until_the_level_is_raised() {
    upgrade_under_load(released::LEVEL_2);
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn leadership_and_snapshots_pass_between_releases_in_both_directions() {
    let released = &*released::LEVEL_3.carrack();
    let mut cluster = Cluster::form_of(released, 2);
    for (server, program) in cluster.servers.iter_mut().zip([Some(released), None]) {
        server.flags.extend(["--raft-snapshot-threshold", "100", "--raft-trailing-logs", "10"].map(str::to_owned));
        install(server, program);
    }
    // Both servers purge the start of their logs meanwhile, so a new server needs a snapshot.
    for _ in 0..300 {
        write(&cluster, "/v1/acl/token", || json!({}));
    }
    for (leader, newcomer, program) in [("b", "c", Some(released)), ("a", "d", None), ("b", "e", Some(released))] {
        cluster.carrack(&["members", "transfer-leader", leader]).expect_output();
        assert_eq!(cluster.leader(), leader);
        let transfers =
            |cluster: &mut Cluster| cluster.server(leader).log().matches("snapshot transfer completed").count();
        let before = transfers(&mut cluster);
        // A new server runs the program that is set for the first one.
        cluster.servers[0].program = program.map(Path::to_owned);
        cluster.add(newcomer);
        wait::until(&format!("{leader} to send a snapshot"), || {
            wait::holds(transfers(&mut cluster) > before, || cluster.server(leader).log_tail())
        });
        cluster.wait_until_all_issue();
        expect_equal(&cluster);
    }
}

/// Upgrades five servers one at a time, while an agent and clients use them.
fn upgrade_under_load(release: Release) {
    let released = &*release.carrack();
    let mut cluster = Cluster::form_of(released, 5);
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let mut agent = Agent::new("host", directory.path());
    agent.start(Some(&cluster.agent_token("host")));
    agent.wait_until_ready();
    let mut story = Story { load: Load::start(&cluster, CLIENTS), written: 0, received: 0 };
    story.go_on(&cluster, &agent);

    // Followers first, as `carrack upgrade status` advises; the leader falls in the middle all the same.
    let leader = cluster.leader();
    let mut names: Vec<String> = cluster.servers.iter().map(|server| server.name.clone()).collect();
    names.sort_by_key(|name| *name == leader);
    let (there_and_back, last) = (names[1].clone(), names[4].clone());
    for name in &names[..4] {
        install(cluster.server(name), None);
        story.go_on(&cluster, &agent);
        expect_refused(&finish(&cluster), &last, release);
    }
    for program in [Some(released), None] {
        install(cluster.server(&there_and_back), program);
        story.go_on(&cluster, &agent);
    }
    // The leader is one of the new build now; one of the old build follows it, and led before.
    kill_leader(&mut cluster);
    story.go_on(&cluster, &agent);
    install(cluster.server(&last), None);
    story.go_on(&cluster, &agent);

    let status = cluster.carrack(&["upgrade", "status"]).expect_output();
    assert!(status.contains("`carrack upgrade finish` raises the datacenter"), "{status}");
    cluster.carrack(&["upgrade", "finish"]).expect_output();
    let shown = upgrade(&cluster);
    assert_eq!(shown["FeatureLevel"], shown["NewestFeatureLevel"], "{shown}");
    story.go_on(&cluster, &agent);
    kill_leader(&mut cluster);
    story.go_on(&cluster, &agent);

    expect_audited(&cluster, story.written, release);

    let received = story.load.stop();
    for server in &cluster.servers {
        // It checks the hash chain through every record.
        server.carrack(&cluster.token, &["issuance", "export"]).expect_output();
    }
    for log in cluster.issuance_logs() {
        let recorded = log.by_serial();
        for certificate in &received {
            let found = recorded.get(certificate.serial.as_str());
            assert_eq!(found, Some(&certificate.digest.as_str()), "{}", certificate.serial);
        }
    }
}

/// What happens all the time beside the upgrade.
struct Story {
    load: Load,
    written: usize,
    received: usize,
}

impl Story {
    /// Writes one of each kind, waits for more leaves, and compares what all servers and the agent answer.
    fn go_on(&mut self, cluster: &Cluster, agent: &Agent) {
        self.received += RECEIVED_BETWEEN;
        self.load.wait_for_count(self.received);
        self.written += 1;
        let number = self.written;
        // A write whose outcome is unknown is made again: the name of a policy is taken then.
        let mut tries = 0;
        let policy = write(cluster, "/v1/acl/policy", || {
            tries += 1;
            let rules = format!("service \"s{number}\" {{ policy = \"write\" }}");
            json!({ "Name": format!("p{number}-{tries}"), "Rules": rules })
        });
        let token = json!({ "Description": format!("t{number}"), "Policies": [{ "ID": policy["ID"] }] });
        let token = write(cluster, "/v1/acl/token", || token.clone());
        let secret = token["SecretID"].as_str().expect("a secret").to_owned();
        let intention = format!("/v1/connect/intentions/exact?source=s{number}&destination=web");
        write(cluster, &intention, || json!({ "Action": "allow" }));
        expect_equal(cluster);
        // A token that was just made has its leaf from the agent.
        let leaf = format!("/v1/agent/connect/ca/leaf/s{number}");
        let leaf = wait::until("a leaf from the agent", || agent.client().with_token(&secret).read(&leaf));
        assert!(leaf["ServiceURI"].as_str().is_some_and(|uri| uri.ends_with(&format!("/svc/s{number}"))), "{leaf}");
    }
}

/// Checks that the audit log names the actor of a write before and after the feature level was raised.
fn expect_audited(cluster: &Cluster, last: usize, release: Release) {
    let list = |flags: &[&str]| -> Vec<Value> {
        let lines = cluster.carrack(&[&["audit", "list", "--format", "json"], flags].concat()).expect_output();
        lines.lines().map(|line| serde_json::from_str(line).expect("each line is JSON")).collect()
    };
    let change = |number: usize| list(&["--target", &format!("intention/s{number} => web")]).remove(0);
    assert_eq!(change(last)["Actor"]["Type"], "token");
    let (earlier, requests) = (change(last - 2), list(&["--actor", "token", "--action", "intention"]));
    // Log entries carry their actor from feature level 3.
    let actor = if release.level < 3 { "unknown" } else { "token" };
    assert_eq!([&earlier["Actor"]["Type"], &earlier["Changes"][0]["New"]["Action"]], [actor, "allow"]);
    assert!(requests.iter().any(|request| request["Index"] == earlier["Index"]), "{earlier} {requests:?}");
    cluster.carrack(&["audit", "verify"]).expect_output();
}

/// Writes by any server, again while no server leads.
#[track_caller]
fn write(cluster: &Cluster, path: &str, mut body: impl FnMut() -> Value) -> Value {
    let client = cluster.any().client().with_token(&cluster.token);
    wait::until(path, || {
        let answer = client.send("PUT", path, Some(&body()))?;
        wait::holds(answer.status == 200, || format!("{} {}", answer.status, answer.body))?;
        serde_json::from_str(&answer.body).map_err(|error| error.to_string())
    })
}

/// Every server answers the same, once all have applied the same.
#[track_caller]
fn expect_equal(cluster: &Cluster) {
    cluster.wait_until_caught_up();
    for path in ANSWERS {
        wait::until(&format!("every server to give the same answer to {path}"), || {
            let answers = cluster.servers.iter().map(|server| {
                let client = server.client().with_token(&cluster.token);
                client.read(path).map(|answer| (server.name.clone(), replicated(answer)))
            });
            let answers: Vec<(String, Value)> = answers.collect::<Result<_, _>>()?;
            let other = answers.iter().find(|(_, answer)| *answer != answers[0].1);
            wait::holds(other.is_none(), || format!("{:?} and {other:?}", answers[0]))
        });
    }
}

/// Removes the fields that each server computes for itself, such as reachability and replication lag.
fn replicated(mut answer: Value) -> Value {
    for object in answer.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
        object.retain(|name, _| !["Reachable", "ReplicationLag", "Role", "AdmittedBy"].contains(&name.as_str()));
    }
    answer
}

/// Stops a server and starts it again with another build; `None`: the one under test.
#[track_caller]
fn install(server: &mut Server, program: Option<&Path>) {
    assert!(server.stop().success(), "{} did not stop well\n{}", server.name, server.log_tail());
    server.program = program.map(Path::to_owned);
    server.start(Start::Again);
    server.wait_until_ready();
}

fn kill_leader(cluster: &mut Cluster) {
    let leader = cluster.leader();
    cluster.server(&leader).kill();
    cluster.leader();
    let server = cluster.server(&leader);
    server.start(Start::Again);
    server.wait_until_ready();
}

fn upgrade(cluster: &Cluster) -> Value {
    cluster.carrack(&["upgrade", "status", "--format", "json"]).expect_json()
}

/// Asks the first server of the build under test.
fn finish(cluster: &Cluster) -> Ended {
    let new = cluster.servers.iter().find(|server| server.program.is_none()).expect("one was upgraded");
    new.carrack(&cluster.token, &["upgrade", "finish"])
}

#[track_caller]
fn expect_refused(finish: &Ended, older: &str, Release { level, .. }: Release) {
    assert_eq!(finish.code, Some(1), "{finish:?}");
    assert!(finish.errors.contains(&format!("cannot raise the feature level from {level} to")), "{finish:?}");
    assert!(finish.errors.contains(&format!(" {older} ({level})")), "{finish:?}");
}
