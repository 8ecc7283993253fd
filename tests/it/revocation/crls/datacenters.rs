//! CRLs replicate between datacenters in both directions, and survive the loss of the primary.

use carrack_tests::{
    backup::Operator,
    cluster::Cluster,
    roots,
    server::{Server, Start},
    status::wait_for_problem,
};

use super::{Leaf, NO_CRL, REVOKED, VALID, Verifier, assert_contains, subscribe, temporary_directory};

fn issue(cluster: &Cluster, service: &str) -> Leaf {
    Leaf::issue(cluster.any(), &cluster.token, service)
}

#[test]
fn revocations_reach_both_datacenters_and_a_secondary_revokes_while_the_primary_is_down() {
    let mut primary = Cluster::form(1);
    let scratch = temporary_directory();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let (_first, in_primary) = subscribe(&primary, &scratch.path().join("dc1"));
    let (_second, in_secondary) = subscribe(&secondary, &scratch.path().join("dc2"));
    let assert_in_both = |leaf: &Leaf, expected| {
        [&in_primary, &in_secondary].iter().for_each(|verifier| verifier.assert(leaf, expected))
    };

    for cluster in [&primary, &secondary] {
        let leaf = issue(cluster, "stolen");
        assert_in_both(&leaf, VALID);
        let output = cluster.carrack(&["leaf", "revoke", &leaf.serial, "--watch"]).expect_output();
        assert_contains(&output, "enforced by 2 of 2 CRL subscribers.");
        assert_in_both(&leaf, REVOKED);
    }

    let unrevoked = issue(&primary, "kept");
    let local = issue(&secondary, "local");
    primary.kill_all();

    let unconfirmed = secondary.carrack(&["leaf", "revoke", &local.serial, "--watch", "--timeout", "1s"]);
    assert_eq!(unconfirmed.code, Some(1), "{unconfirmed:?}");
    assert_contains(&unconfirmed.output, "cannot check the CRL subscribers in dc1");
    in_secondary.wait_for(&local, REVOKED);
    in_primary.assert(&local, VALID);
    assert_in_both(&unrevoked, VALID);

    primary.server("a").start(Start::Again);
    in_primary.wait_for(&local, REVOKED);
}

#[test]
fn a_remote_certificate_under_a_revoked_root_is_not_reported_as_missing_from_the_crls() {
    let primary = Cluster::form(1);
    let scratch = temporary_directory();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let _subscriber = subscribe(&primary, scratch.path());
    let stolen = issue(&secondary, "stolen");
    let old_root = roots::active_id(&primary);

    primary.carrack(&["ca", "rotate", "--yes", "--watch"]).expect_output();
    secondary.carrack(&["leaf", "revoke", &stolen.serial]).expect_output();
    primary.carrack(&["ca", "revoke", "--root", &old_root, "--force"]).expect_output();

    // The status reports this later revocation only after the first one would be overdue too.
    let mistyped = ["11"; 20].join(":");
    let until = super::recovery::in_one_hour();
    primary.carrack(&["leaf", "revoke", &mistyped, "--until", &until]).expect_output();
    wait_for_problem(&primary, "crl_incomplete", &format!("lack 1 revoked certificate, such as {mistyped}"));
}

#[test]
fn a_recovered_primary_gets_missing_crls_from_a_secondary_and_does_not_restore_a_withdrawn_one() {
    let operator = Operator::new();
    let mut primary = operator.form(1);
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let (_renewal, in_secondary) = subscribe(&secondary, &operator.directory().join("dc2"));
    let withdrawn = issue(&primary, "withdrawn");
    in_secondary.assert(&withdrawn, VALID);
    let backup = operator.save(&primary, "old.snap");

    // The backup has the CRL of the revoked issuer, and lacks the CRL of its replacement.
    primary.carrack(&["ca", "revoke", "--issuer", &withdrawn.issuer, "--force"]).expect_output();
    let [unrevoked, stolen] = ["kept", "stolen"].map(|service| issue(&primary, service));
    primary.carrack(&["leaf", "revoke", &stolen.serial]).expect_output();
    in_secondary.wait_for(&stolen, REVOKED);
    in_secondary.wait_for(&withdrawn, NO_CRL);

    primary.kill_all();
    let mut recovered = Server::new("recovered", operator.directory());
    recovered.recover_command(&backup, &operator.path("recovery.key")).run().expect_output();
    recovered.start(Start::Again);

    secondary.kill_all();
    secondary.server("a").flags.extend(["--server-address".into(), recovered.grpc.to_string()]);
    secondary.server("a").start(Start::Again);
    primary.servers = vec![recovered];
    let after = issue(&primary, "after");

    // A new subscriber has no CRLs from before the recovery.
    let (_new, in_primary) = subscribe(&primary, &operator.directory().join("dc1"));
    in_secondary.wait_for(&after, VALID);
    for verifier in
        [in_primary, in_secondary, Verifier::download(secondary.any(), &secondary.token, operator.directory())]
    {
        verifier.assert(&withdrawn, NO_CRL);
        verifier.wait_for(&unrevoked, VALID);
        verifier.assert(&stolen, REVOKED);
    }
}
