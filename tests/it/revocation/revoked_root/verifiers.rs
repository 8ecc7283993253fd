//! carrack's own verifiers reject a revoked root while its cross-signed certificate still leads to a trusted root.

use std::fs;

use carrack_tests::{agent::Agent, cluster::Cluster, http::Http, leaf::LeafFiles, roots, wait};
use serde_json::json;

#[track_caller]
fn wait_for_reason(verifier: &Http, leaf: &LeafFiles, certificates: Option<&str>, expected: &str) {
    let body = json!({ "Target": "web", "ClientCertURI": leaf.identity, "ClientCert": certificates });

    wait::until(&format!("the reason `{expected}` for {}", leaf.identity), || {
        let response = verifier.send("POST", "/v1/agent/connect/authorize", Some(&body))?;
        wait::holds(response.body.contains(expected), || response.body.clone())
    });
}

/// Presents the whole chain, and then only the leaf, as Envoy does in TCP mode.
#[track_caller]
fn wait_for_decisions(verifier: &Http, leaf: &LeafFiles, expected: &str) {
    let chain = fs::read_to_string(&leaf.leaf).expect("failed to read the certificate");

    wait_for_reason(verifier, leaf, Some(&chain), expected);
    wait_for_reason(verifier, leaf, chain.split_inclusive("-----END CERTIFICATE-----").next(), expected);
}

#[test]
fn authorize_denies_a_cross_signed_revoked_root_in_every_datacenter_and_agent() {
    let directory = tempfile::tempdir().unwrap();
    let primary = Cluster::form(1);
    primary.carrack(&["intention", "create", "--allow", "*", "web"]).expect_output();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let mut agent = Agent::join(&secondary, "web-1", directory.path());

    let first_root = roots::active_id(&primary);
    let valid = [(&primary, "api"), (&secondary, "db")]
        .map(|(cluster, service)| LeafFiles::generate(cluster, service, directory.path()));

    primary.carrack(&["ca", "rotate", "--yes", "--watch"]).expect_output();
    let second_root = roots::active_id(&primary);
    let stolen = LeafFiles::generate(&primary, "stolen", directory.path());

    primary.carrack(&["ca", "rollback"]).expect_output();
    wait::until("the rollback to finish", || {
        let status = primary.carrack(&["ca", "status", "--format", "json"]).expect_json();
        wait::holds(status["Rotation"].is_null() && roots::active_id(&primary) == first_root, || status.to_string())
    });
    primary.carrack(&["ca", "revoke", "--root", &second_root, "--force"]).expect_output();

    let check = |verifier: Http| {
        let verifier = verifier.with_token(&primary.token);
        wait_for_decisions(&verifier, &stolen, "is revoked");
        wait_for_reason(&verifier, &stolen, None, "Matched");
        valid.iter().for_each(|leaf| wait_for_decisions(&verifier, leaf, "Matched"));
    };
    check(primary.any().client());
    check(secondary.any().client());
    check(agent.client());

    agent.kill();
    agent.start(None);
    check(agent.client());
}
