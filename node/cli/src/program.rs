//! Runs a command line: parses the arguments, executes the command, and reports its error.
//!
//! The exit code is 0 on success, 1 on failure, 2 for a usage error, and 3 if a check finds a problem.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io::{self, IsTerminal, Write},
    process::ExitCode,
};

use carrack_authority::id::FeatureLevel;
use carrack_base::{
    telemetry::logs,
    terminal_text::{multi_line, with_continuation_marks},
};
use clap::Parser;

use crate::{
    error::{CliError, redaction::redact_secrets},
    output::{Format, Output},
};

/// The parsed command line of a binary.
pub trait Program: Parser {
    fn format(&self) -> Format;

    /// Applies the other flags that shape the output.
    fn configure<'a>(&self, output: Output<'a>, _is_terminal: bool) -> Output<'a> {
        output
    }

    /// Adds to a help page that parsing `arguments` has produced.
    fn extend_help(outcome: clap::Error, _arguments: &[OsString]) -> clap::Error {
        outcome
    }

    /// Returns whether `name` is a setting's name, which is not redacted although it may look like a secret.
    fn is_setting(_name: &str) -> bool {
        false
    }

    fn execute(&mut self, environment: &BTreeMap<String, String>, output: &mut Output<'_>) -> Result<(), CliError>;
}

/// Returns the text of `--version`, on one line. It starts with the version number, which scripts read as the second
/// word of the output.
pub fn version(commit: &str, features: &str) -> String {
    let level = FeatureLevel::SUPPORTED.0;
    format!("{} (commit {commit}, feature level {level}, cargo features: {features})", env!("CARGO_PKG_VERSION"))
}

/// Runs a program with this process's arguments, environment and standard streams.
pub fn main<P: Program>() -> ExitCode {
    let to_strings =
        |(name, value): (OsString, OsString)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned()));
    let environment = std::env::vars_os().filter_map(to_strings).collect();
    run::<P>(std::env::args_os(), &environment, &mut io::stdout(), &mut io::stderr(), io::stdout().is_terminal())
}

/// Runs a program with the given arguments and environment, writing to `output` and `errors`. `is_terminal` applies to
/// `output`.
pub fn run<P: Program>(
    arguments: impl IntoIterator<Item = OsString>,
    environment: &BTreeMap<String, String>,
    output: &mut (dyn Write + Send),
    errors: &mut (dyn Write + Send),
    is_terminal: bool,
) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let argument_texts: Vec<String> =
        arguments.iter().skip(1).map(|argument| argument.to_string_lossy().into_owned()).collect();
    let redact = |text: &str| redact_secrets(text, &argument_texts, environment, P::is_setting);

    let mut cli = match P::try_parse_from(&arguments) {
        Ok(cli) => cli,
        Err(error) => {
            let error = P::extend_help(error, &arguments);
            let is_help = !error.use_stderr();
            let text = error.render().to_string();

            // There is nowhere to report a failure of this write.
            let _ = if is_help {
                output.write_all(text.as_bytes())
            } else if selects_json(&argument_texts, environment) {
                let summary = text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default().trim_end();
                errors.write_all(CliError::usage(summary, "see --help").json_report(redact).as_bytes())
            } else {
                errors.write_all(sanitize_usage_error(&error, &redact(&text)).as_bytes())
            };
            return ExitCode::from(if is_help { 0 } else { 2 });
        }
    };

    let mut output = cli.configure(Output::new(cli.format(), output).with_notes(errors), is_terminal);
    let executed = cli.execute(environment, &mut output);
    let outcome = output.finish(executed);
    logs::flush();

    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        // The problems have already been printed to standard output.
        Err(error @ (CliError::Problems | CliError::Inconclusive)) => ExitCode::from(error.exit_code()),
        Err(error) => {
            let is_json = cli.format() == Format::Json && error.exit_code() != 0;
            let report = if is_json { error.json_report(redact) } else { error.redacted_report(redact) };
            // There is nowhere to report a failure of this write.
            let _ = errors.write_all(report.as_bytes());
            ExitCode::from(error.exit_code())
        }
    }
}

/// Returns whether a command line that clap has rejected selects JSON output.
fn selects_json(arguments: &[String], environment: &BTreeMap<String, String>) -> bool {
    let mut words = arguments.iter().flat_map(|argument| argument.splitn(2, '='));
    let flag = words.by_ref().find(|word| *word == "--format").and_then(|_| words.next());
    flag.or_else(|| environment.get("CARRACK_FORMAT").map(String::as_str)) == Some("json")
}

/// Sanitizes a clap usage error for the terminal. clap quotes the rejected argument verbatim, so the lines of a
/// multi-line argument would otherwise look like clap's own.
fn sanitize_usage_error(error: &clap::Error, text: &str) -> String {
    let quotes_line_break = error
        .context()
        .any(|(_, value)| matches!(value, clap::error::ContextValue::String(quoted) if quoted.contains('\n')));
    if quotes_line_break { format!("{}\n", with_continuation_marks(text)) } else { multi_line(text) }
}
