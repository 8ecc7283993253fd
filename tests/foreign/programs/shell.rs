//! Runs a guide's commands in a shell.

use std::{env, fs, path::PathBuf, process::Command};

use carrack_tests::binary;

use super::host::{Host, Program};

/// Runs shell commands in a host's directory, which is also their home directory.
pub(crate) struct Shell {
    pub(crate) host: Host,
    pub(crate) programs: Vec<PathBuf>,
}

impl Shell {
    fn command(&self, script: &str) -> Command {
        let mut paths = self.programs.clone();
        paths.extend(binary::carrack().parent().map(PathBuf::from));
        paths.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));

        let mut command = Command::new("sh");
        command.env_clear().env("PATH", env::join_paths(paths).expect("invalid PATH")).env("HOME", self.host.path(""));
        command.current_dir(self.host.path("")).args(["-eac", script]);
        command
    }

    pub(crate) fn run(&self, script: &str) -> Result<String, String> {
        let output = self.command(script).output().map_err(|error| error.to_string())?;
        let [out, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        let log = || fs::read_to_string(self.host.log()).unwrap_or_default();
        if output.status.success() { Ok(out) } else { Err(format!("{script}\n{out}{errors}\n{}", log())) }
    }

    #[track_caller]
    pub(crate) fn expect(&self, script: &str) -> String {
        self.run(script).unwrap_or_else(|error| panic!("{error}"))
    }

    pub(crate) fn start(&self, setup: &str, command: &str) -> Program {
        Program::start(&mut self.command(&format!("{setup}\nexec {command}")), &self.host.log(), "dash")
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.host.path(name), text).expect("failed to write a test file");
    }
}
