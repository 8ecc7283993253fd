//! The previous release, built from its commit. It is the only other release that this one communicates with.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, ensure};
use toml::Table;

use crate::binary;

/// The commit of release 0.6.0.
const COMMIT: &str = "68f42e40ba7b39e6f2fa7463807575c4e22909f3";

/// Returns the path of the release's `carrack` binary, and builds it if necessary.
///
/// # Panics
/// Panics if the build fails.
pub fn carrack() -> PathBuf {
    build().unwrap_or_else(|error| panic!("failed to build carrack at commit {COMMIT}: {error:#}"))
}

/// Returns the directory of the release's sources. It exists once [`carrack()`] has returned.
pub fn sources() -> PathBuf {
    directory().join("sources")
}

fn directory() -> PathBuf {
    binary::target_directory().join("foreign").join(COMMIT)
}

fn build() -> anyhow::Result<PathBuf> {
    let directory = directory();
    fs::create_dir_all(&directory).with_context(|| format!("failed to create {}", directory.display()))?;
    let lock = File::create(directory.join("lock"))?;
    lock.lock().context("failed to wait for another run that builds the release")?;

    let sources = sources();
    let target = directory.join("target");
    let built = target.join("debug/carrack");
    if !sources.exists() {
        check_out(&directory, &sources)?;
    }

    if !built.exists() {
        reuse_dependencies(&binary::target_directory().join("debug"), &target.join("debug"))?;

        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["build", "--locked", "--quiet", "--bin", "carrack"]);
        // The release is built only once, so incremental compilation would only waste disk space.
        cargo.env("CARGO_INCREMENTAL", "0");
        // Run cargo from the current workspace. In the release's directory, cargo would merge the compiler flags from
        // the configurations of both source trees, and rebuild every dependency.
        cargo.arg("--manifest-path").arg(sources.join("Cargo.toml")).current_dir(binary::workspace());

        let status = cargo.arg("--target-dir").arg(&target).status()?;
        ensure!(status.success(), "cargo build exited with {status}");
    }

    Ok(built)
}

/// Extracts the release's sources with `git archive`.
fn check_out(directory: &Path, sources: &Path) -> anyhow::Result<()> {
    let partial = directory.join("partial");
    fs::create_dir_all(&partial)?;

    let mut git = Command::new("git");
    git.args(["archive", COMMIT]).current_dir(binary::workspace()).stdout(Stdio::piped());
    let mut git = git.spawn().context("failed to start git")?;
    let archive = git.stdout.take().context("git has no output")?;
    let unpacked =
        Command::new("tar").arg("-x").current_dir(&partial).stdin(archive).status().context("failed to start tar")?;

    let archived = git.wait()?;
    ensure!(archived.success(), "the commit is missing; in a shallow clone, run `git fetch --unshallow`: {archived}");
    ensure!(unpacked.success(), "tar exited with {unpacked}");

    use_current_profiles(&partial)?;
    fs::rename(&partial, sources).context("failed to rename the source directory")
}

/// Replaces the Cargo profiles of the released sources with the current ones, so that cargo can reuse the dependencies
/// of the test build.
fn use_current_profiles(sources: &Path) -> anyhow::Result<()> {
    let read = |workspace: &Path| anyhow::Ok(fs::read_to_string(workspace.join("Cargo.toml"))?.parse::<Table>()?);
    let current = read(binary::workspace())?;
    let mut manifest = read(sources)?;

    manifest["profile"] = current["profile"].clone();
    Ok(fs::write(sources.join("Cargo.toml"), manifest.to_string())?)
}

/// Copies the compiled third-party dependencies, so that cargo rebuilds only those that differ. Modification times are
/// preserved, because cargo compares them.
fn reuse_dependencies(from: &Path, to: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from).with_context(|| format!("failed to read {}", from.display()))? {
        let entry = entry?;
        let path = entry.path();
        let copy = to.join(entry.file_name());
        let name = entry.file_name().to_string_lossy().into_owned();

        // Skip the test executables in `deps`. Their names do not contain `carrack`, and each is hundreds of megabytes.
        let is_executable = from.ends_with("deps") && path.extension().is_none();
        if is_executable || name.contains("carrack") || name == "incremental" {
            continue;
        }

        if entry.file_type()?.is_dir() {
            reuse_dependencies(&path, &copy)?;
        } else {
            fs::copy(&path, &copy).with_context(|| format!("failed to copy {}", path.display()))?;
            File::options().write(true).open(&copy)?.set_modified(entry.metadata()?.modified()?)?;
        }
    }
    Ok(())
}
