//! The command groups and examples in the help.

use clap::CommandFactory as _;

use super::*;
use crate::cli::help::{GROUPS, examples::EXAMPLES};

/// Splits a command line at spaces outside of single quotes.
fn shell_words(line: &str) -> Vec<&str> {
    let parts = line.split('\'').enumerate();
    parts
        .flat_map(|(index, part)| if index % 2 == 1 { vec![part] } else { part.split_whitespace().collect() })
        .collect()
}

#[test]
fn every_command_is_in_exactly_one_help_group() {
    let root = Cli::command();
    let mut commands: Vec<_> = root.get_subcommands().map(clap::Command::get_name).collect();
    commands.sort_unstable();

    let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    grouped.sort_unstable();

    assert_eq!(grouped, commands);
}

#[test]
fn every_form_of_the_help_shows_the_groups() {
    let server = Canned::start(vec![]);

    for flag in ["--help", "-h", "help"] {
        let page = server.output(&[flag]);

        for (heading, names) in GROUPS {
            assert!(page.contains(&format!("\n{heading}:\n  {} ", names[0])), "{page}");
        }
        assert!(!page.contains("Commands:") && page.contains("\nConnection:\n"), "{page}");
    }
}

#[test]
fn every_example_parses_and_appears_in_the_help_of_its_command() {
    let server = Canned::start(vec![]);
    assert!(EXAMPLES.len() >= 30);

    for (command, examples) in EXAMPLES {
        let page = server.output(&shell_words(&format!("{command} --help")));
        let unwrapped = page.split_whitespace().collect::<Vec<_>>().join(" ");

        for arguments in *examples {
            let line = format!("carrack {command} {arguments}");
            assert!(unwrapped.contains(&line), "{page}");

            if let Err(error) = Cli::try_parse_from(shell_words(&line)) {
                panic!("{line}: {error}");
            }
        }
    }
}

#[test]
fn an_address_passed_as_a_dns_name_suggests_the_ip_flag() {
    let route = carrack_client::endpoints::CHANGE_SERVICE_NAMES.request().describe();
    let server = Canned::start(vec![(route.leak(), 400, "invalid name".into())]);

    for (name, is_address) in [("10.0.0.1", true), ("10.0.0.0/24", true), ("fd00::1", true), ("web..internal", false)] {
        let (code, _, errors) = server.run(&["service", "names", "web", "--dns", name]);

        assert_eq!(code, ExitCode::from(1));
        assert_eq!(errors.contains(&format!("--ip {name}")), is_address, "{errors}");
    }
}
