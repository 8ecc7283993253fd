//! Tests that a root rotation gives federated trust domains time to fetch the new root before it is activated, and that
//! each server's JWT key is in the trust bundle from startup.

use std::time::Duration;

use carrack_tests::{
    cluster::Cluster,
    leaf::expect_leaf,
    rotation::{ca_status, rotate, wait_until_over},
    server::{Server, Start},
    wait,
    wan::Wan,
};
use serde_json::Value;

/// These flags make a root rotation wait three hours for federated trust domains to poll the bundle, so that no test
/// can pass by outlasting the wait.
const POLLED: [&str; 3] = ["--bundle-polled", "--bundle-refresh-hint", "1h"];

fn restart_as_polled(server: &mut Server) {
    server.stop();
    server.flags.extend(POLLED.map(str::to_owned));
    server.start(Start::Again);
    server.wait_until_ready();
}

fn expect_planned_wait(cluster: &Cluster) {
    wait::until("the plan to show the partner wait", || {
        let plan = cluster.carrack(&["ca", "rotate", "--plan"]).output_or_reason()?;
        wait::holds(plan.contains("waits 3h"), || plan.clone())
    });
}

/// Waits until the rotation is blocked only by its wait for federated trust domains to poll the bundle. Returns the
/// time at which that wait ends.
#[track_caller]
fn wait_for_partner_wait(cluster: &Cluster) -> String {
    wait::until("the partner wait", || {
        let rotation = ca_status(cluster.any(), &cluster.token)?["Rotation"].take();
        let until = rotation["PartnerWaitUntil"].as_str().filter(|_| rotation["Waits"][1].is_null());
        until.map(str::to_owned).ok_or_else(|| rotation.to_string())
    })
}

#[test]
fn a_rotation_activates_by_itself_after_three_refresh_intervals() {
    let cluster = Cluster::builder(1).flags(&["--bundle-polled", "--bundle-refresh-hint", "1s"]).form();
    assert_eq!(
        cluster.any().client().read("/v1/carrack/bundle").expect("failed to read the bundle")["spiffe_refresh_hint"],
        1
    );

    assert_eq!(wait_until_over(&cluster, rotate(&cluster, &[])), "finished");
    let last =
        ca_status(cluster.any(), &cluster.token).expect("failed to read the server's status")["LastRotation"].take();

    // Compare the rotation's timestamps, which are in cluster time as recorded in the Raft log. The leader's estimate
    // of cluster time may be slightly ahead.
    let second_of_day = |field: &str| {
        let time = &last[field].as_str().expect("the rotation's timestamp is missing")[11..19];
        time.split(':')
            .fold(0, |sum, part| sum * 60 + part.parse::<i64>().expect("the timestamp has a non-numeric part"))
    };
    assert!((second_of_day("ActivatedAt") - second_of_day("BeganAt")).rem_euclid(86_400) >= 2, "{last}");
}

#[test]
fn the_wait_is_shown_and_can_be_skipped_and_rollbacks_do_not_wait() {
    let cluster = Cluster::builder(1).flags(&POLLED).form();
    expect_planned_wait(&cluster);
    assert_eq!(cluster.carrack(&["ca", "rotate", "--plan", "--format", "json"]).expect_json()["PartnerWait"], "3h");
    assert!(!cluster.carrack(&["ca", "rotate", "--plan", "--skip-partner-wait"]).expect_output().contains("waits 3h"));

    for command in ["resume", "rotate"] {
        let id = rotate(&cluster, &[]);
        let until = wait_for_partner_wait(&cluster);
        let output = cluster.carrack(&["ca", "status"]).expect_output();
        assert!(output.contains(&until) && output.contains("ca resume --skip-partner-wait"), "{output}");
        cluster.carrack(&["ca", command, "--skip-partner-wait"]).expect_output();
        assert_eq!(wait_until_over(&cluster, id), "finished");
    }

    // Issue a leaf under the current root, so that the root stays in the trust bundle after it retires and a rollback
    // is possible.
    expect_leaf(&cluster.client(), "web");
    assert_eq!(wait_until_over(&cluster, rotate(&cluster, &["--skip-partner-wait"])), "finished");

    cluster.carrack(&["ca", "rollback"]).expect_output();
    wait::until("the rollback to finish", || {
        let status = ca_status(cluster.any(), &cluster.token)?;
        wait::holds(status["Rotation"].is_null() && status["LastRotation"]["RollsBack"] == true, || status.to_string())
    });
}

#[test]
fn one_polled_follower_delays_rotations_across_a_leader_change_until_a_server_is_compromised() {
    let mut cluster = Cluster::form(3);
    let leader = cluster.leader();
    let follower = cluster.followers().pop().expect("the cluster has no follower");
    restart_as_polled(cluster.server(&follower));
    expect_planned_wait(&cluster);

    rotate(&cluster, &[]);
    wait_for_partner_wait(&cluster);

    cluster.server(&leader).kill();
    cluster.leader();
    wait_for_partner_wait(&cluster);

    wait::until("the revocation", || cluster.carrack(&["ca", "revoke", "--server", &leader]).output_or_reason());
    wait::until("the rotation away from the compromised roots", || {
        let status = ca_status(cluster.any(), &cluster.token)?;
        wait::holds(status["LastRotation"]["Cause"] == "a server is compromised", || status.to_string())
    });
}

#[test]
fn a_polled_secondary_delays_rotations_in_the_primary() {
    let wan = Wan::new(Duration::from_millis(5));
    let primary = Cluster::builder(1).wan(&wan).form();
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    restart_as_polled(&mut secondary.servers[0]);
    expect_planned_wait(&primary);

    rotate(&primary, &[]);
    wait_for_partner_wait(&primary);
}

#[test]
fn a_revoked_issuer_names_the_remaining_steps_and_its_rotation_does_not_wait() {
    let cluster = Cluster::builder(1).flags(&POLLED).form();
    expect_leaf(&cluster.client(), "web");
    let ca = cluster.carrack(&["status", "--format", "json"]).expect_json()["Ca"].take();
    let text = |value: &Value| value.as_str().expect("the ID is not a string").to_owned();
    let root = text(&ca["ActiveRootId"]);
    let issuer = text(&ca["Issuers"][0]["Id"]);

    let names_step = |arguments: &[&str]| {
        let output = cluster.carrack(arguments).expect_output();
        output.contains("carrack ca revoke --compromised-roots") && output.contains("without ClientCert")
    };
    let is_in_status = || [names_step(&["status", "--format", "json"]), names_step(&["ca", "status"])];

    assert!(names_step(&["ca", "revoke", "--issuer", &issuer, "--force"]));
    assert_eq!(is_in_status(), [true; 2]);

    assert_eq!(wait_until_over(&cluster, rotate(&cluster, &[])), "finished");
    assert_eq!(is_in_status(), [true; 2]);

    cluster.carrack(&["ca", "revoke", "--root", &root, "--force"]).expect_output();
    assert_eq!(is_in_status(), [false; 2]);
}

#[test]
fn each_server_publishes_one_jwt_key_without_a_request_and_keeps_it_across_restarts() {
    let mut cluster = Cluster::form(2);
    let keys = |cluster: &Cluster| cluster.any().client().read("/.well-known/jwks.json");
    let published = wait::until("a key of each server", || {
        let set = keys(&cluster)?;
        wait::holds(set["keys"].as_array().is_some_and(|keys| keys.len() == 2), || set.to_string()).map(|()| set)
    });

    cluster.kill_all();
    // The servers restart one by one, so the first one starts without a quorum.
    cluster.servers.iter_mut().for_each(|server| server.start(Start::Again));

    for server in &cluster.servers {
        let arguments = ["jwt", "get", "web", "--audience", "db"];
        wait::until("a JWT-SVID", || server.carrack(&cluster.token, &arguments).output_or_reason());
    }
    assert_eq!(keys(&cluster), Ok(published));
}
