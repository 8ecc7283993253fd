//! Certificate revocation lists (CRLs): their delivery to subscribers, checked with `openssl verify -crl_check_all`.

mod admission;
mod datacenters;
mod deltas;
mod files;
mod issuers;
mod recovery;
mod withdrawal;

use std::{
    fs,
    path::{Path, PathBuf},
};

use carrack_tests::{cluster::Cluster, json::text, openssl::openssl, renewal::Renewal, server::Server, wait};
use tempfile::{NamedTempFile, TempDir};

// The results that `openssl verify` prints.
const VALID: &str = ": OK";
const REVOKED: &str = "certificate revoked";
const NO_CRL: &str = "unable to get certificate CRL";

/// A certificate that no process renews.
struct Leaf {
    serial: String,
    issuer: String,
    /// The certificate, followed by its chain.
    file: NamedTempFile,
}

impl Leaf {
    /// Waits until `server` issues a certificate for `service`.
    #[track_caller]
    fn issue(server: &Server, token: &str, service: &str) -> Self {
        let client = server.client().with_token(token);
        let leaf = wait::until("a certificate", || client.read(&format!("/v1/agent/connect/ca/leaf/{service}")));
        let serial = text(&leaf["SerialNumber"]).to_owned();
        let records =
            wait::until("the issuance record", || client.read(&format!("/v1/carrack/leaves?serial={serial}")));

        let file = NamedTempFile::new().expect("failed to create a temporary file");
        write(file.path(), text(&leaf["CertPEM"]));
        Self { serial, issuer: text(&records["Leaves"][0]["Issuer"]).to_owned(), file }
    }
}

impl AsRef<Path> for Leaf {
    fn as_ref(&self) -> &Path {
        self.file.path()
    }
}

/// Verifies certificates with the `roots.pem` and `crl.pem` in a directory.
struct Verifier(PathBuf);

impl Verifier {
    /// Saves the output of `ca roots` and `ca crl` in `directory`.
    #[track_caller]
    fn download(server: &Server, token: &str, directory: &Path) -> Self {
        for (name, command) in [("crl.pem", &["ca", "crl"][..]), ("roots.pem", &["ca", "roots", "--pem"])] {
            write(&directory.join(name), &wait::until(name, || server.carrack(token, command).output_or_reason()));
        }
        Self(directory.into())
    }

    fn check(&self, leaf: &Path, expected: &str) -> Result<(), String> {
        let [roots, crls, leaf] =
            [&self.0.join("roots.pem"), &self.0.join("crl.pem"), leaf].map(|path| path.display().to_string());
        let (code, output) =
            openssl(&["verify", "-crl_check_all", "-CAfile", &roots, "-CRLfile", &crls, "-untrusted", &leaf, &leaf]);
        wait::holds(output.contains(expected) && (code == Some(0)) == (expected == VALID), || output)
    }

    #[track_caller]
    fn assert(&self, leaf: impl AsRef<Path>, expected: &str) {
        assert_eq!(self.check(leaf.as_ref(), expected), Ok(()), "expected `{expected}`");
    }

    #[track_caller]
    fn wait_for(&self, leaf: impl AsRef<Path>, expected: &str) {
        wait::until(&format!("OpenSSL to print `{expected}`"), || self.check(leaf.as_ref(), expected));
    }
}

/// Starts `leaf get --renew --crl`, and waits until its own certificate verifies.
#[track_caller]
fn subscribe(cluster: &Cluster, directory: &Path) -> (Renewal, Verifier) {
    let renewal = Renewal::start(cluster, "web", directory, &["--crl"]);
    let verifier = Verifier(directory.into());
    wait::until("the first CRLs", || {
        verifier.check(renewal.leaf().as_ref(), VALID).map_err(|error| error + &renewal.log())
    });
    (renewal, verifier)
}

/// Waits until the datacenter has exactly one subscriber, which has loaded the current CRLs. Returns its ID.
#[track_caller]
fn wait_for_acknowledgement(cluster: &Cluster) -> String {
    let client = cluster.client();
    wait::until("the subscriber's acknowledgement", || {
        let all = client.read("/v1/carrack/crl/subscribers")?;
        wait::holds(all[0]["IsCurrent"] == true && all[1].is_null(), || all.to_string())
            .map(|()| text(&all[0]["ID"]).to_owned())
    })
}

#[track_caller]
fn assert_contains(text: &str, phrase: &str) {
    assert!(text.contains(phrase), "expected `{phrase}` in: {text}");
}

fn temporary_directory() -> TempDir {
    TempDir::new().expect("failed to create a temporary directory")
}

#[track_caller]
fn write(path: &Path, contents: &str) {
    fs::write(path, contents).expect("failed to write the file");
}
