//! cert-manager's Vault and ACME issuers obtain and renew certificates with the commands from
//! docs/guides/cert-manager.md. `CERT_MANAGER_CRDS` must name the file or directory with cert-manager's CRDs.

mod deployment;

use carrack_tests::{roots, wait};
use serde_json::json;

use self::deployment::{Deployment, Prerequisites, write_file};
use crate::{
    isolation,
    programs::{code_blocks, substitute},
};

const GUIDE: &str = include_str!("../../../docs/guides/cert-manager.md");
const IDENTITIES_GUIDE: &str = include_str!("../../../docs/guides/identities.md");
/// The guide's `Certificate` for the Vault issuer. Its service has the same name.
const VAULT: &str = "web";
/// The guide's `Certificate` for the ACME issuer.
const ACME: &str = "api";

#[test]
#[ignore = "run by .ci/full peers"]
fn both_issuers_renew_through_two_rotations_and_a_leader_kill() {
    let prerequisites = Prerequisites::find();

    isolation::on_loopback(|| {
        let mut deployment = Deployment::start(prerequisites);
        follow_guide(&deployment);
        save_active_root(&deployment);
        for name in [VAULT, ACME] {
            wait_for_revision(&deployment, name, 1);
            assert_verified(&deployment, name, "active.pem");
        }

        for key_type in ["rsa-2048", "ec-p256"] {
            rotate_and_renew(&deployment, key_type);
        }

        let leader = deployment.cluster.leader();
        deployment.cluster.server(&leader).kill();
        renew_both(&deployment);

        assert_scheduled_renewal(&deployment, VAULT);
        assert_renewal_after_revocation(&deployment);
    });
}

fn follow_guide(deployment: &Deployment) {
    let list_block = |page, section, index: usize| code_blocks(page, section)[index].replace("\n   ", "\n");
    deployment.run(&list_block(IDENTITIES_GUIDE, "Logging in from a Kubernetes pod", 0));
    deployment.run("kubectl create token carrack -n carrack --duration 8760h > reviewer");

    let flags = format!(
        "--type kubernetes --kubernetes-host {} --kubernetes-ca-cert '{}' --kubernetes-service-account-jwt reviewer",
        deployment.kubernetes.address,
        deployment.kubernetes.ca().display()
    );
    deployment.run(&substitute(&list_block(GUIDE, "Issue a certificate", 0), &[("--type kubernetes", &flags)]));

    let address = deployment.load_balancer.to_string();
    for commands in [&list_block(GUIDE, "Issue a certificate", 1), &code_blocks(GUIDE, "Use the ACME issuer")[0]] {
        deployment.run(&substitute(commands, &[("carrack.example.org:8501", &address)]));
    }
}

fn rotate_and_renew(deployment: &Deployment, key_type: &str) {
    deployment.run(&format!("cp active.pem former.pem; carrack ca rotate --watch --key-type {key_type}"));
    save_active_root(deployment);
    renew_both(deployment);

    save_secret(deployment, VAULT, "ca");
    for name in [VAULT, ACME] {
        assert_verified(deployment, name, "former.pem");
        assert_verified(deployment, name, "ca.crt");
    }
}

/// Requests both renewals through the `Issuing` condition. After a failed request, cert-manager would wait an hour.
fn renew_both(deployment: &Deployment) {
    let revisions = [VAULT, ACME].map(|name| (name, revision(deployment, name)));
    let patch = json!({ "status": { "conditions": [{ "type": "Issuing", "status": "True", "reason": "Test" }] } });
    deployment.run(&format!("kubectl patch certificate {VAULT} {ACME} --subresource status --type merge -p '{patch}'"));

    for (name, former) in revisions {
        wait_for_revision(deployment, name, former + 1);
        assert_verified(deployment, name, "active.pem");
    }
}

/// Waits for two renewals, because the first may be due at once.
fn assert_scheduled_renewal(deployment: &Deployment, name: &str) {
    let former = revision(deployment, name);
    let patch = json!({ "spec": { "renewBefore": "71h59m50s" } });
    deployment.run(&format!("kubectl patch certificate {name} --type merge -p '{patch}'"));

    wait_for_revision(deployment, name, former + 2);
    assert_verified(deployment, name, "active.pem");
}

fn assert_renewal_after_revocation(deployment: &Deployment) {
    let former = revision(deployment, ACME);
    save_secret(deployment, ACME, "tls");
    let serial = deployment.run("openssl x509 -in tls.crt -noout -serial | cut -d= -f2");
    deployment.run(&format!("carrack leaf revoke {:0>40}", serial.trim()));

    // cert-manager caches the renewal information in the status for an hour.
    let patch = json!({ "status": { "acme": null } });
    deployment.run(&format!("kubectl patch certificate {ACME} --subresource status --type merge -p '{patch}'"));

    wait_for_revision(deployment, ACME, former + 1);
    assert_verified(deployment, ACME, "active.pem");
}

/// Returns the number of certificates that cert-manager has obtained for a `Certificate`.
fn revision(deployment: &Deployment, name: &str) -> u64 {
    deployment.run(&format!("kubectl get certificate {name} -o jsonpath={{.status.revision}}")).parse().unwrap_or(0)
}

#[track_caller]
fn wait_for_revision(deployment: &Deployment, name: &str, expected: u64) {
    wait::until(&format!("revision {expected} of the Certificate {name}"), || {
        let describe = || deployment.run("kubectl get issuers,certificates,certificaterequests,orders -o wide");
        wait::holds(revision(deployment, name) >= expected, describe)
    });

    deployment.run(&format!("kubectl wait certificate {name} --for condition=Ready --timeout 2m"));
}

fn save_active_root(deployment: &Deployment) {
    write_file("active.pem", &roots::active_pem(&deployment.cluster.client()));
}

/// Copies `tls.crt` or `ca.crt` from a `Certificate`'s Secret to a file of that name.
fn save_secret(deployment: &Deployment, name: &str, stem: &str) {
    deployment
        .run(&format!(r"kubectl get secret {name}-tls -o 'jsonpath={{.data.{stem}\.crt}}' | base64 -d > {stem}.crt"));
}

/// Asserts that the Secret has the service's identity, and a chain to the root in the file `root`.
fn assert_verified(deployment: &Deployment, name: &str, root: &str) {
    save_secret(deployment, name, "tls");
    deployment
        .run(&format!("openssl verify -x509_strict -purpose sslserver -CAfile {root} -untrusted tls.crt tls.crt"));

    let names = deployment.run("openssl x509 -in tls.crt -noout -ext subjectAltName");
    assert!(names.contains(&format!("URI:spiffe://example.org/ns/default/dc/dc1/svc/{name}")), "{names}");
}
