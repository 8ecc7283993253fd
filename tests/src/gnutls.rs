//! Runs `certtool` from GnuTLS as an independent certificate verifier.

use std::process::{Command, Stdio};

/// Asserts that the chain in the file `chain` (leaf first) verifies against the roots in the file `roots`.
///
/// # Panics
/// Panics if verification fails.
#[track_caller]
pub fn assert_trusted(chain: &str, roots: &str) {
    if let Err(output) = verify(chain, roots, &[]) {
        panic!("verification failed: {output}");
    }
}

/// Like [`assert_trusted`], with the CRLs in the file `crls`. The error has the output of `certtool`.
pub fn verify_with_crls(chain: &str, roots: &str, crls: &str) -> Result<(), String> {
    verify(chain, roots, &["--load-crl", crls])
}

fn verify(chain: &str, roots: &str, flags: &[&str]) -> Result<(), String> {
    let arguments = [&["--verify", "--load-ca-certificate", roots, "--infile", chain], flags].concat();
    let output = Command::new("certtool").args(&arguments).stdin(Stdio::null()).output();
    let output = output.expect("failed to start certtool (Debian: apt install gnutls-bin)");

    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let is_trusted =
        output.status.success() && text.contains("Chain verification output: Verified. The certificate is trusted.");
    if is_trusted { Ok(()) } else { Err(format!("certtool {}\n{text}", arguments.join(" "))) }
}
