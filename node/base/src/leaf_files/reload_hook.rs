//! How a program hears that its files are new: by a command, or by a signal. No shell has a part in it.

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
use tokio::{process::Command, time::timeout};

use crate::input_file::read_text_blocking;

/// A command that takes longer is ended, with all that it has started.
const RUNS_WITHIN: Duration = Duration::from_secs(60);
/// What only a shell understands. A quoted one is refused too: nobody needs it as an argument.
const OF_SHELLS: [&str; 7] = ["&&", "||", "|", "&", ">", ">>", "<"];
/// How the variables begin that may hold tokens of ours.
const OWN_VARIABLES: [&str; 2] = ["CARRACK_", "CONSUL_"];
/// A process id and what some programs write behind it: `postmaster.pid` has eight lines.
const PID_FILE_BYTES_MAX: usize = 4096;
/// The signals by which programs read their files again, or begin anew.
const SIGNALS: [(&str, Signal); 6] = [
    ("HUP", Signal::HUP),
    ("USR1", Signal::USR1),
    ("USR2", Signal::USR2),
    ("INT", Signal::INT),
    ("TERM", Signal::TERM),
    ("QUIT", Signal::QUIT),
];

/// What cannot be told to a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadTelling {
    /// There is no program in it, or a quote is open.
    #[error(
        "it is no command: write a program and its arguments, with quotes around what has spaces, and close each quote"
    )]
    NoCommand,
    /// A shell would be needed.
    #[error("`{0}` is for a shell, and none reads this: write sh -c '...' around it, or name a script")]
    ForShell(&'static str),
    /// It is no signal with a file.
    #[error(
        "it is no signal with the file of a process id, such as HUP:/run/nginx.pid; signals are HUP, USR1, USR2, INT, TERM and QUIT"
    )]
    NoSignal,
}

/// A program did not hear of its new files.
#[derive(Debug, thiserror::Error)]
pub enum TellError {
    /// The command could not be started.
    #[error("the command `{0}` cannot be started")]
    NotStarted(String, #[source] io::Error),
    /// The command failed.
    #[error("the command `{0}` ended with {1}")]
    Failed(String, ExitStatus),
    /// The command did not end.
    #[error("the command `{0}` took longer than {within} s and was ended", within = RUNS_WITHIN.as_secs())]
    TooLong(String),
    /// There is no process id.
    #[error("{} holds no process id: does the program run?", .0.display())]
    NoProcess(PathBuf, #[source] Option<io::Error>),
    /// The signal did not arrive.
    #[error("the signal did not reach process {0}")]
    NotSignalled(i32, #[source] Errno),
}

/// A program with its arguments, in the quotes that a shell would take; nothing else of it is read as a shell does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandLine {
    text: String,
    words: Vec<String>,
}

impl FromStr for CommandLine {
    type Err = BadTelling;

    fn from_str(text: &str) -> Result<Self, BadTelling> {
        let (words, has_more) = words_of(text).ok_or(BadTelling::NoCommand)?;
        if words.first().is_none_or(String::is_empty) {
            return Err(BadTelling::NoCommand);
        }
        if has_more {
            return Err(BadTelling::ForShell(";"));
        }
        match OF_SHELLS.into_iter().find(|mark| words.iter().any(|word| word == mark)) {
            Some(mark) => Err(BadTelling::ForShell(mark)),
            None => Ok(Self { text: text.into(), words }),
        }
    }
}

/// The words of a text: white space parts them, but not between quotes, and a backslash takes its meaning from the next character, but not
/// between single quotes. Beside them: whether one ends in a `;` without quotes, behind which a shell would begin another command. `None`: a
/// quote is open at the end, or a backslash is the last.
fn words_of(text: &str) -> Option<(Vec<String>, bool)> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let (mut is_end, mut has_more) = (false, false);
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        has_more |= is_end && quote.is_none() && character.is_whitespace();
        is_end = quote.is_none() && character == ';';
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
    quote.is_none().then_some((words, has_more || is_end))
}

impl CommandLine {
    async fn run(&self) -> Result<(), TellError> {
        let [program, arguments @ ..] = self.words.as_slice() else { return Ok(()) };
        let mut command = Command::new(program);
        // What it says goes where our log goes.
        command.args(arguments).stdin(Stdio::null()).stdout(io::stderr()).stderr(Stdio::inherit()).process_group(0);
        for (name, _) in std::env::vars_os().filter(|(name, _)| is_own(name)) {
            command.env_remove(name);
        }
        let mut child = command.spawn().map_err(|source| TellError::NotStarted(self.text.clone(), source))?;
        let group = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        match timeout(RUNS_WITHIN, child.wait()).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(TellError::Failed(self.text.clone(), status)),
            Ok(Err(source)) => Err(TellError::NotStarted(self.text.clone(), source)),
            Err(_) => {
                // One that has just ended by itself needs no signal.
                let _ = group.map(|group| kill_process_group(group, Signal::KILL));
                drop(child.wait().await);
                Err(TellError::TooLong(self.text.clone()))
            }
        }
    }
}

fn is_own(name: &OsString) -> bool {
    name.to_str().is_some_and(|name| OWN_VARIABLES.iter().any(|beginning| name.starts_with(beginning)))
}

/// A signal, and the file with the id of the process that gets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignalTo {
    name: &'static str,
    signal: Signal,
    pid_file: PathBuf,
}

impl FromStr for SignalTo {
    type Err = BadTelling;

    fn from_str(text: &str) -> Result<Self, BadTelling> {
        let (wanted, pid_file) =
            text.split_once(':').filter(|(_, file)| !file.is_empty()).ok_or(BadTelling::NoSignal)?;
        let wanted = wanted.strip_prefix("SIG").unwrap_or(wanted);
        let found = SIGNALS.into_iter().find(|(name, _)| *name == wanted);
        found.map(|(name, signal)| Self { name, signal, pid_file: pid_file.into() }).ok_or(BadTelling::NoSignal)
    }
}

impl SignalTo {
    fn send(&self) -> Result<(), TellError> {
        let read = first_line(&self.pid_file);
        let text = read.map_err(|source| TellError::NoProcess(self.pid_file.clone(), Some(source)))?;
        // Nothing below 1 is one process: zero and negative numbers name groups.
        let id = text.trim().parse::<i32>().ok().filter(|id| *id > 0).and_then(Pid::from_raw);
        let id = id.ok_or_else(|| TellError::NoProcess(self.pid_file.clone(), None))?;
        kill_process(id, self.signal).map_err(|source| TellError::NotSignalled(id.as_raw_nonzero().get(), source))
    }
}

fn first_line(path: &Path) -> io::Result<String> {
    let text = read_text_blocking(path, PID_FILE_BYTES_MAX)?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

/// How a program hears of its new files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Telling {
    /// A command is run.
    Run(CommandLine),
    /// A signal is sent.
    Signal(SignalTo),
}

impl Telling {
    /// Tells it.
    pub async fn tell(&self) -> Result<(), TellError> {
        match self {
            Self::Run(command) => command.run().await,
            Self::Signal(signal) => signal.send(),
        }
    }
}

/// As it was written.
impl fmt::Display for Telling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Run(command) => f.write_str(&command.text),
            Self::Signal(SignalTo { name, pid_file, .. }) => write!(f, "{name}:{}", pid_file.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_a_program_with_its_arguments_and_no_shell_reads_it() {
        let words = |text: &str| text.parse::<CommandLine>().map(|command| command.words);
        let read = |words: &[&str]| Ok(words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>());
        assert_eq!(words("nginx -s reload"), read(&["nginx", "-s", "reload"]));
        assert_eq!(words(" a 'b  c'd \"e'f\" g\\ h '' "), read(&["a", "b  cd", "e'f", "g h", ""]));
        assert_eq!(words("echo $HOME `id` \\; *"), read(&["echo", "$HOME", "`id`", ";", "*"]));
        assert_eq!(words("sh -c 'a; b' c;d"), read(&["sh", "-c", "a; b", "c;d"]));
        assert_eq!(words("sh -c 'a && b | c'"), read(&["sh", "-c", "a && b | c"]));
        for text in ["", "  ", "''", "a 'b", "a \"b", "a \\"] {
            assert_eq!(words(text), Err(BadTelling::NoCommand), "{text}");
        }
        assert_eq!(words("nginx -t && nginx -s reload"), Err(BadTelling::ForShell("&&")));
        for text in ["nginx -t; nginx -s reload", "nginx -t ; nginx -s reload", "nginx -s reload;"] {
            assert_eq!(words(text), Err(BadTelling::ForShell(";")), "{text}");
        }
    }
}
