//! Runs the `carrack` command as a user would, and captures its exit code, standard output and standard error.

use std::{
    ffi::OsStr,
    net::Shutdown,
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::Path,
    process::{Command, Output, Stdio},
};

use serde_json::Value;

use crate::binary;

/// A `carrack` command that does not inherit the `CARRACK_*` and `CONSUL_*` environment variables.
pub struct Carrack {
    command: Command,
}

/// The exit code and the output of a finished command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandResult {
    /// The command line, for messages.
    pub line: String,
    /// The exit code, or `None` if a signal killed the process.
    pub code: Option<i32>,
    /// Standard output.
    pub output: String,
    /// Standard error.
    pub errors: String,
}

impl Carrack {
    /// Creates a command that runs the build under test.
    pub fn new(arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        Self::of(binary::carrack(), arguments)
    }

    /// Creates a command that runs `program`.
    pub fn of(program: &Path, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null());

        let is_setting = |name: &str| ["CARRACK_", "CONSUL_"].iter().any(|prefix| name.starts_with(prefix));
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_none_or(is_setting) {
                command.env_remove(name);
            }
        }

        // Hide the developer's saved logins. A test that signs in sets its own directory.
        command.env("XDG_STATE_HOME", "/dev/null");

        Self { command }
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    /// Sets the working directory.
    pub fn directory(mut self, directory: &Path) -> Self {
        self.command.current_dir(directory);
        self
    }

    /// Simulates a full disk: the file size limit is 0, so every write to a file fails.
    pub fn on_full_disk(self) -> Self {
        // SIGXFSZ is ignored, so that the write fails instead of killing the process.
        self.with_shell_setup("trap '' XFSZ; ulimit -f 0")
    }

    /// Connects standard output to a pipe whose reader has exited, as `head` does.
    pub fn with_closed_output(mut self) -> Self {
        self.command.stdout(closed_pipe());
        self
    }

    /// Like [`Self::with_closed_output`], for standard error.
    pub fn with_closed_errors(mut self) -> Self {
        self.command.stderr(closed_pipe());
        self
    }

    /// Limits the process to `max` file descriptors.
    pub fn with_open_files(self, max: usize) -> Self {
        self.with_shell_setup(&format!("ulimit -n {max}"))
    }

    /// Wraps the command in a shell that runs `script` first.
    fn with_shell_setup(self, script: &str) -> Self {
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("{script} && exec \"$0\" \"$@\""));
        command.arg(self.command.get_program()).args(self.command.get_args()).stdin(Stdio::null());

        for (name, value) in self.command.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }

        Self { command }
    }

    /// Returns the underlying command, to spawn a long-running process.
    pub fn into_command(self) -> Command {
        self.command
    }

    /// Runs the command and waits for it to exit.
    ///
    /// # Panics
    /// Panics if the process cannot be started.
    pub fn run(mut self) -> CommandResult {
        let line = self.line();
        let Output { status, stdout, stderr } = self.command.output().expect("failed to start carrack");
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        CommandResult { line, code: status.code(), output: text(stdout), errors: text(stderr) }
    }

    fn line(&self) -> String {
        let arguments: Vec<_> = self.command.get_args().map(|argument| argument.to_string_lossy()).collect();
        format!("carrack {}", arguments.join(" "))
    }
}

/// Returns a socket that is shut down for writing, so that every write fails with EPIPE. The reading end of a real pipe
/// could stay open in a process that another test is spawning.
fn closed_pipe() -> OwnedFd {
    let (socket, _) = UnixStream::pair().expect("failed to create a socket pair");
    socket.shutdown(Shutdown::Write).expect("failed to shut the socket down");
    socket.into()
}

impl CommandResult {
    /// Returns the error code, such as `no_leader`, from standard error. The CLI's text output includes the code only
    /// for HTTP status 503.
    pub fn error_code(&self) -> Option<String> {
        self.errors.lines().rev().find_map(|line| match line.strip_prefix("  code: ") {
            Some(code) => Some(code.to_owned()),
            None => Some(serde_json::from_str::<Value>(line).ok()?["Code"].as_str()?.to_owned()),
        })
    }

    /// Returns the standard output on success, or else a description of the failure.
    pub fn output_or_reason(self) -> Result<String, String> {
        match self.code {
            Some(0) => Ok(self.output),
            code => Err(format!("`{}` exited with {code:?}\n{}{}", self.line, self.output, self.errors)),
        }
    }

    /// Returns the standard output.
    ///
    /// # Panics
    /// Panics if the command failed.
    #[track_caller]
    pub fn expect_output(self) -> String {
        self.output_or_reason().unwrap_or_else(|reason| panic!("{reason}"))
    }

    /// Parses the standard output as JSON.
    ///
    /// # Panics
    /// Panics if the command failed or its output is not JSON.
    #[track_caller]
    pub fn expect_json(self) -> Value {
        let output = self.expect_output();
        serde_json::from_str(&output).unwrap_or_else(|error| panic!("{error} in {output}"))
    }
}

/// Asserts that the command exited with 1, and that its standard error contains `phrase`.
#[track_caller]
pub fn expect_failure(result: &CommandResult, phrase: &str) {
    assert!(result.code == Some(1) && result.errors.contains(phrase), "expected `{phrase}`: {result:?}");
}
