//! `carrack status` and the commands that act on every datacenter report what is really in effect.

use std::time::Duration;

use carrack_tests::{
    cluster::Cluster,
    ports::free_address,
    server::{Server, Start},
    status::{wait_for_problem_on, wait_for_problems_on},
    wait,
    wan::Wan,
};
use serde_json::json;

fn two_datacenters(primary_size: usize, secondary_size: usize) -> (Wan, Cluster, Cluster) {
    let wan = Wan::new(Duration::from_millis(5));
    let primary = Cluster::builder(primary_size).wan(&wan).form();
    let secondary = Cluster::builder(secondary_size).secondary("dc2", &primary).form();
    (wan, primary, secondary)
}

#[track_caller]
fn wait_for_metric(server: &Server, line: &str) {
    wait::until(line, || {
        let metrics = server.client().send("GET", "/metrics", None)?.body;
        wait::holds(metrics.lines().any(|found| found == line), || metrics.clone())
    });
}

#[test]
fn every_server_reports_a_compromised_root_until_it_leaves_the_bundle() {
    let (_wan, primary, secondary) = two_datacenters(2, 2);
    let token = &primary.token;
    let status = wait::until("a status", || primary.any().status(token));
    let root = status["Ca"]["ActiveRootId"].as_str().expect("no root is active");

    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let out = directory.path().to_str().expect("the path is not valid UTF-8");
    primary.carrack(&["leaf", "get", "web", "--out", out]).expect_output();
    primary.carrack(&["ca", "rotate", "--pause-before", "activate"]).expect_output();
    wait_for_metric(primary.any(), "carrack_rotation_stalled 0");

    let unknown = primary.carrack(&["ca", "revoke", "--server", "dc2/nobody"]);
    assert!(unknown.errors.contains("there is no server `nobody` in datacenter dc2"), "{}", unknown.errors);

    let revoked = primary.carrack(&["ca", "revoke", "--server", "dc2/b", "--format", "json"]).expect_json();
    assert_eq!(revoked["NodeID"], 2);

    let servers = || primary.servers.iter().chain(&secondary.servers[..1]);
    for server in servers() {
        wait_for_problem_on(server, token, "root_compromised", &format!("the compromised root {root}"));
        wait_for_problem_on(server, token, "root_compromised", "with `carrack ca resume`; then run");
        wait_for_problem_on(server, token, "rotation_stalled", "paused although a server is compromised");
        wait_for_metric(server, "carrack_active_root_compromised 1");
        wait_for_metric(server, "carrack_rotation_stalled 1");
    }

    primary.carrack(&["ca", "resume"]).expect_output();
    let revoke = format!("Only if you cannot wait, `carrack ca revoke --root {root} --force`");
    for server in servers() {
        wait_for_problem_on(server, token, "root_compromised", &revoke);
        wait_for_metric(server, "carrack_active_root_compromised 0");
    }

    primary.carrack(&["ca", "revoke", "--root", root, "--force"]).expect_output();
    for server in servers() {
        wait_for_metric(server, "carrack_compromised_roots 0");
        wait_for_problems_on(server, token, |problems| !problems.contains(root));
    }
}

#[test]
fn a_halt_and_a_revocation_name_the_datacenter_that_has_not_confirmed() {
    let (wan, primary, secondary) = two_datacenters(2, 1);
    let token = &primary.token;
    let status = wait::until("a status", || primary.any().status(token));
    let until = status["Members"][0]["CertificateExpiry"].as_str().expect("the member has no CertificateExpiry");
    let revoke_leaf = |serial| ["leaf", "revoke", serial, "--until", until, "--format", "json"];

    // Run the commands on every server of the primary, because only one of them receives the secondary's confirmation
    // directly.
    for server in &primary.servers {
        for command in
            [&["ca", "halt", "--format", "json"][..], &["ca", "unhalt", "--format", "json"], &revoke_leaf("01")]
        {
            wait::until("a confirmation", || {
                let result = server.carrack(token, command).expect_json();
                wait::holds(result["UnconfirmedDatacenters"] == json!([]), || result.to_string())
            });
            assert_eq!(
                secondary.any().status(token).expect("failed to read the server's status")["Halted"],
                command[1] == "halt"
            );
        }
    }

    for cluster in [&primary, &secondary] {
        let listed = cluster.carrack(&["federation", "list", "--format", "json"]).expect_json();
        assert!(listed[0]["LastContact"].is_string(), "{listed}");
    }

    wan.cut();
    assert_eq!(primary.carrack(&revoke_leaf("02")).expect_json()["UnconfirmedDatacenters"], json!(["dc2"]));
    let halted = primary.carrack(&["ca", "halt"]).expect_output();
    assert!(halted.contains("datacenter dc2 has not confirmed") && !halted.contains("every datacenter"), "{halted}");
}

#[test]
fn a_mismatched_setting_is_reported_in_both_datacenters_and_a_removed_datacenter_reports_its_removal() {
    let (_wan, primary, mut secondary) = two_datacenters(1, 2);
    let token = &primary.token;

    let changed = secondary.server("b");
    changed.stop();
    changed.flags.extend(["--default-intention-policy", "allow", "--jwt-issuer", "https://b.example"].map(Into::into));
    changed.flags.push("--renewals-per-second=5".into());
    changed.start(Start::Again);

    wait_for_problem_on(
        primary.any(),
        token,
        "settings_mismatch",
        "default_intention_policy differs between servers (`allow` on dc2/b; `deny` on a, dc2/a)",
    );
    wait_for_metric(primary.any(), "carrack_mismatched_settings 1");
    for server in &secondary.servers {
        wait_for_problem_on(server, token, "settings_mismatch", "(`allow` on b; `deny` on a, dc1/a)");
        wait_for_problem_on(
            server,
            token,
            "settings_mismatch",
            "ca.renewals_per_second differs between servers (`1000` on a; `5` on b)",
        );
        wait_for_problem_on(
            server,
            token,
            "settings_mismatch",
            "jwt.issuer differs between servers (not set on a; `https://b.example` on b)",
        );
    }

    primary.carrack(&["federation", "remove", "dc2"]).expect_output();
    wait_for_metric(primary.any(), "carrack_mismatched_settings 0");
    for server in &secondary.servers {
        wait_for_problem_on(server, token, "datacenter_removed", "carrack federation token --datacenter dc2");
        wait_for_problems_on(server, token, |problems| !problems.contains("--server-address"));
    }
}

#[test]
fn a_secondary_joins_through_external_addresses_and_keeps_them_after_a_restart() {
    // Nothing listens at the addresses that the primary advertises.
    let grpc = free_address().to_string();
    let wan = free_address().to_string();
    let primary = Cluster::builder(1).flags(&["--advertise-grpc", &grpc, "--advertise-wan", &wan]).form();

    let grpc = primary.any().grpc.to_string();
    let wan = primary.any().wan.to_string();
    let create = ["federation", "token", "--datacenter", "dc2", "--format", "json"];
    let external = ["--external-address", &grpc, "--external-wan-address", &wan];
    let created = primary.carrack(&[&create[..], &external].concat()).expect_json();

    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut secondary = Server::new("x", directory.path());
    secondary.flags.push("--without-recovery".into());
    secondary.start(Start::BootstrapSecondary(created["Token"].as_str().expect("the response has no join token")));
    secondary.wait_until_ready();
    wait::until("the management token", || secondary.status(&primary.token));

    secondary.stop();
    primary.carrack(&["ca", "halt"]).expect_output();
    secondary.flags.clear();
    secondary.start(Start::Again);
    wait_for_problem_on(&secondary, &primary.token, "issuing_halted", "issuing is halted");
}
