//! What `simulation/optimised` adds to the arguments of the compiler.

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
