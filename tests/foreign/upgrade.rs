//! Upgrades from the released builds, and datacenters whose servers run different releases.

mod port_intentions;
mod queries;

use std::path::Path;

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    command::CommandResult,
    discovery::Datacenter,
    key_encryption::write_wrapping_key,
    load::Load,
    oidc::MockProvider,
    ports::free_address,
    released::{self, Release},
    renewal::Renewal,
    revocation::{EnforcingAgent, revoke_new_leaf},
    server::{Server, Start},
    status::wait_until_resolved_on,
    tokens, wait,
};
use serde_json::{Value, json};

use crate::envoy::{get, http_program};

const CLIENTS: usize = 4;
/// The number of certificates to issue between two steps of the upgrade.
const CERTIFICATES_PER_STEP: usize = 200;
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
fn level_5_servers_are_upgraded_under_load_and_can_be_downgraded_until_the_level_is_raised() {
    upgrade_under_load(released::LEVEL_5);
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn level_4_servers_are_upgraded_under_load_and_can_be_downgraded_until_the_level_is_raised() {
    upgrade_under_load(released::LEVEL_4);
}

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
fn leadership_and_snapshots_pass_to_and_from_level_5_servers() {
    exchange_leadership_and_snapshots(released::LEVEL_5);
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn leadership_and_snapshots_pass_to_and_from_level_4_servers() {
    exchange_leadership_and_snapshots(released::LEVEL_4);
}

/// That release has an older version of openraft.
#[test]
#[ignore = "run by .ci/full upgrade"]
fn leadership_and_snapshots_pass_to_and_from_level_3_servers() {
    exchange_leadership_and_snapshots(released::LEVEL_3);
}

fn exchange_leadership_and_snapshots(release: Release) {
    let released = &*release.carrack();
    let mut cluster = Cluster::builder(2).program(released).form();
    for (server, program) in cluster.servers.iter_mut().zip([Some(released), None]) {
        server.flags.extend(["--raft-snapshot-threshold", "100", "--raft-trailing-logs", "10"].map(str::to_owned));
        install(server, program);
    }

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
fn the_released_binary_opens_a_directory_until_its_keys_are_encrypted() {
    let released = &*released::LEVEL_3.carrack();
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::builder(1).program(released).form();
    let key = write_wrapping_key(&directory.path().join("key"));
    let token = cluster.token.clone();
    let server = cluster.server("a");

    let flag = vec![format!("--wrapping-key={key}")];
    for (flags, program) in [(flag.clone(), None), (Vec::new(), Some(released)), (flag, None)] {
        server.flags = flags;
        install(server, program);
    }

    wait::until("the upgrade to finish", || server.carrack(&token, &["upgrade", "finish"]).output_or_reason());
    wait_until_resolved_on(server, &token, "keys_not_encrypted");

    assert!(server.stop().success());
    (server.flags, server.program) = (Vec::new(), Some(released.into()));
    server.start(Start::Again);
    assert_eq!(server.wait_for_exit().code(), Some(1));
    assert!(server.log().contains("has format version 2, but this version of carrack"), "{}", server.log_tail());
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn a_level_5_server_opens_keys_that_this_build_has_encrypted() {
    downgrade_with_encrypted_keys(released::LEVEL_5);
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn a_level_4_server_opens_keys_that_this_build_has_encrypted() {
    downgrade_with_encrypted_keys(released::LEVEL_4);
}

fn downgrade_with_encrypted_keys(release: Release) {
    let released = release.carrack();
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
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

#[test]
#[ignore = "run by .ci/full upgrade"]
fn revocations_reach_old_and_new_agents_and_deltas_start_at_level_5() {
    let released = released::LEVEL_4.carrack();
    let mut cluster = Cluster::builder(1).program(&released).form();
    let old_agent = EnforcingAgent::start(&cluster, "old", Some(&released));
    let new_agent = EnforcingAgent::start(&cluster, "new", None);

    // The first revocation of each step may arrive in a complete list.
    let mut revoked = Vec::new();
    let mut revoke_twice = |cluster: &Cluster| {
        for _ in 0..2 {
            revoked.push(revoke_new_leaf(cluster, &format!("stolen-{}", revoked.len())));
            for leaf in revoked.iter().rev() {
                old_agent.wait_until_revoked(leaf);
                new_agent.wait_until_revoked(leaf);
            }
        }
    };

    revoke_twice(&cluster);
    install(cluster.server("a"), None);
    revoke_twice(&cluster);
    assert_eq!(new_agent.delta_counts(), [0; 3], "a server sent deltas below feature level 5");

    // Both streams stay open while the level rises.
    wait::until("the upgrade to finish", || finish(&cluster).output_or_reason());
    revoke_twice(&cluster);

    let counts = new_agent.delta_counts();
    assert!(matches!(counts, [(1..), (1..), 0]), "expected deltas of both lists and no fallback: {counts:?}");
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn a_level_5_agent_keeps_its_registrations_through_an_upgrade_and_a_downgrade() {
    let released = released::LEVEL_5.carrack();
    let mut cluster = Cluster::builder(1).program(&released).form();
    install(cluster.server("a"), None);
    wait::until("the upgrade to finish", || finish(&cluster).output_or_reason());

    let directory = tempfile::tempdir().unwrap();
    let mut agent = Agent::new("host", directory.path());
    let join_token = cluster.agent_token("host");
    let client = agent.client().with_token(&cluster.token);
    let mut registered = Vec::new();

    for (id, program) in [("web-1", Some(&released)), ("web-2", None), ("web-3", Some(&released))] {
        agent.program = program.cloned();
        agent.start(Some(&join_token));
        agent.wait_until_ready();

        let service = json!({ "ID": id, "Name": "web", "Port": 8080, "Check": { "TTL": "1h" } });
        wait::until("the registration", || {
            let response = client.send("PUT", "/v1/agent/service/register", Some(&service))?;
            wait::holds(response.status == 200, || response.body)
        });
        registered.push(id);

        // Each report replaces all instances of the agent, so the catalog would lose an unreadable registration.
        wait::until("the catalog to list every instance", || {
            let instances = client.read("/v1/catalog/service/web")?;
            let ids = instances.as_array().into_iter().flatten().map(|instance| &instance["ServiceID"]);
            wait::holds(ids.eq(&registered), || instances.to_string())
        });
        assert!(agent.stop(), "{}", agent.log());
    }
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn http_rules_deny_every_connection_while_the_agent_is_at_level_5() {
    let datacenter = Datacenter::form();
    let mut host = datacenter.add_host("n1", &["api", "web"]);
    let restart_agent = |agent: &mut Agent, program| {
        assert!(agent.stop(), "{}", agent.log());
        agent.program = program;
        agent.start(None);
    };
    restart_agent(&mut host.agent, Some(released::LEVEL_5.carrack()));

    let application = http_program(free_address(), "hello");
    let [inbound, upstream] = [(); 2].map(|()| free_address());
    let flags = format!("--listen {inbound} --to {application} --http-port {}", application.port());
    let web = host.start_proxy("web", &flags);
    let _api = host.start_proxy("api", &format!("--upstream web={upstream}@{inbound}"));
    wait::until("a plain intention to allow the request", || get(upstream));

    let rules = host.directory.path().join("rules.json");
    std::fs::write(&rules, json!([{ "Action": "allow", "HTTP": { "PathPrefix": "/" } }]).to_string()).unwrap();
    datacenter.run(&format!("intention create --permissions {} api web", rules.display()));
    wait::until("the proxy to explain its denial", || {
        wait::holds(get(upstream).is_err() && web.log().contains("upgrade the agent"), || web.log())
    });

    restart_agent(&mut host.agent, None);
    wait::until("the rules to allow the request", || get(upstream));
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn a_level_5_server_tracks_a_program_whose_files_this_build_writes() {
    let cluster = Cluster::builder(1).program(&released::LEVEL_5.carrack()).form();
    let directory = tempfile::tempdir().unwrap();
    let renewal = Renewal::start(&cluster, "web", &directory.path().join("web"), &[]);

    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let party = format!("service/default/web/{host}/files:{}", renewal.directory.display());

    wait::until("the server to record the program", || {
        cluster.carrack(&["ca", "dismiss", "--party", &party, "--plan"]).output_or_reason()
    });
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn an_offboarding_finds_a_level_5_sign_in_and_counts_the_tokens_that_it_created() {
    let mut cluster = Cluster::builder(1).program(&released::LEVEL_5.carrack()).form();
    let provider = MockProvider::start();
    provider.admit_administrators(&cluster);

    let alice = provider.sign_in_as(&cluster, json!({ "sub": "1", "email": "alice@example.com", "groups": [] }));
    let earlier = tokens::create(&alice, &json!({}));

    let offboard = ["acl", "offboard", "alice@example.com", "--format", "json"];
    install(&mut cluster.servers[0], None);
    assert!(cluster.carrack(&offboard).errors.contains("feature level"));

    wait::until("the upgrade to finish", || finish(&cluster).output_or_reason());
    wait::until("the sign-in to have a creator", || {
        wait::holds(alice.read("/v1/acl/token/self")?["Creator"]["Issuer"] == *provider.issuer, String::new)
    });
    let later = tokens::create(&alice, &json!({}));

    let result = cluster.carrack(&offboard).expect_json();
    assert_eq!([&result["Person"]["TokenCount"], &result["TokensWithoutCreator"]], [2, 2], "{result}");

    let is_valid = |token| alice.with_token(tokens::secret(token)).read("/v1/acl/token/self").is_ok();
    assert_eq!([&earlier, &later].map(is_valid), [true, false]);
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn a_promoted_datacenter_reattaches_to_a_level_2_primary() {
    let mut primary = Cluster::builder(1).program(&released::LEVEL_2.carrack()).form();
    let mut promoted = Cluster::builder(1).secondary("dc2", &primary).form();

    primary.kill_all();
    promoted.carrack(&["federation", "promote"]).expect_output();
    primary.servers[0].start(Start::Again);
    primary.servers[0].wait_until_ready();

    primary.carrack(&["federation", "remove", "dc2"]).expect_output();
    let federation_token = primary.federation_token("dc2");
    promoted.servers[0].kill();
    promoted.servers[0].start(Start::Reattach(&federation_token));

    write(&primary, "/v1/acl/policy", || json!({ "Name": "later" }));
    wait::until("the policy to replicate", || promoted.client().read("/v1/acl/policy/name/later"));
}

/// Upgrades five servers one at a time, while an agent and clients use them.
fn upgrade_under_load(release: Release) {
    let released = &*release.carrack();
    let mut cluster = Cluster::builder(5).program(released).form();
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut agent = Agent::new("host", directory.path());
    agent.start(Some(&cluster.agent_token("host")));
    agent.wait_until_ready();
    let mut traffic = Traffic { load: Load::start(&cluster, CLIENTS), written: 0, received: 0 };
    traffic.write_and_verify(&cluster, &agent);

    // Upgrade the followers first, as `carrack upgrade status` advises. The test also kills the leader partway through,
    // to force an election.
    let leader = cluster.leader();
    let mut names: Vec<String> = cluster.servers.iter().map(|server| server.name.clone()).collect();
    names.sort_by_key(|name| *name == leader);
    let downgraded = names[1].clone();
    let last = names[4].clone();

    for name in &names[..4] {
        install(cluster.server(name), None);
        traffic.write_and_verify(&cluster, &agent);
        expect_refused(&finish(&cluster), &last, release);
    }

    for program in [Some(released), None] {
        install(cluster.server(&downgraded), program);
        traffic.write_and_verify(&cluster, &agent);
    }

    // Only the leader still runs the old build. After it is killed, it rejoins a leader that runs the new build.
    kill_leader(&mut cluster);
    traffic.write_and_verify(&cluster, &agent);
    install(cluster.server(&last), None);
    traffic.write_and_verify(&cluster, &agent);

    let status = cluster.carrack(&["upgrade", "status"]).expect_output();
    assert!(status.contains("`carrack upgrade finish` raises the datacenter"), "{status}");
    cluster.carrack(&["upgrade", "finish"]).expect_output();
    let levels = upgrade(&cluster);
    assert_eq!(levels["FeatureLevel"], levels["NewestFeatureLevel"], "{levels}");
    traffic.write_and_verify(&cluster, &agent);
    kill_leader(&mut cluster);
    traffic.write_and_verify(&cluster, &agent);

    expect_audited(&cluster, traffic.written, release);

    let received = traffic.load.stop();
    for server in &cluster.servers {
        // The export verifies the hash chain of every record.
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

/// The background load and the writes that run during the upgrade.
struct Traffic {
    load: Load,
    written: usize,
    received: usize,
}

impl Traffic {
    /// Waits for more leaves, writes a policy, a token and an intention, and checks that all servers have the same
    /// state and that the agent accepts the new token.
    fn write_and_verify(&mut self, cluster: &Cluster, agent: &Agent) {
        self.received += CERTIFICATES_PER_STEP;
        self.load.wait_for_count(self.received);
        self.written += 1;
        let number = self.written;

        // Each retry uses a new name, because an attempt with an unknown outcome may have created the policy.
        let mut tries = 0;
        let policy = write(cluster, "/v1/acl/policy", || {
            tries += 1;
            let rules = format!("service \"s{number}\" {{ policy = \"write\" }}");
            json!({ "Name": format!("p{number}-{tries}"), "Rules": rules })
        });
        let token = json!({ "Description": format!("t{number}"), "Policies": [{ "ID": policy["ID"] }] });
        let token = write(cluster, "/v1/acl/token", || token.clone());
        let secret = token["SecretID"].as_str().expect("the token has no SecretID").to_owned();
        let intention = format!("/v1/connect/intentions/exact?source=s{number}&destination=web");
        write(cluster, &intention, || json!({ "Action": "allow" }));
        expect_equal(cluster);

        // The agent issues a leaf for the token that was just created.
        let leaf = format!("/v1/agent/connect/ca/leaf/s{number}");
        let leaf = wait::until("a leaf from the agent", || agent.client().with_token(&secret).read(&leaf));
        assert!(leaf["ServiceURI"].as_str().is_some_and(|uri| uri.ends_with(&format!("/svc/s{number}"))), "{leaf}");
    }
}

/// Checks that the audit log names the actor of a write before and after the feature level was raised.
fn expect_audited(cluster: &Cluster, last: usize, release: Release) {
    let list = |flags: &[&str]| -> Vec<Value> {
        let lines = cluster.carrack(&[&["audit", "list", "--format", "json"], flags].concat()).expect_output();
        lines.lines().map(|line| serde_json::from_str(line).expect("a line of `audit list` is not JSON")).collect()
    };
    let change = |number: usize| list(&["--target", &format!("intention/s{number} => web")]).remove(0);

    assert_eq!(change(last)["Actor"]["Type"], "token");
    let earlier = change(last - 2);
    let requests = list(&["--actor", "token", "--action", "intention"]);
    // Raft log entries record who made the write only at feature level 3 and later.
    let actor = if release.level < 3 { "unknown" } else { "token" };
    assert_eq!([&earlier["Actor"]["Type"], &earlier["Changes"][0]["New"]["Action"]], [actor, "allow"]);
    assert!(requests.iter().any(|request| request["Index"] == earlier["Index"]), "{earlier} {requests:?}");
    cluster.carrack(&["audit", "verify"]).expect_output();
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

/// Restarts a server with another build. `None` selects the build under test.
#[track_caller]
fn install(server: &mut Server, program: Option<&Path>) {
    assert!(server.stop().success(), "{} did not exit cleanly\n{}", server.name, server.log_tail());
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

/// Runs `carrack upgrade finish` against the first server that runs the build under test.
fn finish(cluster: &Cluster) -> CommandResult {
    let new = cluster.servers.iter().find(|server| server.program.is_none()).expect("no server has been upgraded");
    new.carrack(&cluster.token, &["upgrade", "finish"])
}

#[track_caller]
fn expect_refused(finish: &CommandResult, older: &str, Release { level, .. }: Release) {
    assert_eq!(finish.code, Some(1), "{finish:?}");
    assert!(finish.errors.contains(&format!("cannot raise the feature level from {level} to")), "{finish:?}");
    assert!(finish.errors.contains(&format!(" {older} ({level})")), "{finish:?}");
}
