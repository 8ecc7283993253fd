//! A revoked root whose cross-signed certificate leads to another root in the trust bundle.

use std::fs;

use carrack_tests::{cluster::Cluster, leaf::LeafFiles, openssl::openssl, wait};

use crate::rotation::{carrack, rotate, wait_until_over};

#[test]
fn revoking_a_root_names_its_cross_signer_while_that_is_trusted() {
    for is_rolled_back in [false, true] {
        let (cluster, directory) = (Cluster::form(1), tempfile::tempdir().unwrap());
        // The certificate keeps the active root in the bundle after a rotation.
        let issue = |service: &str| {
            cluster.wait_until_all_issue();
            let leaf = LeafFiles::make(&cluster, service, directory.path());
            let roots = cluster.any().client().read("/v1/connect/ca/roots").unwrap();
            (roots["ActiveRootID"].as_str().unwrap().to_owned(), leaf)
        };
        let rotate = || assert_eq!(wait_until_over(&cluster, rotate(&cluster, &[])), "finished");
        let revoke = |root: &str| cluster.carrack(&["ca", "revoke", "--root", root, "--force"]);
        let is_accepted = |leaf: &LeafFiles| {
            fs::write(&leaf.roots, cluster.carrack(&["ca", "roots", "--pem"]).expect_output()).unwrap();
            openssl(&["verify", "-CAfile", &leaf.roots, "-untrusted", &leaf.chain, &leaf.leaf]).0 == Some(0)
        };

        let (first, _) = issue("api");
        rotate();
        let (second, stolen) = issue("web");
        if is_rolled_back {
            cluster.carrack(&["ca", "rollback"]).expect_output();
            wait::until("the rollback to finish", || {
                let status = carrack(&cluster, &["ca", "status", "--format", "json"]);
                let is_finished = status["Rotation"].is_null() && status["LastRotation"]["RootID"] == first;
                wait::holds(is_finished, || status.to_string())
            });
        } else {
            rotate();
        }
        let warning = revoke(&second.to_uppercase()).errors;
        assert!(warning.contains(&format!("`carrack ca revoke --root {first}`")), "{warning}");
        assert_eq!(warning.contains("`carrack ca rotate`"), is_rolled_back, "{warning}");
        assert!(is_accepted(&stolen), "the warning is unnecessary");

        if is_rolled_back {
            rotate();
        }
        assert_eq!(revoke(&first).errors, "");
        assert!(!is_accepted(&stolen));
    }
}
