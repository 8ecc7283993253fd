//! Roots in Vault, OpenBao and an HSM sign CRLs. Vault's permission for that is optional until a verifier subscribes.

use std::{fs, path::Path};

use carrack_tests::{cluster::Cluster, openssl::expect_openssl, roots, vault_server::VaultServer, wait};

use super::{Hsm, openbao, softhsm, vault};
use crate::{crls::lint, programs::host::Host};

const GUIDE: &str = include_str!("../../../docs/guides/vault.md");
const PERMISSION: &str = "sign-revocation-list";

#[test]
#[ignore = "run by .ci/full providers"]
fn a_root_in_an_hsm_signs_a_crl() {
    let host = Host::new();
    let hsm = Hsm::new(host.directory.path());
    let cluster = Cluster::builder(1).program(&hsm.program).form();
    let _subscriber = host.renew(&cluster, "web", &["--crl"]);
    wait_for_crl_file(&host);

    let module = format!("Module={}", softhsm());
    let pin = format!("PinFile={}", hsm.pin.display());
    change_provider(&cluster, &["ca", "config", "Provider=pkcs11", &module, "TokenLabel=roots", &pin]);
    withdraw_active_issuer(&cluster);
    verify_root_crl(&cluster, &host);
}

#[test]
#[ignore = "run by .ci/full providers"]
fn a_root_in_vault_signs_a_crl_once_the_policy_allows_it() {
    extend_policy(&vault());
}

#[test]
#[ignore = "run by .ci/full providers"]
fn a_root_in_openbao_signs_a_crl_once_the_policy_allows_it() {
    extend_policy(&openbao());
}

fn extend_policy(program: &Path) {
    let vault = VaultServer::start(program);
    let cluster = Cluster::form(1);
    let host = Host::new();
    let policy = GUIDE.split("```").find_map(|block| block.strip_prefix("hcl")).expect("the guide has no policy");
    vault.allow("carrack", &String::from_iter(policy.split_inclusive('\n').filter(|line| !line.contains(PERMISSION))));
    fs::write(host.path("token"), vault.token("carrack")).expect("failed to write a test file");
    let address = format!("Address={}", vault.address);
    let token = format!("Token=@{}", host.path("token"));
    let to_vault = ["ca", "config", "Provider=vault", &address, "RootPKIPath=connect-root", &token];

    let subscriber = host.renew(&cluster, "web", &["--crl"]);
    wait_for_crl_file(&host);
    let refused = cluster.carrack(&to_vault);
    assert!(refused.code == Some(1) && refused.errors.contains(PERMISSION), "{refused:?}");

    subscriber.stop();
    let subscribers = cluster.carrack(&["ca", "crl-subscribers", "--format", "json"]).expect_json();
    let id = subscribers[0]["ID"].as_str().expect("the subscriber is not listed");
    cluster.carrack(&["ca", "crl-subscribers", "--remove", id]).expect_output();

    change_provider(&cluster, &to_vault);
    let subscriber = host.renew(&cluster, "api", &["--crl"]);
    let wait_for_refusal =
        |reason| wait::until(reason, || wait::holds(subscriber.log().contains(reason), || subscriber.log()));
    wait_for_refusal(PERMISSION);
    wait::until("the leader to log Vault's refusal", || {
        wait::holds(cluster.any().log().contains("(Vault path: "), || cluster.any().log_tail())
    });
    cluster.carrack(&["status", "--quiet"]).expect_output();
    assert_eq!(
        cluster.any().status(&cluster.token).expect("failed to read the status")["Problems"],
        serde_json::json!([])
    );

    // The withdrawal does not wait until Vault signs the CRL.
    withdraw_active_issuer(&cluster);
    vault.allow("carrack", policy);
    verify_root_crl(&cluster, &host);
    wait_for_refusal("does not backdate");
    assert!(!Path::new(&subscriber.file("crl.pem")).exists(), "a refused subscriber received CRLs");
}

fn wait_for_crl_file(host: &Host) {
    wait::until("crl.pem", || fs::metadata(host.path("web/crl.pem")).map_err(|error| error.to_string()));
}

fn change_provider(cluster: &Cluster, command: &[&str]) {
    let old = roots::active_id(cluster);
    cluster.carrack(command).expect_output();
    wait::until("a new active root", || {
        wait::holds(roots::active_id(cluster) != old, || cluster.carrack(&["ca", "status"]).output)
    });
}

fn withdraw_active_issuer(cluster: &Cluster) {
    let root = roots::active_id(cluster);
    let status = cluster.any().status(&cluster.token).expect("failed to read the status");

    let mut issuers = status["Ca"]["Issuers"].as_array().into_iter().flatten();
    let issuer = issuers.find(|issuer| issuer["RootId"] == root).and_then(|issuer| issuer["Id"].as_str());
    cluster
        .carrack(&["ca", "withdraw", "--issuer", issuer.expect("the root has no issuer"), "--force"])
        .expect_output();
}

/// Checks the active root's CRL with OpenSSL and `pkilint`. The CRL must list an issuer, and not expire before the
/// root.
fn verify_root_crl(cluster: &Cluster, host: &Host) {
    let client = cluster.any().client();
    let root_file = host.path("root.pem");
    let crl_file = host.path("root.crl");
    let roots = client.read("/v1/connect/ca/roots").expect("failed to read the roots");
    let root = roots["Roots"].as_array().into_iter().flatten().find(|root| root["Active"] == true);
    let root = root.expect("no root is active");
    // Unlike `ca crl`, this route does not wait for the clock skew.
    let crl = wait::until("the root's CRL", || {
        let changes = client.with_token(&cluster.token).read("/v1/carrack/crl/changes")?;
        let crl = changes["Changed"].as_array().into_iter().flatten().find(|crl| crl["Signer"] == root["ID"]);
        crl.filter(|crl| crl["Number"] != 1).cloned().ok_or_else(|| cluster.any().log_tail())
    });

    for (file, pem) in [(&root_file, &root["RootCert"]), (&crl_file, &crl["PEM"])] {
        fs::write(file, pem.as_str().expect("the PEM field is missing")).expect("failed to write a test file");
    }
    expect_openssl(&["verify", "-crl_check_all", "-CRLfile", &crl_file, "-CAfile", &root_file, &root_file]);
    assert!(expect_openssl(&["crl", "-in", &crl_file, "-noout", "-text"]).contains("Serial Number: "));

    let date = |kind, file, field| {
        let line = expect_openssl(&[kind, "-in", file, "-noout", "-dateopt", "iso_8601", field]);
        line.split_once('=').expect("openssl printed no date").1.to_owned()
    };
    let next_update = date("crl", &crl_file, "-nextupdate");
    let not_after = date("x509", &root_file, "-enddate");
    assert!(next_update >= not_after, "the CRL expires at {next_update}, and the root at {not_after}");
    lint(&crl_file);
}
