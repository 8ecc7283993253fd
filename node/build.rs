//! Records the commit and the enabled cargo features for `--version` of both binaries.

use std::{env, path::Path, process::Command};

/// The environment variable that supplies the commit when building from a source archive.
const COMMIT_VARIABLE: &str = "CARRACK_BUILD_COMMIT";

fn main() {
    println!("cargo::rerun-if-env-changed={COMMIT_VARIABLE}");
    let commit = env::var(COMMIT_VARIABLE).ok().filter(|commit| !commit.is_empty()).or_else(commit_of_checkout);
    println!("cargo::rustc-env=CARRACK_VERSION_COMMIT={}", commit.as_deref().unwrap_or("unknown"));

    let features = env::var("CARGO_CFG_FEATURE").ok().filter(|features| !features.is_empty());
    println!("cargo::rustc-env=CARRACK_VERSION_FEATURES={}", features.as_deref().unwrap_or("none"));
}

fn commit_of_checkout() -> Option<String> {
    // Without this check, git would report the commit of any repository that the source was unpacked in.
    let directory = env::current_dir().ok()?;
    let workspace = directory.ancestors().find(|directory| directory.join("Cargo.lock").exists())?;
    if !workspace.join(".git").exists() {
        return None;
    }

    // The reflog changes with every commit. Cargo would rerun this script on every build for a path that does not
    // exist.
    let watched = ["HEAD", "logs/HEAD"].into_iter().filter_map(|name| git(&["rev-parse", "--git-path", name]));
    for path in watched.filter(|path| Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={path}");
    }

    git(&["rev-parse", "--short=12", "HEAD"])
}

/// Returns the output of a git command, or `None` if git is missing or fails.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
