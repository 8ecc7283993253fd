//! Reload hooks, which notify a program that its certificate files have changed. A hook runs a command or sends a
//! signal. Commands run without a shell.

use std::{
    ffi::OsString,
    fmt, io,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    str::FromStr,
    time::Duration,
};

use rustix::{
    io::Errno,
    process::{Pid, Signal, kill_process, kill_process_group},
};
use tokio::{process::Command, runtime::Handle, time::timeout};

use crate::{file_worker, input_file::read_text, local_sockets::process_age};

/// Timeout for a reload command. When it expires, the command's whole process group is killed.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// Shell operators, which are rejected because the command runs without a shell. They are rejected even when quoted,
/// since no command needs them as an argument.
const SHELL_OPERATORS: [&str; 7] = ["&&", "||", "|", "&", ">", ">>", "<"];
/// Prefixes of the environment variables that may contain ACL tokens. They are removed from the command's environment.
const SECRET_ENV_PREFIXES: [&str; 2] = ["CARRACK_", "CONSUL_"];
/// Maximum size of a PID file. Some programs write more lines after the PID: `postmaster.pid` has eight lines.
const PID_FILE_BYTES_MAX: usize = 4096;
/// How much older than its process a PID file may appear. The file's time is on the wall clock, which can be adjusted.
const PID_FILE_CLOCK_TOLERANCE: Duration = Duration::from_secs(60);
/// The signals that programs use to reload their files or to restart.
const SIGNALS: [(&str, Signal); 6] = [
    ("HUP", Signal::HUP),
    ("USR1", Signal::USR1),
    ("USR2", Signal::USR2),
    ("INT", Signal::INT),
    ("TERM", Signal::TERM),
    ("QUIT", Signal::QUIT),
];

/// An invalid reload command or signal setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseReloadHookError {
    /// The command is empty or has an unterminated quote.
    #[error("expected a program and its arguments; quote arguments that contain spaces, and close every quote")]
    NoCommand,
    /// The command uses a shell operator.
    #[error(
        "`{0}` is shell syntax, but the command runs without a shell; write sh -c '...' around the command, or use \
         a script"
    )]
    ShellSyntax(&'static str),
    /// The value does not have the form `SIGNAL:PIDFILE`.
    #[error(
        "expected SIGNAL:PIDFILE, for example HUP:/run/nginx.pid; supported signals are HUP, USR1, USR2, INT, TERM \
         and QUIT"
    )]
    NoSignal,
}

/// An error from running a reload hook.
#[derive(Debug, thiserror::Error)]
pub enum ReloadHookError {
    #[error("cannot start the command `{0}`")]
    NotStarted(String, #[source] io::Error),
    /// The command exited with a failure status.
    #[error("the command `{0}` failed with {1}")]
    Failed(String, ExitStatus),
    /// The command timed out.
    #[error("the command `{0}` timed out after {within} s and was killed", within = COMMAND_TIMEOUT.as_secs())]
    TimedOut(String),
    /// The PID file is unreadable or contains no valid PID.
    #[error("cannot read a process ID from {}; check that the program is running", .0.display())]
    NoProcess(PathBuf, #[source] Option<io::Error>),
    /// The process started after the PID file was written.
    #[error(
        "the PID file {} is older than process {pid}, which is probably another program, so no signal was sent; start \
         the program, or `touch` the file if the ID is correct",
        path.display()
    )]
    StalePidFile { path: PathBuf, pid: i32 },
    /// The signal could not be sent.
    #[error("cannot send the signal to process {0}")]
    NotSignalled(i32, #[source] Errno),
}

/// A program and its arguments, split with shell-style quoting. No other shell syntax is interpreted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandLine {
    text: String,
    words: Vec<String>,
}

impl FromStr for CommandLine {
    type Err = ParseReloadHookError;

    fn from_str(text: &str) -> Result<Self, ParseReloadHookError> {
        let (words, has_separator) = split_words(text).ok_or(ParseReloadHookError::NoCommand)?;
        if words.first().is_none_or(String::is_empty) {
            return Err(ParseReloadHookError::NoCommand);
        }

        if has_separator {
            return Err(ParseReloadHookError::ShellSyntax(";"));
        }
        match SHELL_OPERATORS.into_iter().find(|operator| words.iter().any(|word| word == operator)) {
            Some(operator) => Err(ParseReloadHookError::ShellSyntax(operator)),
            None => Ok(Self { text: text.into(), words }),
        }
    }
}

/// Splits a command line into words at unquoted white space. A backslash escapes the next character, except inside
/// single quotes.
///
/// Also returns whether a word ends in an unquoted `;`, after which a shell would start another command. Returns `None`
/// if a quote is unterminated or the text ends in a backslash.
fn split_words(text: &str) -> Option<(Vec<String>, bool)> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let mut follows_semicolon = false;
    let mut has_separator = false;

    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        has_separator |= follows_semicolon && quote.is_none() && character.is_whitespace();
        follows_semicolon = quote.is_none() && character == ';';

        match (quote, character) {
            (Some(open), character) if character == open => quote = None,
            (None, '\'' | '"') => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (None | Some('"'), '\\') => word.get_or_insert_default().push(characters.next()?),
            (None, character) if character.is_whitespace() => words.extend(word.take()),
            (_, character) => word.get_or_insert_default().push(character),
        }
    }

    words.extend(word);
    quote.is_none().then_some((words, has_separator || follows_semicolon))
}

impl CommandLine {
    async fn run(&self) -> Result<(), ReloadHookError> {
        let [program, arguments @ ..] = self.words.as_slice() else { return Ok(()) };
        let mut command = Command::new(program);
        // Send the command's output to stderr, where this process also writes its log.
        command.args(arguments).stdin(Stdio::null()).stdout(io::stderr()).stderr(Stdio::inherit()).process_group(0);
        for (name, _) in std::env::vars_os().filter(|(name, _)| may_hold_token(name)) {
            command.env_remove(name);
        }

        // Spawning waits until the program has been loaded from its file.
        let runtime = Handle::current();
        let spawn = file_worker::run(program.as_ref(), move |_| {
            let _context = runtime.enter();
            command.spawn()
        });
        let mut child = spawn.await.map_err(|source| ReloadHookError::NotStarted(self.text.clone(), source))?;

        let group = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        match timeout(COMMAND_TIMEOUT, child.wait()).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(ReloadHookError::Failed(self.text.clone(), status)),
            Ok(Err(source)) => Err(ReloadHookError::NotStarted(self.text.clone(), source)),
            Err(_) => {
                // Ignore the error: the process group may have just exited on its own.
                let _ = group.map(|group| kill_process_group(group, Signal::KILL));
                drop(child.wait().await);
                Err(ReloadHookError::TimedOut(self.text.clone()))
            }
        }
    }
}

fn may_hold_token(name: &OsString) -> bool {
    name.to_str().is_some_and(|name| SECRET_ENV_PREFIXES.iter().any(|prefix| name.starts_with(prefix)))
}

/// A signal, and the PID file of the process that receives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReloadSignal {
    name: &'static str,
    signal: Signal,
    pid_file: PathBuf,
}

impl FromStr for ReloadSignal {
    type Err = ParseReloadHookError;

    fn from_str(text: &str) -> Result<Self, ParseReloadHookError> {
        let (signal_name, pid_file) =
            text.split_once(':').filter(|(_, file)| !file.is_empty()).ok_or(ParseReloadHookError::NoSignal)?;
        let signal_name = signal_name.strip_prefix("SIG").unwrap_or(signal_name);
        let (name, signal) =
            SIGNALS.into_iter().find(|(name, _)| *name == signal_name).ok_or(ParseReloadHookError::NoSignal)?;
        Ok(Self { name, signal, pid_file: pid_file.into() })
    }
}

impl ReloadSignal {
    async fn send(&self) -> Result<(), ReloadHookError> {
        let read = read_pid_file(&self.pid_file).await;
        let (text, file_age) =
            read.map_err(|source| ReloadHookError::NoProcess(self.pid_file.clone(), Some(source)))?;

        // Require a positive PID, because `kill` treats zero and negative numbers as process groups.
        let id = text.trim().parse::<i32>().ok().filter(|id| *id > 0).and_then(Pid::from_raw);
        let id = id.ok_or_else(|| ReloadHookError::NoProcess(self.pid_file.clone(), None))?;

        if is_reused(id, file_age) {
            return Err(ReloadHookError::StalePidFile { path: self.pid_file.clone(), pid: id.as_raw_pid() });
        }
        kill_process(id, self.signal).map_err(|source| ReloadHookError::NotSignalled(id.as_raw_pid(), source))
    }
}

/// Returns the first line of a PID file, and the time since the file was written.
async fn read_pid_file(path: &Path) -> io::Result<(String, Duration)> {
    // The time is read last, so that it is never older than the text.
    let text = read_text(path, PID_FILE_BYTES_MAX).await?;
    let modified = file_worker::run(path, |path| path.metadata()?.modified()).await?;

    // A time in the future counts as the present.
    let age = modified.elapsed().unwrap_or_default();
    Ok((text.lines().next().unwrap_or_default().to_owned(), age))
}

/// Returns whether the process started after its ID was written to a file of this age. A program that crashes leaves its
/// PID file behind, and the kernel can then give the ID to any process.
fn is_reused(id: Pid, file_age: Duration) -> bool {
    // A container's main program always has the ID 1, so an image can contain its PID file.
    if id.is_init() {
        return false;
    }

    process_age(id.as_raw_pid()).is_some_and(|age| age < file_age.saturating_sub(PID_FILE_CLOCK_TOLERANCE))
}

/// The action that notifies a program that its certificate files have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReloadHook {
    /// Runs a command.
    Run(CommandLine),
    /// Sends a signal.
    Signal(ReloadSignal),
}

impl ReloadHook {
    /// Runs the command or sends the signal.
    pub async fn run(&self) -> Result<(), ReloadHookError> {
        match self {
            Self::Run(command) => command.run().await,
            Self::Signal(signal) => signal.send().await,
        }
    }
}

/// Formats the hook in the syntax in which it is configured.
impl fmt::Display for ReloadHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Run(command) => f.write_str(&command.text),
            Self::Signal(ReloadSignal { name, pid_file, .. }) => write!(f, "{name}:{}", pid_file.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_split_into_words_without_shell_syntax() {
        let words = |text: &str| text.parse::<CommandLine>().map(|command| command.words);
        let expected = |words: &[&str]| Ok(words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>());

        assert_eq!(words("nginx -s reload"), expected(&["nginx", "-s", "reload"]));
        assert_eq!(words(" a 'b  c'd \"e'f\" g\\ h '' "), expected(&["a", "b  cd", "e'f", "g h", ""]));
        assert_eq!(words("echo $HOME `id` \\; *"), expected(&["echo", "$HOME", "`id`", ";", "*"]));
        assert_eq!(words("sh -c 'a; b' c;d"), expected(&["sh", "-c", "a; b", "c;d"]));
        assert_eq!(words("sh -c 'a && b | c'"), expected(&["sh", "-c", "a && b | c"]));

        for text in ["", "  ", "''", "a 'b", "a \"b", "a \\"] {
            assert_eq!(words(text), Err(ParseReloadHookError::NoCommand), "{text}");
        }

        assert_eq!(words("nginx -t && nginx -s reload"), Err(ParseReloadHookError::ShellSyntax("&&")));
        for text in ["nginx -t; nginx -s reload", "nginx -t ; nginx -s reload", "nginx -s reload;"] {
            assert_eq!(words(text), Err(ParseReloadHookError::ShellSyntax(";")), "{text}");
        }
    }
}
