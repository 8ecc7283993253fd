//! Runs the `openssl` command as an independent certificate verifier.

use std::process::{Command, Stdio};

use crate::leaf::LeafFiles;

/// Runs `openssl`, and returns its exit code and its combined standard output and standard error.
///
/// # Panics
/// Panics if the process cannot be started.
pub fn openssl(arguments: &[&str]) -> (Option<i32>, String) {
    let output = Command::new("openssl").args(arguments).stdin(Stdio::null()).output();
    let output = output.expect("failed to start openssl (Debian: apt install openssl)");
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&text).into_owned())
}

/// Runs `openssl`, and returns its output.
///
/// # Panics
/// Panics if the exit code is not 0.
#[track_caller]
pub fn expect_openssl(arguments: &[&str]) -> String {
    let (code, text) = openssl(arguments);
    assert_eq!(code, Some(0), "command failed: openssl {}\n{text}", arguments.join(" "));
    text
}

/// Asserts that the leaf verifies against the roots in the file `roots`, both as a TLS server and as a TLS client.
///
/// # Panics
/// Panics if verification fails, or if it also succeeds without the roots.
#[track_caller]
pub fn assert_verified(leaf: &LeafFiles, roots: &str) {
    for purpose in ["sslserver", "sslclient"] {
        let verify = ["verify", "-x509_strict", "-purpose", purpose];
        let verified =
            expect_openssl(&[&verify[..], &["-CAfile", roots, "-untrusted", &leaf.chain, &leaf.leaf]].concat());
        assert_eq!(verified, format!("{}: OK\n", leaf.leaf));
    }

    let without_roots = openssl(&["verify", "-no-CAfile", "-no-CApath", "-untrusted", &leaf.chain, &leaf.leaf]);
    assert_ne!(without_roots.0, Some(0), "openssl verified the leaf without any trusted root: {}", without_roots.1);
}
