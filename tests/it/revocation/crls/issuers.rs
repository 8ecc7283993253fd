//! New issuers and roots wait for the CRL subscribers, and only an issuer's own server can update its CRL.

use std::cell::Cell;

use carrack_tests::{cluster::Cluster, renewal::Renewal, server::Start, status::wait_for_problem, wait};

use super::{Leaf, NO_CRL, REVOKED, VALID, assert_contains, subscribe, temporary_directory, wait_for_acknowledgement};

#[test]
fn a_new_issuer_and_a_rotation_wait_across_a_crash_until_a_stopped_subscriber_is_removed() {
    let mut cluster = Cluster::form(1);
    let scratch = temporary_directory();
    let (renewal, verifier) = subscribe(&cluster, &scratch.path().join("tls"));
    let id = wait_for_acknowledgement(&cluster);
    assert_eq!(renewal.stop(), Some(0));
    assert_contains(&cluster.carrack(&["ca", "rotate", "--plan"]).expect_output(), &id);

    let operator = cluster.client();
    let new_server = cluster.add("b").client();
    let active_root = || operator.read("/v1/connect/ca/roots").map(|mut bundle| bundle["ActiveRootID"].take());
    let first_root = wait::until("the active root", active_root);
    cluster.carrack(&["ca", "rotate"]).expect_output();

    // A leader that cannot sign does not wait for a stopped subscriber, and either server can win an election.
    let has_new_server_led = Cell::new(false);
    let check_waiting = || {
        if operator.read("/v1/carrack/status")?["Leader"]["NodeName"] == "b" {
            has_new_server_led.set(true);
        }

        let ready = new_server.send("GET", "/readyz", None)?;
        let is_issuer_waiting = ready.status == 503 && ready.body.contains("waits until the CRL subscribers");
        wait::holds(is_issuer_waiting || has_new_server_led.get(), || ready.body)?;

        let rotation = operator.read("/v1/carrack/ca")?["Rotation"].take();
        let mut waits = rotation["WaitDetails"].as_array().into_iter().flatten();
        wait::holds(waits.any(|detail| detail["Kind"] == "crls" && detail.to_string().contains(&id)), || {
            rotation.to_string()
        })
    };
    wait::until("the issuer and the rotation to wait for the subscriber", check_waiting);

    cluster.kill_all();
    cluster.servers.iter_mut().for_each(|server| server.start(Start::Again));

    wait_for_problem(&cluster, "crl_subscribers_late", &id);
    wait::until("both waits to continue after the crash", check_waiting);
    assert_eq!(wait::until("the active root", active_root), first_root);
    verifier.assert(Leaf::issue(cluster.any(), &cluster.token, "during"), VALID);
    let listed = cluster.carrack(&["ca", "crl-subscribers"]).expect_output();
    assert!(listed.contains(&id) && listed.contains("outdated"), "{listed}");

    cluster.carrack(&["ca", "crl-subscribers", "--remove", &id]).expect_output();
    cluster.server("b").wait_until_ready();
    wait::until("the new root to be active", || wait::holds(active_root()? != first_root, String::new));

    let after = Leaf::issue(&cluster.servers[1], &cluster.token, "after");
    verifier.assert(&after, NO_CRL);

    let _restarted = subscribe(&cluster, &verifier.0);
    verifier.wait_for(&after, VALID);
    assert_eq!(wait_for_acknowledgement(&cluster), id);
}

#[test]
fn a_revocation_is_reported_while_its_server_is_down_and_revoking_an_issuer_withdraws_its_crl() {
    let mut cluster = Cluster::form(3);
    let scratch = temporary_directory();
    let (renewal, verifier) = subscribe(&cluster, &scratch.path().join("tls"));
    let [of_a, of_b, of_c] = [0, 1, 2].map(|index| Leaf::issue(&cluster.servers[index], &cluster.token, "api"));

    cluster.server("c").kill();
    let output = cluster.carrack(&["leaf", "revoke", &of_c.serial]).expect_output();
    assert_contains(&output, &format!("the CRL lacks the certificate {}: only server c can sign", of_c.serial));
    wait_for_problem(&cluster, "crl_incomplete", &format!("carrack ca withdraw --issuer {}", of_c.issuer));
    assert_contains(&cluster.carrack(&["status", "--quiet"]).output, &of_c.serial);
    verifier.assert(&of_c, VALID);

    cluster.server("c").start(Start::Again);
    verifier.wait_for(&of_c, REVOKED);
    let problems = cluster.carrack(&["status", "--quiet"]).output;
    assert!(!problems.contains("crl_incomplete"), "{problems}");

    // Server a signs this certificate. Its holder does not subscribe, but must replace it too.
    let holder = Renewal::start(&cluster, "db", &scratch.path().join("db"), &[]);
    let previous = holder.wait_for_new_leaf("");
    cluster.carrack(&["ca", "revoke", "--issuer", &of_a.issuer, "--force"]).expect_output();
    verifier.wait_for(&of_a, NO_CRL);
    verifier.assert(&of_b, VALID);
    holder.wait_for_new_leaf(&previous);
    verifier.assert(holder.leaf(), VALID);

    // A stopped subscriber does not hold back a replacement issuer, although other servers can sign.
    let subscriber = wait_for_acknowledgement(&cluster);
    drop(renewal);
    cluster.carrack(&["ca", "revoke", "--issuer", &of_b.issuer, "--force"]).expect_output();
    cluster.wait_until_caught_up();

    let replacement = Leaf::issue(&cluster.servers[1], &cluster.token, "replacement");
    assert_ne!(replacement.issuer, of_b.issuer);
    verifier.assert(&replacement, NO_CRL);
    wait_for_problem(&cluster, "crl_subscribers_late", &subscriber);
}
