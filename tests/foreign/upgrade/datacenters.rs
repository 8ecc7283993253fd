//! Two datacenters with different releases.

use std::collections::BTreeMap;

use carrack_tests::{
    cluster::Cluster,
    json::{elements, text},
    released,
    revocation::revoke_new_leaf,
    roots,
    rotation::{rotate, wait_until_over},
    wait,
};

use super::{finish, install, wait_until_healthy, wait_until_rejected};

/// The tables whose replicas a secondary verifies with digests.
const VERIFIED_TABLES: [&str; 4] = ["policies", "tokens", "intentions", "revocations"];

#[test]
#[ignore = "run by .ci/full upgrade"]
fn a_secondary_of_the_previous_release_replicates_an_upgraded_primary() {
    let released = released::carrack();
    let mut primary = Cluster::builder(1).program(&released).form();
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).program(&released).form();

    install(primary.server("a"), None);
    check_federation(&primary, &mut secondary, "before");
    finish(&primary);
    check_federation(&primary, &mut secondary, "after");

    let late = Cluster::builder(1).secondary("dc3", &primary).program(&released).form();
    assert_eq!(roots::active_id(&late), roots::active_id(&primary));
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn an_upgraded_secondary_replicates_a_primary_of_the_previous_release() {
    let released = released::carrack();
    let primary = Cluster::builder(1).program(&released).form();
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).program(&released).form();

    install(secondary.server("a"), None);
    check_federation(&primary, &mut secondary, "before");
    finish(&secondary);
    check_federation(&primary, &mut secondary, "after");

    let late = Cluster::builder(1).secondary("dc3", &primary).form();
    assert_eq!(roots::active_id(&late), roots::active_id(&primary));
}

/// Changes each replicated table, and checks that the secondary follows. The new records are named after `step`.
fn check_federation(primary: &Cluster, secondary: &mut Cluster, step: &str) {
    let run = |cluster: &Cluster, line: &str| cluster.carrack(&Vec::from_iter(line.split(' '))).output_or_reason();

    // The secondary forwards these writes to the primary.
    wait::until("the secondary to reach the primary", || run(secondary, "intention list --dc dc1"));
    for line in [
        format!("namespace create {step}"),
        format!("acl role create --name {step} --service-identity {step}"),
        format!("acl token create --role {step}"),
        format!("acl token create --role {step} --ttl 1h"),
        format!("service names {step} --dns *.{step}.internal --ttl 2h"),
        format!("intention create --allow {step} web"),
        format!("intention create --deny {step} web:9090"),
    ] {
        run(secondary, &line).unwrap_or_else(|reason| panic!("{reason}"));
    }

    let intention = format!("/v1/connect/intentions/exact?source={step}&destination=web:9090&stale");
    for path in [format!("/v1/namespace/{step}?stale"), format!("/v1/acl/role/name/{step}?stale"), intention] {
        for cluster in [primary, &*secondary] {
            wait::until(&path, || cluster.client().read(&path));
        }
    }

    for (revoking, enforcing) in [(primary, &*secondary), (&*secondary, primary)] {
        wait_until_rejected(&enforcing.client(), &revoke_new_leaf(revoking, step));
    }

    let previous_root = roots::active_id(primary);
    assert_eq!(wait_until_over(primary, rotate(primary, &[])), "finished");
    let new_root = roots::active_id(primary);
    assert_ne!(new_root, previous_root);
    wait::until("the secondary to activate the root", || {
        wait::holds(roots::active_id(secondary) == new_root, String::new)
    });

    expect_equal_digests(secondary);
    wait_until_healthy(primary);
    wait_until_healthy(secondary);
}

/// Restarts the secondary, because the first heartbeat of each new stream carries the primary's digests.
fn expect_equal_digests(secondary: &mut Cluster) {
    let program = secondary.servers[0].program.clone();
    install(secondary.server("a"), program.as_deref());

    // A stream's silence ends with each heartbeat, and the secondary reads the second one after the comparison.
    let mut silences = BTreeMap::new();
    let mut heartbeats = BTreeMap::from(VERIFIED_TABLES.map(|table| (table.to_owned(), 0)));
    wait::until("two heartbeats on each stream", || {
        let federation = secondary.client().read("/v1/carrack/federation")?;
        for stream in elements(&federation["Secondary"]["Streams"]) {
            let table = text(&stream["Table"]);
            let silence = stream["SilentSeconds"].as_u64().unwrap_or_default();

            let previous = silences.insert(table.to_owned(), silence);
            if previous.is_some_and(|previous| silence < previous) {
                heartbeats.entry(table.to_owned()).and_modify(|count| *count += 1);
            }
        }
        wait::holds(heartbeats.values().all(|count| *count >= 2), || format!("{heartbeats:?} {federation}"))
    });

    let server = secondary.any();
    assert!(!server.log().contains("did not match the primary"), "{}", server.log_tail());
}
