//! Runs small Go and Java clients, with pinned library versions, against real servers and agents.

mod consul_api;
mod spiffe;
mod vault_api;

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use carrack_tests::binary;

/// Builds a command of a Go module in `tests/foreign/libraries`, and returns its executable.
pub(crate) fn build_go_command(module: &str, command: &str) -> PathBuf {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("foreign/libraries").join(module);
    let executable = binary::target_directory().join("foreign/go").join(module).join(command);

    let output = Command::new("go")
        .args(["build", "-buildvcs=false", "-o"])
        .arg(&executable)
        .arg(format!("./{command}"))
        .current_dir(source)
        .output()
        .expect("failed to run `go`; `.ci/tools` installs it");
    assert!(output.status.success(), "failed to build {command}:\n{}", String::from_utf8_lossy(&output.stderr));

    executable
}
