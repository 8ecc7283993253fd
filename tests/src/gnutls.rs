//! Runs `certtool` from GnuTLS as an independent certificate verifier.

use std::process::{Command, Stdio};

/// Asserts that the chain in the file `chain` (leaf first) verifies against the roots in the file `roots`.
///
/// # Panics
/// Panics if verification fails.
#[track_caller]
pub fn assert_trusted(chain: &str, roots: &str) {
    let arguments = ["--verify", "--load-ca-certificate", roots, "--infile", chain];
    let output = Command::new("certtool").args(arguments).stdin(Stdio::null()).output();
    let output = output.expect("failed to start certtool (Debian: apt install gnutls-bin)");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let is_trusted =
        output.status.success() && text.contains("Chain verification output: Verified. The certificate is trusted.");
    assert!(is_trusted, "verification failed: certtool {}\n{text}", arguments.join(" "));
}
