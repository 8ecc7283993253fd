//! Runs `carrack leaf get --renew`, which keeps renewing certificate files. The process is killed on drop.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Child,
};

use rustix::process::{Pid, Signal, kill_process};

use crate::{cluster::Cluster, wait};

/// A running renewal process and its log.
pub struct Renewal {
    /// The output directory.
    pub directory: PathBuf,
    service: String,
    log: PathBuf,
    child: Child,
}

impl Renewal {
    /// Starts the process against a running server of `cluster`.
    ///
    /// # Panics
    /// Panics if the process cannot be started.
    #[track_caller]
    pub fn start(cluster: &Cluster, service: &str, directory: &Path, flags: &[&str]) -> Self {
        let out = directory.to_str().expect("the path is not UTF-8");
        let arguments = [&["leaf", "get", service, "--out", out, "--renew"][..], flags].concat();

        let log = directory.with_extension("log");
        let errors = File::options().create(true).append(true).open(&log).expect("failed to create the log file");

        let mut command = cluster.any().command(&cluster.token, &arguments).into_command();
        let child = command.stderr(errors).spawn().expect("failed to start carrack");
        Self { directory: directory.into(), service: service.into(), log, child }
    }

    /// Returns the path of the file `name` in the output directory.
    pub fn file(&self, name: &str) -> String {
        self.directory.join(name).display().to_string()
    }

    /// Returns the path of the certificate file.
    pub fn leaf(&self) -> String {
        self.file(&format!("{}.pem", self.service))
    }

    /// Waits until the certificate file exists and differs from `previous`, and returns its contents.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn wait_for_new_leaf(&self, previous: &str) -> String {
        wait::until("a new certificate in the file", || {
            let leaf = fs::read_to_string(self.leaf()).map_err(|error| format!("{error}\n{}", self.log()))?;
            wait::holds(leaf != previous, || self.log()).map(|()| leaf)
        })
    }

    /// Returns the contents of the log file.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Stops the process with SIGTERM, and returns its exit code.
    ///
    /// # Panics
    /// Panics if the process is not running.
    #[track_caller]
    pub fn stop(mut self) -> Option<i32> {
        kill_process(Pid::from_child(&self.child), Signal::TERM).expect("failed to signal the process");
        self.child.wait().expect("failed to wait for the process").code()
    }
}

impl Drop for Renewal {
    fn drop(&mut self) {
        // These calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
