//! Finds third-party programs on `PATH`, or installs them from conda-forge into `target/foreign`.

use std::{
    env, fs,
    path::PathBuf,
    process::{Command, Output},
};

use anyhow::{Context, ensure};

use crate::binary;

/// Searches `PATH` for a program.
pub fn on_path(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).map(|directory| directory.join(name)).find(|program| program.is_file())
}

/// Returns the path of the program `name`. If it is not on `PATH`, installs the conda-forge `package` (`name=version`).
pub fn find(name: &str, package: &str) -> anyhow::Result<PathBuf> {
    if let Some(found) = on_path(name) {
        return Ok(found);
    }
    Ok(install(package)?.join("bin").join(name))
}

/// Installs a conda-forge package unless it is already installed, and returns its directory.
pub fn install(package: &str) -> anyhow::Result<PathBuf> {
    let directory = binary::target_directory().join("foreign");
    fs::create_dir_all(&directory).with_context(|| format!("failed to create {}", directory.display()))?;
    let lock = fs::File::create(directory.join("programs.lock"))?;
    lock.lock().context("failed to wait for another run that installs a program")?;

    let environment = directory.join(package);
    let stamp = environment.join("installed");
    if !stamp.exists() {
        let install = ["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge", "--prefix"];
        let installed = Command::new("micromamba").args(install).arg(&environment).arg(package).output();
        let Output { status, stderr, .. } =
            installed.with_context(|| format!("cannot install {package}: put `micromamba` on PATH"))?;
        ensure!(status.success(), "micromamba cannot install {package}: {}", String::from_utf8_lossy(&stderr));
        fs::write(&stamp, package)?;
    }

    Ok(environment)
}
