//! Prints the report of an import or of its plan.

use carrack_cli::{
    error::CliError,
    output::{Format, Output, visible},
};
use carrack_client::import::{ImportReport, RootStatus};

pub(super) fn print(report: &ImportReport, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(report);
    }

    let rows = report.counts.iter().map(|(kind, counts)| {
        let [create, update, delete, unchanged, skip] =
            [counts.create, counts.update, counts.delete, counts.unchanged, counts.skip].map(|count| count.to_string());
        [kind.clone(), create, update, delete, unchanged, skip]
    });
    output.table(["Kind", "Create", "Update", "Delete", "Unchanged", "Skip"], rows)?;

    let [changes, losses, conflicts] = [&report.changes, &report.losses, &report.conflicts].map(|findings| {
        Vec::from_iter(findings.iter().map(|finding| format!("{} {}: {}", finding.kind, finding.name, finding.reason)))
    });
    for (heading, lines) in
        [("Changes", &changes), ("Losses", &losses), ("Warnings", &report.warnings), ("Conflicts", &conflicts)]
    {
        if !lines.is_empty() {
            output.line(&format!("\n{heading}:"))?;
            lines.iter().try_for_each(|line| output.line(&format!("  {}", visible(line))))?;
        }
    }

    output.line("")?;
    if !conflicts.is_empty() {
        return Ok(());
    }
    output.line(if report.applied { "The import is complete." } else { "This is a plan. Nothing was changed." })?;
    output.line(match report.root {
        RootStatus::Missing => "Do not move a service yet: carrack does not have Consul's root. See the losses above.",
        RootStatus::Pending if report.applied => {
            "Do not move a service until `carrack ca status` shows that Consul's root is active."
        }
        RootStatus::Pending => "The import will make Consul's root the active root.",
        RootStatus::Active => "Consul's root is active, so certificates from either system verify against both.",
        RootStatus::Retired => "carrack has rotated to another root, and still trusts Consul's.",
    })
}
