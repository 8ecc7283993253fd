//! Real verifiers enforce carrack's CRLs with the recipes from `docs/guides/crls.md`, and `pkilint` checks the CRLs.

mod availability;
mod libraries;
mod peer;
mod verifiers;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    process::Command,
};

use carrack_tests::{cluster::Cluster, foreign::Python, wait};

use self::{peer::Peer, verifiers::Verifiers};
use crate::{identities::rotate, programs::code_blocks};

const GUIDE: &str = include_str!("../../docs/guides/crls.md");
/// The errors that mean a failed certificate verification: nginx's status, a TLS alert, and Envoy's statistic.
const REJECTIONS: [&str; 3] = ["400 Bad Request", " alert", "fail_verify_error"];

/// Runs `command`, and waits until every verifier rejects `stolen`. The certificates of the first server must keep
/// working.
#[expect(clippy::print_stdout, reason = "the delays are reported, because a test must not depend on them")]
fn revoke(verifiers: &Verifiers, stolen: &Peer, command: &[&str]) {
    verifiers.probes.check_accepted(stolen).expect("the certificate was rejected before its revocation");
    let good = verifiers.issue(0);
    let started = wait::now();
    let mut rejections = BTreeMap::new();

    verifiers.mesh.run(command);
    wait::until("every verifier to reject the certificate", || {
        let results = verifiers.probes.results(stolen);
        for (name, error) in results.iter().filter_map(|(name, result)| Some((*name, result.as_ref().err()?))) {
            if REJECTIONS.iter().any(|text| error.contains(text)) {
                rejections.entry(name).or_insert_with(|| format!("after {:.1?}: {}", started.elapsed(), error.trim()));
            }
        }
        wait::holds(rejections.len() == results.len(), || format!("{results:?}"))
    });

    println!("{}: {rejections:#?}", command.join(" "));
    verifiers.probes.check_accepted(&good).expect("a valid certificate was rejected");
}

#[test]
fn verifiers_reject_a_revoked_leaf_issuer_and_root() {
    let mut verifiers = Verifiers::start(Cluster::form(2), None);
    verifiers.opt_in();
    let [leaf, under_issuer, under_root] = [0, 1, 0].map(|server| verifiers.issue(server));
    let issuer = verifiers.signer(&under_issuer, "Issuer");
    let root = verifiers.signer(&under_root, "Root");

    revoke(&verifiers, &leaf, &["leaf", "revoke", &leaf.serial]);
    let watched = verifiers.mesh.run(&["leaf", "revoke", &leaf.serial, "--watch"]);
    assert!(watched.contains("enforced by 4 of 4 CRL subscribers"), "{watched}");

    revoke(&verifiers, &under_issuer, &["ca", "revoke", "--issuer", &issuer, "--force"]);
    rotate(&verifiers.mesh.cluster);
    revoke(&verifiers, &under_root, &["ca", "revoke", "--root", &root, "--force"]);
}

/// Asserts that `pkilint` finds no violation of RFC 5280 in the CRL file.
#[track_caller]
pub(crate) fn lint(file: &str) {
    let python = Python::with_clients().expect("failed to install the third-party clients");
    let lint =
        ["-m", "pkilint.bin.lint_crl", "lint", "--type", "CRL", "--profile", "PKIX", "--severity", "ERROR", file];
    let output = python.command().args(lint).output().expect("failed to run Python");
    assert!(output.status.success(), "{output:?}");
}

#[test]
#[ignore = "run by .ci/full slow"]
fn pkilint_and_openssl_accept_the_crls() {
    let cluster = Cluster::form(1);
    let peer = wait::until("a certificate", || Peer::issue(cluster.any().http, &cluster.token));
    let recipe = code_blocks(GUIDE, "Reading the CRLs").concat();
    let (_, verify) = recipe.split_once('\n').expect("expected two commands in the guide");
    let wait_for_verdict = |expected: &str| {
        wait::until(expected, || {
            let crls = cluster.carrack(&["ca", "crl"]).output_or_reason()?;
            fs::write(peer.file("crl.pem"), &crls).expect("failed to write a test file");
            let output = format!("{:?}", Command::new("sh").args(["-c", verify]).current_dir(&peer.directory).output());
            wait::holds(output.contains(expected), || output).map(|()| crls)
        })
    };

    let before = wait_for_verdict("web.pem: OK");
    cluster.carrack(&["leaf", "revoke", &peer.serial]).expect_output();
    let all = before + &wait_for_verdict("certificate revoked");

    let crls = BTreeSet::from_iter(all.split_inclusive("-----END X509 CRL-----\n"));
    assert_eq!(crls.len(), 3, "expected the root's CRL, and the issuer's with and without an entry: {all}");
    for crl in crls {
        fs::write(peer.file("crl.pem"), crl).expect("failed to write a test file");
        lint(&peer.file("crl.pem"));
    }
}
