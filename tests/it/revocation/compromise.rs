//! Revoking a compromised server revokes its issuers, removes it from the cluster, and replaces every root whose key it
//! held.

use carrack_authority::key::Der;
use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    http::Http,
    leaf::expect_leaf,
    roots::{self, BUNDLE, ROOTS, leads_to, wait_for_leaf_under},
    rotation::{ca_status, rotate, wait_until_over},
    stall::{self, Stalled},
    wait,
    wan::Wan,
};
use serde_json::Value;
use tempfile::TempDir;

const SERVER_REVOCATION: &str = "/v1/carrack/ca/server-revocation";

/// Waits for the rotation caused by a compromised server to finish, and returns its ID. The leader starts this rotation
/// automatically, and it can finish within half a second. `ca revoke` reports the ID only while it runs.
#[track_caller]
fn wait_for_compromise_rotation(cluster: &Cluster) -> u64 {
    wait::until("the rotation after the compromise to finish", || {
        let status = ca_status(cluster.any(), &cluster.token)?;
        let last = &status["LastRotation"];
        let is_finished = last["Cause"] == "a server is compromised" && last["Phase"] == "finished";
        last["ID"].as_u64().filter(|_| is_finished).ok_or_else(|| status.to_string())
    })
}

/// Waits until the trust bundle contains a single root, which is not in `gone`. Returns that root.
#[track_caller]
fn wait_for_bundle_without(client: &Http, gone: &[&Der]) -> Der {
    wait::until("the old roots to leave the trust bundle", || match &roots::certificates(client, ROOTS)[..] {
        [(true, root)] if !gone.contains(&root) => Ok(root.clone()),
        bundle => Err(format!("{} roots", bundle.len())),
    })
}

/// Removes server `b`. On a slow machine the command can time out before the removal completes, so it is retried. It
/// uses the node ID, because a removed server can no longer be found by name.
#[track_caller]
fn remove_second(cluster: &Cluster) {
    wait::until("the removal of the server", || cluster.carrack(&["members", "remove", "2"]).output_or_reason());
}

/// An attacker who controls a server has its issuer key and, in the primary datacenter, the root key.
#[test]
fn a_compromised_server_is_revoked_removed_and_its_root_leaves_the_bundle() {
    stall::repeat(revoke_a_compromised_server);
}

fn revoke_a_compromised_server() -> Result<(), Stalled> {
    let cluster = Cluster::form(3);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let agent = Agent::join(&cluster, "n1", directory.path());
    let client = agent.client().with_token(&cluster.token);
    let before: Vec<Value> = (0..6).map(|number| expect_leaf(&client, &format!("service-{number}"))).collect();
    let [(true, former)] = &roots::certificates(&client, ROOTS)[..] else { panic!("expected one active root") };

    let unknown = cluster.any().command(&cluster.token, &["ca", "revoke", "--server", "nobody"]).run();
    assert_eq!(unknown.code, Some(2), "{}", unknown.errors);
    assert!(unknown.errors.contains("has this name or ID"), "{}", unknown.errors);
    let elsewhere = cluster.any().command(&cluster.token, &["ca", "revoke", "--server", "dc9/3"]).run();
    assert!(elsewhere.errors.contains("there is no datacenter `dc9`"), "{}", elsewhere.errors);

    let arguments = ["ca", "revoke", "--server", "b", "--reason", "stolen", "--format", "json"];
    // On a slow machine `ca revoke` can time out before the server is removed. It is idempotent, so retry it.
    let revoked = wait::until("the removal of the server", || {
        let result = cluster.any().command(&cluster.token, &arguments).run();
        wait::holds(!result.errors.contains("is not removed yet"), || result.errors.clone())
            .map(|()| result.expect_json())
    });

    let members = cluster.carrack(&["members", "list", "--format", "json"]).expect_json();
    assert!(members.as_array().is_some_and(|all| all.iter().all(|member| member["NodeName"] != "b")), "{members}");
    let issuers = cluster.carrack(&["ca", "revoked", "--format", "json"]).expect_json();
    // The revocation record is deleted together with its root. On a slow machine that may already have happened.
    let is_root_removed = || roots::certificates(&cluster.client(), BUNDLE).iter().all(|(_, root)| root != former);
    stall::check(wait::holds(issuers[0]["Reason"] == "stolen", || issuers.to_string()), is_root_removed)?;

    let id = wait_for_compromise_rotation(&cluster);
    assert!(
        revoked["Rotation"].is_null() || revoked["Rotation"] == id,
        "expected no rotation or rotation {id} in {revoked}"
    );
    let new = &wait_for_bundle_without(&client, &[former]);
    for (number, before) in before.iter().enumerate() {
        let leaf = expect_leaf(&client, &format!("service-{number}"));
        assert!(leads_to(&leaf, new) && !leads_to(&leaf, former), "expected the leaf to chain only to the new root");
        assert!(!leads_to(before, new));
    }

    let again = cluster.carrack(&["ca", "revoke", "--server", "dc1/2", "--format", "json"]).expect_json();
    assert_eq!((&again["Rotation"], &again["IsMember"]), (&Value::Null, &false.into()), "{again}");

    Ok(())
}

/// The root key is sealed to a server when it is admitted, and stays on its disk even if the server has no issuer.
#[test]
fn revoking_a_server_without_an_issuer_still_rotates_the_root() {
    let wan = Wan::new(std::time::Duration::from_millis(5));
    let mut primary = Cluster::builder(1).wan(&wan).form();
    let _secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let client = primary.client();
    let [(true, former)] = &roots::certificates(&client, BUNDLE)[..] else { panic!("expected one active root") };
    primary.carrack(&["ca", "halt"]).expect_output();
    primary.start_joining("b");
    primary.wait_until_voting("b");
    remove_second(&primary);
    primary.carrack(&["ca", "unhalt"]).expect_output();

    // The unreachable secondary blocks the root rotation, so both `ca revoke` commands find it still running.
    wan.cut();
    let revoke = || primary.carrack(&["ca", "revoke", "--server", "b", "--format", "json"]).expect_json();
    let first = revoke();
    let again = revoke();
    assert_eq!(first["Issuers"], serde_json::json!([]), "{first}");
    assert!(first["Rotation"].is_u64() && again["Rotation"] == first["Rotation"], "{first} {again}");

    wan.heal();
    assert_eq!(first["Rotation"], wait_for_compromise_rotation(&primary));
    wait_for_bundle_without(&client, &[former]);
    assert_eq!(
        revoke()["Rotation"],
        Value::Null,
        "expected no rotation, because the server never held the new root key"
    );
}

/// A retired root stays in the bundle until its last leaf expires. Its key stays sealed to the servers for a rollback.
#[test]
fn the_retired_roots_of_a_compromised_server_leave_the_bundle_too() {
    let cluster = Cluster::form(2);
    let client = cluster.client();
    let [(true, first)] = &roots::certificates(&client, BUNDLE)[..] else { panic!("expected one active root") };
    expect_leaf(&client, "web");
    let id = rotate(&cluster, &[]);
    assert_eq!(wait_until_over(&cluster, id), "finished");
    let (_, second) = roots::certificates(&client, BUNDLE)
        .into_iter()
        .find(|(is_active, _)| *is_active)
        .expect("the trust bundle has no active root");
    wait_for_leaf_under(&client, "web", &second);
    assert_eq!(
        roots::certificates(&client, BUNDLE).len(),
        2,
        "expected the retired root to stay while its leaf is unexpired"
    );

    remove_second(&cluster);
    // The leader and these commands race to replace the server CA root. Only one replaces it, and no command may fail.
    let commands = [(); 4].map(|()| cluster.any().command(&cluster.token, &["ca", "revoke", "--server", "b"]));
    std::thread::scope(|scope| {
        for command in commands {
            scope.spawn(|| command.run().expect_output());
        }
    });

    let third = wait_for_bundle_without(&client, &[first, &second]);
    assert!(leads_to(&wait_for_leaf_under(&client, "web", &third), &third));
}

/// The secondary's leader removes the server and replaces its server CA, although no client addresses that datacenter.
#[test]
fn a_compromised_server_of_a_secondary_is_revoked_from_the_primary_by_its_name() {
    let wan = Wan::new(std::time::Duration::from_millis(5));
    let primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(2).secondary("dc2", &primary).form();
    let client = secondary.client();
    let [(true, former)] = &roots::certificates(&client, BUNDLE)[..] else { panic!("expected one active root") };
    let server_ca = || ca_status(secondary.any(), &secondary.token).map(|status| status["ServerRoots"].to_string());
    let former_server_ca =
        ca_status(secondary.any(), &secondary.token).expect("failed to read the server's status")["ServerRoots"][0]["ID"]
            .to_string();

    // A server name is looked up only in the given datacenter, and only the secondary has a server `b`.
    let by_name = serde_json::json!({ "Datacenter": "dc1", "NodeName": "b" });
    let refused = primary.client().send("PUT", SERVER_REVOCATION, Some(&by_name));
    assert_eq!(refused.as_ref().map(|response| response.status).ok(), Some(404), "{refused:?}");

    let by_name = serde_json::json!({ "Datacenter": "dc2", "NodeName": "b" });
    let first = primary.client().send("PUT", SERVER_REVOCATION, Some(&by_name));
    let first = first.expect("the HTTP request failed").json();
    assert_eq!((&first["NodeID"], first["Issuers"].as_array().map(Vec::len)), (&2.into(), Some(1)), "{first}");

    wait::until("the secondary to replace its server CA", || {
        let roots = server_ca()?;
        wait::holds(!roots.contains(&former_server_ca), || roots.clone())
    });
    let members = secondary.carrack(&["members", "list", "--format", "json"]).expect_json();
    assert_eq!(members.as_array().map(Vec::len), Some(1), "{members}");

    wait_for_compromise_rotation(&primary);
    let last = primary.carrack(&["ca", "revoke", "--server", "dc2/2", "--format", "json"]).expect_json();
    assert_eq!((&last["IsMember"], &last["Rotation"]), (&false.into(), &Value::Null), "{last}");
    for cluster in [&primary, &secondary] {
        wait_for_bundle_without(&cluster.client(), &[former]);
    }

    let output = secondary.carrack(&["ca", "revoke", "--server", "2"]).expect_output();
    assert!(output.contains("The servers' own CA is replaced"), "{output}");
}

/// CLI processes start too far apart to race reliably, so this test releases HTTP requests from a barrier.
#[test]
fn concurrent_server_ca_rotations_after_a_removal_create_one_root_and_all_succeed() {
    const CLIENTS: usize = 16;
    let cluster = Cluster::form(2);
    remove_second(&cluster);

    let barrier = std::sync::Barrier::new(CLIENTS);
    let body = serde_json::json!({ "RemovedNodeID": 2 });
    let clients = [(); CLIENTS].map(|()| cluster.client());
    let request_rotation = |client: Http| {
        barrier.wait();
        let response =
            client.send("PUT", "/v1/carrack/ca/server-ca-rotation", Some(&body)).expect("the HTTP request failed");
        assert_eq!(response.status, 200, "{}", response.body);
        response.json()
    };

    let responses = std::thread::scope(|scope| {
        clients
            .map(|client| scope.spawn(|| request_rotation(client)))
            .map(|thread| thread.join().expect("the request's thread panicked"))
    });

    assert_eq!(responses.iter().filter(|response| response["IsNew"] == true).count(), 1, "{responses:?}");
    assert!(responses.iter().all(|response| response["RootID"] == responses[0]["RootID"]), "{responses:?}");
}
