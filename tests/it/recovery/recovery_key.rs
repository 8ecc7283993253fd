//! Restores the root with the recovery key after every server is lost, following `docs/runbooks/all-backups-lost.md`.

use std::fs;

use carrack_keys::sealing::{AgeSealer, Sealer};
use carrack_tests::{cluster::Cluster, roots, wait};

#[test]
fn the_recovery_key_restores_the_root_after_every_server_is_lost() {
    let recovery_key = AgeSealer.generate().expect("failed to generate a key");
    let recipient = recovery_key.recipient().to_string();
    let scratch = tempfile::tempdir().expect("failed to create a temporary directory");
    let export = scratch.path().join("kept");
    let export_path = export.display().to_string();
    let trust_domain = ["--trust-domain", "mesh.example"];

    let lost =
        Cluster::builder(1).flags(&[trust_domain.as_slice(), &["--recovery-recipient", &recipient]].concat()).form();
    let output = lost.carrack(&["ca", "export", "--out", &export_path]).expect_output();
    assert!(output.contains(&recipient), "{output}");
    let trusted = roots::bundle_pem(&lost);
    drop(lost);

    let sealed = fs::read(export.join("root.key.age")).expect("failed to read the exported root key");
    let key = AgeSealer.unseal(&sealed, &recovery_key).expect("failed to decrypt the root key with the recovery key");
    let [key_file, certificate] = ["root.key", "root.pem"].map(|name| export.join(name));
    fs::write(&key_file, &*key).expect("failed to write the file");

    let new = Cluster::builder(1).flags(&trust_domain).form();
    let refused = new.carrack(&["ca", "export", "--out", &export_path]);
    assert!(refused.code == Some(1) && refused.errors.contains("--without-recovery"), "{refused:?}");

    let changes = [format!("PrivateKey=@{}", key_file.display()), format!("RootCert=@{}", certificate.display())];
    new.carrack(&["ca", "config", &changes[0], &changes[1]]).expect_output();
    wait::until("the original root to be active again", || {
        let active = new.carrack(&["ca", "roots", "--format", "json"]).expect_json();
        let roots = active["Roots"].as_array().cloned().unwrap_or_default();
        let certificate = roots.iter().find(|root| root["Active"] == true).map(|root| root["RootCert"].to_string());
        let expected = serde_json::to_string(&trusted).expect("failed to serialize the string as JSON");
        wait::holds(certificate.as_ref() == Some(&expected), || format!("{active}"))
    });
}
