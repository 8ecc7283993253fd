//! Formats the causes that a server has grouped, and decides when a command prints its short form.

use carrack_client::status::{Cause, Priority};

use super::output::{Output, TableWidth};

/// The size of one screen. During an incident, a command whose full form is larger prints its short form.
const LINES_MAX: usize = 40;
const WORDS_MAX: usize = 450;
/// Without `--wide`, the later causes get only one line each.
const DETAILED_MAX: usize = 5;

pub(crate) fn is_wide(output: &Output<'_>) -> bool {
    output.table_width() == TableWidth::Wide
}

pub(crate) fn fits_on_screen(text: &str) -> bool {
    text.lines().count() <= LINES_MAX && text.split_whitespace().count() <= WORDS_MAX
}

/// Formats what is wrong, followed by the code of each problem.
pub(crate) fn headline(cause: &Cause) -> String {
    let codes: Vec<String> = cause.codes().iter().map(|code| format!(" [{code}]")).collect();
    format!("{}{}", cause.summary, codes.concat())
}

/// Formats each cause as a paragraph. With `is_wide`, the paragraph includes every problem that the cause explains.
pub(crate) fn lines(causes: &[Cause], is_wide: bool) -> Vec<String> {
    let mut lines = Vec::new();

    for (position, cause) in causes.iter().enumerate() {
        // A host that only delays a procedure raises no problem, and does not change the exit code.
        let is_only_delay = cause.problems.is_empty() && !cause.risk.is_empty();
        let label = if is_only_delay { "notice" } else { "problem" };

        if position <= DETAILED_MAX || is_wide {
            lines.push(String::new());
        }
        lines.push(format!("{label}: {}", headline(cause)));

        if position < DETAILED_MAX || is_wide {
            lines.extend(explanation(cause));
        }
        if is_wide {
            let details = cause.problems.iter().filter(|problem| problem.message != cause.summary);
            lines.extend(details.map(|problem| format!("  detail: {} [{}]", problem.message, problem.code)));
        }
    }
    lines
}

fn explanation(cause: &Cause) -> Vec<String> {
    let label = match cause.priority {
        Priority::Security => "security risk",
        Priority::Outage => "outage risk",
        Priority::Waiting => "meanwhile",
        Priority::Other => "risk",
    };

    let mut lines = Vec::new();
    if !cause.risk.is_empty() {
        lines.push(format!("  {label}: {}", cause.risk));
    }
    lines.extend(cause.advice.iter().map(|advice| format!("  next: {advice}")));
    lines.extend(cause.command.iter().map(|command| format!("    {command}")));
    lines
}
