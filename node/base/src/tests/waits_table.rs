//! Generates the manual's table of waits from their declarations.

use std::fmt::Write as _;

use carrack_authority::plan::waits::{Bound, WaitKind};

use super::manual_tables::expect_tables;

fn describe(bound: Bound) -> String {
    match bound {
        Bound::NotAwaited => "Blocks nothing".into(),
        Bound::Proceed(duration) => match duration.as_secs() {
            seconds if seconds % 3600 == 0 => format!("Proceeds after {} h", seconds / 3600),
            seconds if seconds % 60 == 0 => format!("Proceeds after {} min", seconds / 60),
            seconds => format!("Proceeds after {seconds} s"),
        },
        Bound::ProceedAtAckTimeout => "Proceeds after `--ack-timeout`".into(),
        Bound::AskAtAckTimeout => "You decide after `--ack-timeout`".into(),
        Bound::Until(event) => format!("Waits until {event}"),
    }
}

#[test]
fn the_manual_lists_every_wait() {
    let mut table = String::from("| Kind | Meaning | Harm | Routine | Emergency |\n|---|---|---|---|---|\n");

    for rule in WaitKind::ALL.iter().map(|kind| kind.rule()) {
        let harm = rule.harm.as_str();
        let routine = describe(rule.routine);
        let emergency = if rule.emergency == rule.routine { "The same".into() } else { describe(rule.emergency) };

        writeln!(table, "| `{}` | {} | `{harm}` | {routine} | {emergency} |", rule.name, rule.description).unwrap();
    }
    expect_tables("reference/waits.md", &[("waits", table)]);
}
