//! `openssl verify` checks the leaves of each datacenter against the roots that the other datacenter serves, before,
//! during and after a WAN outage.

use std::{fs, path::Path, time::Duration};

use carrack_tests::{
    cluster::Cluster,
    leaf::LeafFiles,
    openssl::assert_verified,
    server::{Server, Start},
    wait,
    wan::Wan,
};

/// The one-way latency between the datacenters.
const DELAY: Duration = Duration::from_millis(15);

/// Fetches the datacenter's current roots over HTTP, writes them to a file and returns its path.
fn roots(cluster: &Cluster, directory: &Path, name: &str) -> String {
    let response = wait::until("the roots", || {
        let response = cluster.any().client().send("GET", "/v1/connect/ca/roots?pem=true", None)?;
        wait::holds(response.status == 200, || response.body.clone()).map(|()| response.body)
    });

    let file = directory.join(name);
    fs::write(&file, response).expect("failed to write the roots");
    file.to_str().expect("the path is not valid UTF-8").to_owned()
}

#[test]
fn leaves_of_either_datacenter_verify_at_the_other_before_during_and_after_an_outage() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let directory = directory.path();
    let wan = Wan::new(DELAY);
    let mut primary = Cluster::builder(3).wan(&wan).form();
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();

    let web = LeafFiles::generate(&primary, "web", directory);
    let api = LeafFiles::generate(&secondary, "api", directory);
    assert!(web.identity.contains("/dc/dc1/") && api.identity.contains("/dc/dc2/"), "{web:?} {api:?}");
    let before = roots(&primary, directory, "dc1-before.pem");
    assert_verified(&web, &roots(&secondary, directory, "dc2-before.pem"));
    assert_verified(&api, &before);

    // The primary is unreachable, so the secondary restarts from its local state only.
    wan.cut();
    primary.servers.iter_mut().for_each(Server::pause);
    let server = &mut secondary.servers[0];
    server.kill();
    server.start(Start::Again);
    server.wait_until_ready();

    let during = LeafFiles::generate(&secondary, "during", directory);
    assert_verified(&web, &roots(&secondary, directory, "dc2-during.pem"));
    for leaf in [&api, &during] {
        assert_verified(leaf, &before);
    }

    wan.heal();
    primary.servers.iter_mut().for_each(Server::resume);
    primary.wait_until_all_issue();

    let after =
        [LeafFiles::generate(&primary, "after", directory), LeafFiles::generate(&secondary, "after-too", directory)];
    let primary_roots = roots(&primary, directory, "dc1-after.pem");
    let secondary_roots = roots(&secondary, directory, "dc2-after.pem");
    for leaf in [&api, &during, &after[1]] {
        assert_verified(leaf, &primary_roots);
    }
    for leaf in [&web, &after[0]] {
        assert_verified(leaf, &secondary_roots);
    }
}
