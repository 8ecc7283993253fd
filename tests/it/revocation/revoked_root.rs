//! A revoked root whose cross-signed certificate leads to another root in the trust bundle.

mod verifiers;

use std::fs;

use carrack_tests::{
    cluster::Cluster,
    leaf::LeafFiles,
    openssl::openssl,
    roots,
    rotation::{rotate, wait_until_over},
    status::{trust_problems, wait_for_trust_problems},
    wait,
};

#[test]
fn a_revoked_root_is_rejected_once_its_cross_signer_is_removed_too() {
    for is_rolled_back in [false, true] {
        let cluster = Cluster::form(1);
        let directory = tempfile::tempdir().unwrap();

        // Issuing a certificate keeps the active root in the trust bundle after a rotation.
        let issue = |service: &str| {
            cluster.wait_until_all_issue();
            let leaf = LeafFiles::generate(&cluster, service, directory.path());
            (roots::active_id(&cluster), leaf)
        };
        let rotate = || assert_eq!(wait_until_over(&cluster, rotate(&cluster, &[])), "finished");
        let revoke = |root: &str| cluster.carrack(&["ca", "revoke", "--root", root, "--force"]);
        let is_accepted = |leaf: &LeafFiles| {
            fs::write(&leaf.roots, roots::bundle_pem(&cluster)).unwrap();
            openssl(&["verify", "-CAfile", &leaf.roots, "-untrusted", &leaf.chain, &leaf.leaf]).0 == Some(0)
        };

        let (first, good) = issue("api");
        rotate();
        let (second, stolen) = issue("web");

        if !is_rolled_back {
            rotate();
            assert_eq!(revoke(&second.to_uppercase()).errors, "");
            assert!(!is_accepted(&stolen) && trust_problems(&cluster).is_empty());
            continue;
        }

        cluster.carrack(&["ca", "rollback"]).expect_output();
        let wait_for_rotation = |description: &str, field: &str| {
            wait::until(description, || {
                let status = cluster.carrack(&["ca", "status", "--format", "json"]).expect_json();
                wait::holds(status["Rotation"].is_null() && status["LastRotation"][field] == first, || {
                    status.to_string()
                })
            });
        };
        wait_for_rotation("the rollback to finish", "RootID");

        let warning = revoke(&second).errors;
        assert!(warning.contains(&format!("root {first} is in the trust bundle")), "{warning}");
        wait_for_rotation("the leader to replace the cross-signer", "FormerRootID");

        // `ca revoke --force` keeps the first root trusted while `good` is in use. `stolen` therefore still verifies,
        // through the cross-signed certificate that leads to the first root.
        assert!(is_accepted(&good) && is_accepted(&stolen));
        assert_eq!(trust_problems(&cluster), ["root_compromised"]);

        let (_, renewed) = issue("api");
        wait_for_trust_problems(&cluster, &[]);
        assert!(is_accepted(&renewed) && !is_accepted(&stolen));
    }
}
