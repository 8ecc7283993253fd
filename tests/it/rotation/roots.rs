//! Root rotation with real servers and an agent: forward, rolled back, with the leader killed, and across two
//! datacenters. The agent's certificates must verify throughout, both for clients that trust only the old root and for
//! clients that trust only the new one.

use carrack_authority::{key::Der, x509::CertificateFacts};
use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    leaf::expect_leaf,
    roots::{self, BUNDLE, ROOTS, leads_to, wait_for_leaf_under},
    rotation::{ca_status, rotate, wait_until_over},
    server::Start,
    wait,
    wan::Wan,
};
use tempfile::TempDir;

const STATUS: &str = "/v1/carrack/ca";

/// Waits until one of the rotation's `Waits` contains `reason`.
#[track_caller]
fn wait_until_blocked_by(cluster: &Cluster, reason: &str) {
    wait::until(reason, || {
        let status = ca_status(cluster.any(), &cluster.token)?;
        let waits = status["Rotation"]["Waits"].to_string();
        wait::holds(waits.contains(reason), || format!("{} {waits}", status["Rotation"]["Phase"]))
    });
}

fn reports_in_progress(errors: &str, id: u64) -> bool {
    errors.contains(&format!("rotation {id}, started at")) && errors.contains("is still in progress")
}

fn key_kind(root: &Der) -> String {
    CertificateFacts::read(root.as_bytes()).expect("failed to parse the root certificate").public_key.kind.to_string()
}

#[test]
fn a_root_is_rotated_and_rolled_back_and_every_leaf_verifies() {
    let mut cluster = Cluster::form(3);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let agent = Agent::join(&cluster, "n1", directory.path());
    let client = agent.client().with_token(&cluster.token);
    let first = expect_leaf(&client, "web");
    let [(true, former)] = &roots::certificates(&client, ROOTS)[..] else {
        panic!("expected exactly one root, which is active")
    };

    // Pause the rotation before activation. Nothing is issued under the new root, a second rotation is refused, and a
    // rollback is possible.
    let id = rotate(&cluster, &["--key-type", "ec-p384", "--pause-before", "activate"]);
    wait_until_blocked_by(&cluster, "is paused before activation");

    let refused = cluster.any().command(&cluster.token, &["ca", "rotate"]).run();
    assert_eq!(refused.code, Some(1), "{}", refused.errors);
    assert!(reports_in_progress(&refused.errors, id), "{}", refused.errors);
    assert_eq!(expect_leaf(&client, "web")["SerialNumber"], first["SerialNumber"]);
    wait::until("the agent to receive the prepared root", || {
        let active: Vec<bool> = roots::certificates(&client, ROOTS).iter().map(|(is_active, _)| *is_active).collect();
        wait::holds(active == [true, false], || format!("{active:?}"))
    });

    cluster.carrack(&["ca", "rollback", "--format", "json"]).expect_json();
    assert_eq!(wait_until_over(&cluster, id), "abandoned");
    wait::until("the bundle to contain only the original root", || {
        let count = roots::certificates(&client, ROOTS).len();
        wait::holds(count == 1, || format!("{count} roots"))
    });

    // The next rotation completes even though the leader is killed during it.
    let id = rotate(&cluster, &["--key-type", "ec-p384", "--pause-before", "activate"]);
    wait_until_blocked_by(&cluster, "is paused before activation");

    let leader = cluster.leader();
    cluster.server(&leader).kill();
    wait::until("a new leader to resume the rotation", || cluster.carrack(&["ca", "resume"]).output_or_reason());
    cluster.server(&leader).start(Start::Again);
    assert_eq!(wait_until_over(&cluster, id), "finished");

    let (_, new) = wait::until("the agent to receive the new active root", || {
        let new =
            roots::certificates(&client, ROOTS).into_iter().find(|(is_active, root)| *is_active && root != former);
        new.ok_or_else(|| "the former root is active".into())
    });
    assert_eq!(key_kind(&new), "ec-p384");

    let second = wait_for_leaf_under(&client, "web", &new);
    assert!(leads_to(&second, &new) && leads_to(&second, former), "expected the leaf to verify against both roots");
    assert!(leads_to(&first, former) && !leads_to(&first, &new));

    let text = cluster.carrack(&["ca", "status"]).expect_output();
    for part in [&*format!("rotation {id} finished"), "active since", "retired since", "not removed yet: "] {
        assert!(text.contains(part), "{part}: {text}");
    }

    // After a rollback the previous root is active again, and leaves issued under the new root still verify.
    cluster.carrack(&["ca", "rollback", "--format", "json"]).expect_json();
    let back = wait_for_leaf_under(&client, "web", former);
    assert!(leads_to(&back, former));
    let bundle = roots::certificates(&client, ROOTS);
    assert!(bundle.iter().any(|(_, root)| leads_to(&second, root)));

    // The leader finishes the rollback in a separate step, after it has activated the previous root.
    let ca_status = wait::until("the rollback to finish", || {
        let ca_status = cluster.client().read(&format!("{STATUS}?consistent"))?;
        wait::holds(ca_status["Rotation"].is_null(), || ca_status.to_string()).map(|()| ca_status)
    });
    assert_eq!(
        (&ca_status["LastRotation"]["Phase"], &ca_status["Activation"]),
        (&"rolled back".into(), &3.into()),
        "{ca_status}"
    );
}

#[test]
fn a_rotation_completes_in_two_datacenters() {
    let wan = Wan::new(std::time::Duration::from_millis(5));
    let primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let client = secondary.client();
    let [(true, former)] = &roots::certificates(&client, BUNDLE)[..] else {
        panic!("expected exactly one root, which is active")
    };

    let id = rotate(&primary, &["--key-type", "rsa-2048"]);
    assert_eq!(wait_until_over(&primary, id), "finished");
    wait::until("the secondary to issue under the new root", || {
        let status = ca_status(secondary.any(), &secondary.token)?;
        wait::holds(status["Activation"] == 2, || status.to_string())
    });

    let bundle = roots::certificates(&client, BUNDLE);
    let (_, new) = bundle.iter().find(|(is_active, _)| *is_active).expect("no root is active");
    assert_eq!(key_kind(new), "rsa-2048");
    let leaf = wait_for_leaf_under(&client, "web", new);
    assert!(leads_to(&leaf, new) && leads_to(&leaf, former));

    // `ca status` in the secondary reports that roots are rotated in the primary.
    let output = secondary.carrack(&["ca", "status"]).expect_output();
    assert!(output.contains("Roots are rotated in the primary datacenter dc1"), "{output}");
    wait::until("the primary to see the activation in dc2", || {
        let status = ca_status(primary.any(), &primary.token)?;
        let dc2 = status["Datacenters"]
            .as_array()
            .and_then(|all| all.iter().find(|datacenter| datacenter["Name"] == "dc2"))
            .cloned();
        let dc2 = dc2.ok_or("dc2 is not shown")?;
        wait::holds(dc2["Activation"] == 2, || dc2.to_string())
    });
}

/// Two operators may both run `ca rollback`. A repeated rollback must not undo an earlier rotation.
#[test]
fn a_repeated_rollback_changes_nothing_and_an_earlier_rotation_needs_its_id() {
    let cluster = Cluster::form(1);
    let run = |arguments: &[&str]| cluster.carrack(arguments);
    let active = || {
        let status = cluster.carrack(&["ca", "status", "--format", "json"]).expect_json();
        let roots = status["Roots"].as_array().into_iter().flatten();
        roots.filter(|root| root["Phase"] == "active").map(|root| root["ID"].clone()).next().expect("no root is active")
    };

    // Issue a leaf under the first root, so that the root stays in the trust bundle after a rotation.
    expect_leaf(&cluster.client(), "web");
    let first = active();
    let finished = rotate(&cluster, &[]);
    assert_eq!(wait_until_over(&cluster, finished), "finished");
    let second = active();
    assert_ne!(first, second);

    // Rolling back a paused rotation does not affect the finished rotation before it.
    let paused = rotate(&cluster, &["--pause-before", "activate"]);
    wait_until_blocked_by(&cluster, "is paused before activation");
    let refused = run(&["ca", "rotate", "--plan"]);
    assert!(refused.code == Some(1) && reports_in_progress(&refused.errors, paused), "{}", refused.errors);

    assert!(run(&["ca", "rollback"]).expect_output().contains("before it activated its new root"));
    let output = run(&["ca", "rollback"]).expect_output();
    assert!(
        output.contains(&format!("`carrack ca rollback {finished}`")) && output.contains("Nothing was changed"),
        "{output}"
    );
    assert_eq!(active(), second);
    let status = run(&["ca", "status"]).expect_output();
    assert!(status.contains(&format!("Rotation {paused} was rolled back at")), "{status}");

    run(&["ca", "rollback", &finished.to_string()]).expect_output();
    wait::until("the first root to be active again", || wait::holds(active() == first, || active().to_string()));

    for _ in 0..2 {
        assert!(run(&["ca", "rollback"]).expect_output().contains("Nothing was changed"));
        assert_eq!(active(), first);
    }
}

/// No agent renews a certificate that `carrack leaf get` wrote to disk, so `carrack ca rotate --watch` reports that
/// certificate and exits without waiting for its renewal.
#[test]
fn a_watch_reports_a_manually_renewed_leaf_and_does_not_wait_for_it() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let out = directory.path().display().to_string();
    let run = |arguments: &[&str]| cluster.carrack(arguments).expect_output();
    run(&["leaf", "get", "api", "--out", &out]);

    let watched = run(&["ca", "rotate", "--watch"]);
    assert!(watched.contains("no agent renews"), "{watched}");
    assert!(watched.contains("`carrack leaf get api --out "), "{watched}");

    run(&["leaf", "get", "api", "--out", &out]);
    let status = run(&["ca", "status"]);
    assert!(!status.contains("no agent renews"), "{status}");
    assert!(run(&["ca", "schedule", "0"]).contains("Only an operator rotates the root"));
}

/// Two concurrent `ca config` commands change different settings. Both changes must be applied, in either order.
#[test]
fn two_operators_change_two_settings_at_once() {
    let cluster = Cluster::form(1);
    let set = |change: String| cluster.carrack(&["ca", "config", &change]).expect_output();

    for round in 1..=5 {
        std::thread::scope(|scope| {
            scope.spawn(|| set(format!("LeafCertTTL={}h", 20 + round)));
            scope.spawn(|| set(format!("CSRMaxPerSecond={}", 100 + round)));
        });

        let config = &cluster.carrack(&["ca", "config", "--format", "json"]).expect_json()["Config"];
        let found = (&config["LeafCertTTL"], &config["CSRMaxPerSecond"]);
        assert_eq!(found, (&format!("{}h", 20 + round).into(), &(100 + round).into()));
    }
}

/// A datacenter that misses two rotations has no cross-signed certificate to verify the third root.
#[test]
fn a_datacenter_cut_off_by_forced_activation_is_reported_before_and_after() {
    let cluster = Cluster::form(1);
    let mut secondary = Cluster::builder(1).secondary("dc2", &cluster).form();
    // After this rotation, the primary has recorded that the secondary datacenter received the active root.
    assert_eq!(wait_until_over(&cluster, rotate(&cluster, &[])), "finished");
    secondary.servers[0].stop();

    let run = |arguments: &[&str]| cluster.carrack(arguments).expect_output();
    let cut_off = "datacenter dc2 cannot verify peers of another datacenter";
    for is_cut_off in [false, true] {
        let id = rotate(&cluster, &["--ack-timeout", "1s"]);
        wait_until_blocked_by(&cluster, "datacenter dc2 does not have the new root");
        let status = run(&["ca", "status"]);
        assert!(status.contains("`carrack ca rotate --force-activate`"), "{status}");
        assert_eq!(status.contains(cut_off), is_cut_off, "{status}");

        let forced = run(&["ca", "rotate", "--force-activate"]);
        assert!(forced.contains("not waited for: datacenter dc2"), "{forced}");
        assert_eq!(forced.contains(cut_off), is_cut_off, "{forced}");
        assert_eq!(wait_until_over(&cluster, id), "finished");
    }
}

#[test]
fn the_plan_uses_the_configured_renewal_rate() {
    let cluster = Cluster::builder(1).flags(&["--renewals-per-second", "5000"]).form();
    assert_eq!(cluster.carrack(&["ca", "rotate", "--plan", "--format", "json"]).expect_json()["LeavesPerSecond"], 5000);
}
