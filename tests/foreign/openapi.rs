//! Third-party programs use the OpenAPI description of a running server.

use std::process::Command;

use carrack_tests::{binary, foreign::Python};

/// Runs a script in a new network namespace, in which it starts its own server.
fn run(script: &str) {
    let python = Python::with("foreign/openapi", include_str!("openapi/requirements.txt"))
        .expect("failed to install the OpenAPI tools with pip");

    let mut unshare = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        unshare.args(["--user", "--map-root-user"]);
    }

    let script = format!("{}/foreign/openapi/{script}", env!("CARGO_MANIFEST_DIR"));
    let output = unshare
        .arg("--net")
        .arg(python.path())
        .args(["-B", &script])
        .arg(binary::carrack())
        .output()
        .expect("failed to run unshare");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "run by .ci/full openapi"]
fn schemathesis_finds_no_server_error_and_no_schema_mismatch() {
    run("conformance.py");
}

#[test]
#[ignore = "run by .ci/full openapi"]
fn a_generated_python_client_creates_a_token_signs_a_csr_and_follows_a_rotation() {
    run("generated_client.py");
}
