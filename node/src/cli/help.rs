//! Adds command groups and examples to the help that clap generates.

pub(super) mod examples;

use std::ffi::OsString;

use clap::{Command, CommandFactory, error::ErrorKind};

use self::examples::with_examples;
use super::Cli;

/// Maximum width of the help, in columns.
pub(super) const WIDTH_MAX: usize = 120;

/// The top-level commands, grouped by task.
pub(super) const GROUPS: &[(&str, &[&str])] = &[
    ("Get started", &["dev", "status", "ui"]),
    ("Run servers and agents", &["server", "agent", "config", "token", "members"]),
    ("Issue certificates", &["leaf", "sign", "service", "acme", "jwt"]),
    ("Manage the CA and trust", &["ca", "bundle", "federation"]),
    ("Control access", &["acl", "namespace", "login", "logout"]),
    (
        "Connect services",
        &["intention", "diagnose", "edges", "mtls", "proxy", "gateway", "envoy", "inject", "redirect"],
    ),
    ("Maintain and audit", &["snapshot", "upgrade", "clock", "import", "audit", "issuance"]),
    ("Other", &["version", "completion", "man-pages"]),
];

/// If the outcome of parsing `arguments` is a help page, returns that page with groups and examples.
///
/// clap lists all subcommands under one heading, so the grouped page has to hide them. It uses its own copy of the
/// command line, because hidden commands would also be missing from completions and man pages.
pub(super) fn extend(outcome: clap::Error, arguments: &[OsString]) -> clap::Error {
    if !matches!(outcome.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand) {
        return outcome;
    }

    let root = with_groups(with_examples(Cli::command()));
    root.try_get_matches_from(arguments).err().unwrap_or(outcome)
}

fn with_groups(root: Command) -> Command {
    let groups: String = GROUPS.iter().map(|(heading, names)| render_group(&root, heading, names)).collect();

    root.mut_subcommands(|command| command.hide(true))
        .override_usage("carrack [OPTIONS] <COMMAND>")
        .help_template(format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\n{groups}{{all-args}}{{after-help}}"))
        .after_help("Run `carrack help <COMMAND>` for the flags and examples of a command.")
}

fn render_group(root: &Command, heading: &'static str, names: &[&'static str]) -> String {
    let commands = names.iter().map(|name| {
        let about = root.find_subcommand(name).and_then(Command::get_about);
        Command::new(*name).about(about.cloned().unwrap_or_default())
    });

    let mut group = Command::new("group")
        .subcommands(commands)
        .subcommand_help_heading(heading)
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .max_term_width(WIDTH_MAX)
        .help_template("{all-args}");
    format!("{}\n", group.render_help())
}
