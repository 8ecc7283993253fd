//! The manual's tables of commands and settings, printed from the code.

use std::fmt::Write as _;

use carrack_authority::capacity::{TABLES, WhenFull};
use carrack_base::config::key::{AGENT, SERVER, Schema};
use clap::{Arg, Command, CommandFactory as _};

use crate::{
    cli::Cli,
    manual_tables::{expect_tables, prose},
};

/// Formats inline code for a Markdown table cell.
pub(crate) fn code(text: &str) -> String {
    format!("`{}`", text.replace('|', "\\|"))
}

#[test]
fn the_page_on_commands_matches_the_cli() {
    let mut root = Cli::command();
    root.build();

    let mut flags = String::from("| flag | description |\n|---|---|\n");
    for argument in root.get_arguments().filter(|argument| argument.is_global_set()) {
        let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
        writeln!(flags, "| {} | {} |", code(&flag(argument)), prose(&help)).unwrap();
    }

    let mut commands = String::from("| command | description | other flags |\n|---|---|---|\n");
    add_commands(&mut root, &mut commands);

    expect_tables("reference/commands.md", &[("flags", flags), ("commands", commands)]);
}

fn add_commands(command: &mut Command, table: &mut String) {
    if !command.is_subcommand_required_set() {
        let usage = command.render_usage().to_string();
        let usage = usage.lines().next().unwrap_or_default().trim_start_matches("Usage: ").replace(" [OPTIONS]", "");

        // Settings have a page of their own.
        let own = |argument: &&Arg| {
            !argument.is_positional()
                && !argument.is_global_set()
                && argument.get_help_heading() != Some("Settings")
                && !["help", "version"].contains(&argument.get_id().as_str())
        };
        let flags = command.get_arguments().filter(own).map(flag).filter(|flag| !usage.contains(flag));
        let flags: Vec<String> = flags.map(|flag| code(&flag)).collect();

        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        writeln!(table, "| {} | {} | {} |", code(&usage), prose(&about), flags.join(", ")).unwrap();
    }

    for command in command.get_subcommands_mut().filter(|command| command.get_name() != "help") {
        add_commands(command, table);
    }
}

fn flag(argument: &Arg) -> String {
    let name = argument.get_long().unwrap_or_default();
    match argument.get_value_names() {
        Some([value, ..]) if argument.get_action().takes_values() => format!("--{name} <{value}>"),
        _ => format!("--{name}"),
    }
}

#[test]
fn the_page_on_configuration_has_every_setting() {
    expect_tables("reference/configuration.md", &[("server", settings(&SERVER)), ("agent", settings(&AGENT))]);
}

fn settings(schema: &Schema) -> String {
    let mut table = String::from("| key | flag | default | description |\n|---|---|---|---|\n");
    for key in schema.keys {
        let flag = if key.is_switch() { format!("--{}", key.flag) } else { format!("--{} {}", key.flag, key.form) };
        let default = if key.default.is_empty() { String::new() } else { code(key.default) };
        writeln!(table, "| {} | {} | {default} | {} |", code(key.name), code(&flag), prose(key.help)).unwrap();
    }
    table
}

#[test]
fn the_page_on_limits_has_every_table() {
    let mut page = String::from("| `table` label | records | limit | share per tenant | warning | at the limit |\n");
    page.push_str("|---|---|---|---|---|---|\n");

    for table in TABLES {
        let shares: Vec<_> =
            table.shares.iter().map(|(count, tenant)| format!("{} {tenant}", grouped(*count))).collect();
        let shares = if shares.is_empty() { "none".into() } else { shares.join("; ") };

        let (warning, effect) = match table.when_full {
            WhenFull::Fails { remedy } => ("status, log", format!("Requests fail. {remedy}")),
            WhenFull::RefusesOperator => ("log", "The operator's command fails".into()),
            WhenFull::Evicts => ("log", "A new record replaces an old one".into()),
            WhenFull::Reports { problem } => ("log", format!("`carrack status` reports `{problem}`")),
        };

        let limit = grouped(table.limit);
        writeln!(page, "| `{}` | {} | {limit} | {shares} | {warning} | {effect} |", table.name, table.records).unwrap();
    }

    expect_tables("reference/limits.md", &[("tables", page)]);
}

/// Formats a number with thousands separators.
fn grouped(number: usize) -> String {
    if number < 1000 { number.to_string() } else { format!("{},{:03}", grouped(number / 1000), number % 1000) }
}
