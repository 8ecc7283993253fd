//! Runs the servers of another product, each with a JSON configuration file and a temporary directory.

use std::{
    env,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command},
    thread,
    time::Duration,
};

use anyhow::{Context, bail};
use serde_json::Value;
use tempfile::TempDir;

use crate::wait;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Server processes, which are killed when the value is dropped.
pub struct ServerProcesses {
    children: Vec<(Child, PathBuf)>,
    directory: TempDir,
}

impl ServerProcesses {
    pub fn new() -> anyhow::Result<Self> {
        Ok(Self { children: Vec::new(), directory: tempfile::tempdir()? })
    }

    /// Starts a server. `config` receives its data directory. The configuration file is the last argument.
    pub fn start(
        &mut self,
        program: &Path,
        arguments: &[&str],
        config: impl FnOnce(&Path) -> Value,
    ) -> anyhow::Result<()> {
        let home = self.directory.path().join(self.children.len().to_string());
        let data = home.join("data");
        let config_file = home.join("config.json");
        fs::create_dir_all(&data)?;
        fs::write(&config_file, config(&data).to_string())?;

        self.spawn(program, &[arguments, &[&config_file.to_string_lossy()]].concat())
    }

    /// Starts a process that has no configuration file.
    pub fn spawn(&mut self, program: &Path, arguments: &[&str]) -> anyhow::Result<()> {
        let log_file = self.directory.path().join(format!("{}.log", self.children.len()));
        let log = File::create(&log_file)?;

        let mut command = Command::new(program);
        // Clear the environment, because the user's variables may point these programs at a real cluster.
        command.env_clear().envs(env::vars_os().filter(|(name, _)| name == "PATH" || name == "HOME"));
        command.env("XDG_STATE_HOME", self.directory.path());
        command.env("CHECKPOINT_DISABLE", "1").args(arguments).stdout(log.try_clone()?).stderr(log);

        self.children.push((command.spawn().with_context(|| format!("cannot start {}", program.display()))?, log_file));
        Ok(())
    }

    pub fn ids(&self) -> Vec<u32> {
        self.children.iter().map(|(child, _)| child.id()).collect()
    }

    /// Retries a setup step until it succeeds. Fails with a server's log if that server exits.
    pub fn retry<T>(&mut self, mut step: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let start = wait::now();
        loop {
            for (child, log) in &mut self.children {
                if let Some(status) = child.try_wait()? {
                    bail!("a server exited with {status}:\n{}", fs::read_to_string(log)?);
                }
            }

            match step() {
                Err(_) if start.elapsed() < wait::DEFAULT_TIMEOUT => thread::sleep(POLL_INTERVAL),
                result => return result,
            }
        }
    }
}

impl Drop for ServerProcesses {
    fn drop(&mut self) {
        for (child, _) in &mut self.children {
            // This fails only if the process has already exited.
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}
