//! What the scripts that build the simulator do before they call the compiler.

use std::process::Command;

use super::files::root;

/// The arguments with which it calls the compiler for a package's crate, when cargo gives these.
pub(crate) fn arguments(package: &str, name: &str, given: &[&str]) -> Vec<String> {
    let mut wrapper = Command::new(root().join("simulation/optimised"));
    wrapper.arg("echo").args(given).env("CARGO_PKG_NAME", package).env("CARGO_CRATE_NAME", name);
    let output = wrapper.output().expect("the script can be started");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).split_whitespace().map(str::to_owned).collect()
}

/// The exit code and the message of `simulation/quicken` on a machine without LLVM's tools, where nothing was built yet.
pub(crate) fn quicken_without_llvm(argument: &str, rustflags: Option<&str>) -> (Option<i32>, String) {
    let target = tempfile::tempdir().expect("a directory can be made");
    let mut quicken = Command::new(root().join("simulation/quicken"));
    quicken.arg(argument).env("CARGO_TARGET_DIR", target.path()).env("LLVM_PROFDATA", "absent-profdata");
    quicken.env_remove("RUSTFLAGS").envs(rustflags.map(|flags| ("RUSTFLAGS", flags)));
    let output = quicken.output().expect("the script can be started");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}
