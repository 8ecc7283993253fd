//! Every server is lost, and with the recovery key the root comes back, as docs/operations/recovery.md has it.

use std::fs;

use carrack_base::keys::sealing::{AgeSealer, Sealer};
use carrack_tests::{cluster::Cluster, wait};

#[test]
fn the_recovery_key_brings_the_root_back_when_every_server_is_lost() {
    let own = AgeSealer.generate().expect("a recovery key can be made");
    let recipient = own.recipient().to_string();
    let place = tempfile::tempdir().expect("a temporary directory can be made");
    let kept = place.path().join("kept");
    let kept_text = kept.display().to_string();
    let trust_domain = ["--trust-domain", "mesh.example"];

    let lost = Cluster::form_with(1, &[trust_domain.as_slice(), &["--recovery-recipient", &recipient]].concat());
    let told = lost.carrack(&["ca", "export", "--out", &kept_text]).expect_output();
    assert!(told.contains(&recipient), "{told}");
    let trusted = lost.carrack(&["ca", "roots", "--pem"]).expect_output();
    drop(lost);

    let sealed = fs::read(kept.join("root.key.age")).expect("the key was written");
    let key = AgeSealer.unseal(&sealed, &own).expect("the recovery key opens it");
    let [key_file, certificate] = ["root.key", "root.pem"].map(|name| kept.join(name));
    fs::write(&key_file, &*key).expect("a file can be written");

    let new = Cluster::form_with(1, &trust_domain);
    let refused = new.carrack(&["ca", "export", "--out", &kept_text]);
    assert!(refused.code == Some(1) && refused.errors.contains("--without-recovery"), "{refused:?}");
    let changes = [format!("PrivateKey=@{}", key_file.display()), format!("RootCert=@{}", certificate.display())];
    new.carrack(&["ca", "config", &changes[0], &changes[1]]).expect_output();
    wait::until("the root that everybody trusts to be active again", || {
        let active = new.carrack(&["ca", "roots", "--format", "json"]).expect_json();
        let roots = active["Roots"].as_array().cloned().unwrap_or_default();
        let certificate = roots.iter().find(|root| root["Active"] == true).map(|root| root["RootCert"].to_string());
        let wanted = serde_json::to_string(&trusted).expect("a text is JSON");
        wait::holds(certificate.as_ref() == Some(&wanted), || format!("{active}"))
    });
}
