//! Installs third-party clients in `target/foreign`, and runs scripts that use them. Python clients come from
//! `tests/foreign/requirements.txt`, and Node.js clients from `tests/foreign/package.json`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use anyhow::{Context, bail, ensure};

use crate::binary;

/// The Python clients and their versions.
const REQUIREMENTS: &str = include_str!("../foreign/requirements.txt");
/// The Node.js clients and their locked dependencies.
const PACKAGE: &str = include_str!("../foreign/package.json");
const PACKAGE_LOCK: &str = include_str!("../foreign/package-lock.json");

/// A Python virtual environment with the clients installed.
pub struct Python {
    executable: PathBuf,
}

impl Python {
    /// Creates the virtual environment and installs the clients, unless the same requirements are already installed.
    pub fn with_clients() -> anyhow::Result<Self> {
        Self::with("foreign", REQUIREMENTS)
    }

    /// Like [`Self::with_clients`], for other packages in another subdirectory of the target directory.
    pub fn with(directory: &str, requirements: &str) -> anyhow::Result<Self> {
        let directory = binary::target_directory().join(directory);
        fs::create_dir_all(&directory).with_context(|| format!("failed to create {}", directory.display()))?;
        let lock = fs::File::create(directory.join("lock"))?;
        lock.lock().context("failed to wait for another run that installs the clients")?;

        let python = Self { executable: directory.join("venv/bin/python") };
        let stamp = directory.join("installed.txt");
        if fs::read_to_string(&stamp).is_ok_and(|installed| installed == requirements) && python.executable.exists() {
            return Ok(python);
        }

        python.install(&directory, requirements)?;
        fs::write(&stamp, requirements)?;
        Ok(python)
    }

    fn install(&self, directory: &Path, packages: &str) -> anyhow::Result<()> {
        let environment = directory.join("venv");
        let created = Command::new("python3").args(["-m", "venv", "--clear"]).arg(&environment).output();
        check_output("python3 -m venv (Debian: apt install python3-venv)", created?)?;

        let requirements = directory.join("requirements.txt");
        fs::write(&requirements, packages)?;
        // Compiling all of Ansible's modules takes longer than its test.
        let pip = ["-m", "pip", "install", "--quiet", "--no-compile", "--disable-pip-version-check", "--requirement"];
        let installed = Command::new(&self.executable).args(pip).arg(&requirements).output();
        check_output("pip install of the third-party clients", installed?).map(|_| ())
    }

    /// Returns the path of the interpreter.
    pub fn path(&self) -> &Path {
        &self.executable
    }

    /// A command that runs this Python.
    pub fn command(&self) -> Command {
        Command::new(&self.executable)
    }

    /// Runs `script` and returns its standard output. A nonzero exit code is an error that includes the traceback.
    pub fn run(&self, script: &str, arguments: &[&str]) -> anyhow::Result<String> {
        let output = self.command().arg("-c").arg(script).args(arguments).output();
        check_output("a Python script", output.context("failed to start Python")?)
    }
}

/// Node.js with the clients.
pub struct Node {
    directory: PathBuf,
}

impl Node {
    /// Installs the clients, unless an earlier run has done so with the same lock file.
    pub fn with_clients() -> anyhow::Result<Self> {
        let directory = binary::target_directory().join("foreign/node");
        fs::create_dir_all(&directory).with_context(|| format!("failed to create {}", directory.display()))?;
        let lock = fs::File::create(directory.join("lock"))?;
        lock.lock().context("failed to wait for another run that installs the clients")?;

        let stamp = directory.join("installed.json");
        if fs::read_to_string(&stamp).is_ok_and(|installed| installed == PACKAGE_LOCK) {
            return Ok(Self { directory });
        }

        for (name, text) in [("package.json", PACKAGE), ("package-lock.json", PACKAGE_LOCK)] {
            fs::write(directory.join(name), text)?;
        }
        let install = ["ci", "--ignore-scripts", "--no-audit", "--no-fund"];
        let installed = Command::new("npm").args(install).current_dir(&directory).output();
        check_output("npm ci", installed.context("failed to start npm (Debian: apt install npm)")?)?;

        fs::write(&stamp, PACKAGE_LOCK)?;
        Ok(Self { directory })
    }

    /// Returns the directory that contains `node_modules`.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Runs `script` and returns its standard output. A nonzero exit code is an error that includes the script's
    /// output.
    pub fn run(&self, script: &str, arguments: &[&str]) -> anyhow::Result<String> {
        let output =
            Command::new("node").args(["-e", script, "--"]).args(arguments).current_dir(&self.directory).output();
        check_output("a Node.js script", output.context("failed to start Node.js")?)
    }
}

/// Returns the standard output of a successful command, or an error with all of its output.
fn check_output(description: &str, output: Output) -> anyhow::Result<String> {
    if !output.status.success() {
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        bail!("{description} exited with {}\n{stdout}{stderr}", output.status);
    }

    ensure!(output.stdout.len() < OUTPUT_BYTES_MAX, "{description} printed more than {OUTPUT_BYTES_MAX} bytes");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Maximum size of a script's output. More output indicates a bug.
const OUTPUT_BYTES_MAX: usize = 16 << 20;
