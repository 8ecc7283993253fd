//! CRLs after a recovery from a backup that lacks later revocations and certificates.

use std::time::Duration;

use carrack_authority::time::Timestamp;
use carrack_tests::{
    backup::{Operator, recover},
    status::wait_for_problem,
};

use super::{Leaf, REVOKED, VALID, subscribe, temporary_directory, wait_for_acknowledgement};

pub(super) fn in_one_hour() -> String {
    let now = std::time::UNIX_EPOCH.elapsed().expect("the clock is before 1970");
    Timestamp::EPOCH.plus(now + Duration::from_secs(3600)).to_string()
}

#[test]
fn a_restarted_subscriber_keeps_a_lost_revocation_and_the_status_names_one_that_no_crl_can_list() {
    let operator = Operator::new();
    let scratch = temporary_directory();
    let mut cluster = operator.form(1);
    let directory = scratch.path().join("web");
    let (renewal, verifier) = subscribe(&cluster, &directory);

    let stolen = Leaf::issue(cluster.any(), &cluster.token, "stolen");
    let backup = operator.save(&cluster, "old.snap");
    let unrecorded = Leaf::issue(cluster.any(), &cluster.token, "unrecorded");
    cluster.carrack(&["leaf", "revoke", &stolen.serial, "--watch"]).expect_output();
    assert_eq!(renewal.stop(), Some(0));

    recover(&mut cluster, &operator, &backup, "recovered");
    cluster.carrack(&["leaf", "revoke", &unrecorded.serial, "--until", &in_one_hour()]).expect_output();
    let _restarted = subscribe(&cluster, &directory);
    wait_for_acknowledgement(&cluster);

    verifier.wait_for(Leaf::issue(cluster.any(), &cluster.token, "new"), VALID);
    verifier.assert(&stolen, REVOKED);
    verifier.assert(&unrecorded, VALID);
    wait_for_problem(&cluster, "crl_incomplete", &unrecorded.serial);
}
