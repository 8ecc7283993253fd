//! The `carrack` binary under test: built once per process, with the profile of the tests or benches.

use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
};

/// The environment variable that selects the binary for the black-box tests. `.ci/full` sets it to the release build.
const TEST_BINARY: &str = "CARRACK_TEST_BINARY";
const TEST_SIDECAR: &str = "CARRACK_TEST_SIDECAR";
/// The environment variable that selects the binary for the benchmarks, to compare two builds on one machine.
const BENCH_BINARY: &str = "CARRACK_BENCH_BINARY";

/// The path of the `carrack` binary. It is built from the current sources, unless an environment variable names another
/// one.
///
/// # Panics
/// Panics if the build fails.
pub fn carrack() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| build("carrack", if is_test() { TEST_BINARY } else { BENCH_BINARY }))
}

/// Like [`carrack()`], for the `carrack-sidecar` binary.
pub fn sidecar() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| build("carrack-sidecar", TEST_SIDECAR))
}

/// Returns whether [`carrack()`] is the unoptimized binary that the tests build.
pub fn is_test_build() -> bool {
    cfg!(debug_assertions) && std::env::var_os(TEST_BINARY).is_none()
}

/// The directory that cargo builds into.
pub fn target_directory() -> PathBuf {
    let directory = profile_directory();
    directory.parent().expect("the profile directory has no parent").into()
}

fn build(name: &str, variable: &str) -> PathBuf {
    if let Some(other) = std::env::var_os(variable) {
        // Cargo runs tests in the package's directory, but the environment variable's path is relative to the
        // workspace.
        return workspace().join(other);
    }

    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--locked", "--quiet", "--bin", name]);
    if is_test() {
        // Cargo unifies features across the packages that it builds together. Selecting the workspace and one test
        // gives the same features as `cargo test --workspace`, so the dependencies are not rebuilt.
        cargo.args(["--workspace", "--test", "tidy"]);
    } else {
        cargo.args(["--package", "carrack-benches", "--package", name]);
    }
    cargo.arg("--target-dir").arg(target_directory());
    if profile_directory().ends_with("release") {
        cargo.arg("--release");
    }

    let status = cargo.current_dir(workspace()).status().expect("failed to start cargo");
    assert!(status.success(), "failed to build {name}: cargo exited with {status}");
    profile_directory().join(name)
}

/// The root of the workspace.
pub(crate) fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the package directory has no parent")
}

/// Returns the output directory of the running executable's profile: `target/debug` or `target/release`.
fn profile_directory() -> PathBuf {
    let directory = executable_directory();
    if is_test() { directory.parent().expect("`deps` has no parent directory").into() } else { directory }
}

/// Cargo puts test executables in `deps`, and binaries in its parent directory.
fn is_test() -> bool {
    executable_directory().ends_with("deps")
}

fn executable_directory() -> PathBuf {
    let executable = std::env::current_exe().expect("failed to find the current executable");
    executable.parent().expect("the executable has no parent directory").into()
}
