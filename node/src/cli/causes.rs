//! Formats the causes that a server has grouped, and decides when a command prints its short form.

use carrack_cli::output::{Output, TableWidth};
use carrack_client::status::{Cause, Priority};

/// The size of one screen. During an incident, a command whose full form is larger prints its short form.
const LINES_MAX: usize = 40;
const WORDS_MAX: usize = 450;
/// Without `--wide`, the later causes get only one line each.
const DETAILED_MAX: usize = 5;
const DETAILED_HOSTS_MIN: usize = 2;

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
    let detailed = if is_wide { vec![true; causes.len()] } else { select_detailed(causes) };
    let mut lines = Vec::new();

    for (position, cause) in causes.iter().enumerate() {
        if position == 0 || detailed[position] || detailed[position - 1] {
            lines.push(String::new());
        }
        lines.push(format!("{}: {}", label(cause), headline(cause)));

        if detailed[position] {
            lines.extend(explanation(cause));
        }
        if is_wide {
            let details = cause.problems.iter().filter(|problem| problem.message != cause.summary);
            lines.extend(details.map(|problem| format!("  detail: {} [{}]", problem.message, problem.code)));
        }
    }

    if detailed.contains(&false) {
        lines.push("`carrack status --wide` has the next step for every entry.".into());
    }
    lines
}

/// Returns for each cause whether it gets more than one line. Many hosts must not displace the other causes.
fn select_detailed(causes: &[Cause]) -> Vec<bool> {
    let other_count = causes.iter().filter(|cause| cause.parties.is_empty()).count();
    let mut hosts_left = DETAILED_MAX.saturating_sub(other_count).max(DETAILED_HOSTS_MIN);
    let mut total_left = DETAILED_MAX;

    let mut detailed = Vec::new();
    for cause in causes {
        let is_host = !cause.parties.is_empty();
        let is_selected = total_left > 0 && (!is_host || hosts_left > 0);

        total_left -= usize::from(is_selected);
        hosts_left -= usize::from(is_selected && is_host);
        detailed.push(is_selected);
    }
    detailed
}

fn label(cause: &Cause) -> &'static str {
    // A host that only delays a procedure raises no problem, and does not change the exit code.
    let is_only_delay = cause.problems.is_empty() && !cause.risk.is_empty() && cause.priority != Priority::Security;
    if is_only_delay { "notice" } else { "problem" }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_hosts_do_not_displace_the_command_of_a_later_cause() {
        let host = Cause { parties: vec!["agent/web".into()], command: Some("dismiss".into()), ..Cause::default() };
        let mut causes = vec![host; 8];
        causes.push(Cause { command: Some("revoke".into()), ..Cause::default() });

        let text = lines(&causes, false).join("\n");

        assert_eq!((text.matches("dismiss").count(), text.matches("revoke").count()), (4, 1), "{text}");
        assert_eq!(text.matches("problem:").count(), 9, "{text}");
    }
}
