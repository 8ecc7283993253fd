//! Collects the findings of all steps, and orders them into a diagnosis.

use carrack_authority::spiffe::Name;
use carrack_client::diagnosis::{Diagnosis, DiagnosisStep, Finding, FindingStatus, Step};

use super::Connection;

/// Maximum number of findings with the same status and code in one step. A service can have thousands of instances.
const SIMILAR_MAX: usize = 3;
/// Maximum number of findings that are taken from another datacenter.
const REMOTE_MAX: usize = 200;

#[derive(Default)]
pub(super) struct Findings(Vec<Finding>);

/// Adds the repair to a new finding.
pub(super) struct NewFinding<'a>(&'a mut Finding);

impl NewFinding<'_> {
    pub(super) fn advise(self, advice: impl Into<String>) -> Self {
        self.0.advice = Some(advice.into());
        self
    }

    /// An operator runs `command`, so it must never contain a string from an agent's report.
    pub(super) fn run(self, command: String) {
        self.0.command = Some(command);
    }
}

impl Findings {
    pub(super) fn add(&mut self, step: Step, status: FindingStatus, code: &str, message: String) -> NewFinding<'_> {
        let index = self.0.len();
        self.0.push(Finding { step, status, code: code.into(), message, advice: None, command: None });
        NewFinding(&mut self.0[index])
    }

    pub(super) fn status_of(&self, step: Step) -> Option<FindingStatus> {
        self.0.iter().filter(|finding| finding.step == step).map(|finding| finding.status).min()
    }

    /// Adds the findings of one side. `remote` is their datacenter, unless it is this one.
    pub(super) fn add_steps(&mut self, steps: Vec<DiagnosisStep>, remote: Option<&Name>) {
        for mut finding in steps.into_iter().flat_map(|step| step.findings).take(REMOTE_MAX) {
            if let Some(datacenter) = remote {
                if !finding.message.split(' ').any(|word| word == datacenter.as_str()) {
                    finding.message = format!("in {datacenter}, {}", finding.message);
                }

                // A compromised datacenter must not be able to suggest an arbitrary shell command.
                let command = finding.command.take().filter(|command| is_plain_command(command));
                finding.command = command.map(|command| format!("{command} --dc {datacenter}"));
            }
            self.0.push(finding);
        }
    }

    pub(super) fn into_diagnosis(mut self, connection: &Connection, datacenter: &Name) -> Diagnosis {
        self.0.sort_by_key(|finding| finding.status);
        let steps = Vec::from_iter(Step::ALL.map(|step| summarize(step, &self.0)));

        let findings = steps.iter().flat_map(|step| &step.findings);
        let cause =
            findings.filter(|finding| finding.status < FindingStatus::Passed).min_by_key(|finding| finding.status);

        Diagnosis {
            source: connection.source.to_string(),
            destination: connection.destination.to_string(),
            destination_datacenter: datacenter.to_string(),
            status: cause.map_or(FindingStatus::Passed, |cause| cause.status),
            cause: cause.cloned(),
            steps,
            summary: None,
        }
    }
}

fn is_plain_command(command: &str) -> bool {
    const COMMANDS: [&str; 4] =
        ["carrack service list ", "carrack intention create --allow ", "carrack intention match ", "carrack status"];

    let is_plain = command.bytes().all(|byte| byte.is_ascii_alphanumeric() || b" -_./:".contains(&byte));
    let options = command.split(' ').filter(|word| word.starts_with('-') && *word != "--allow");
    is_plain && options.count() == 0 && COMMANDS.iter().any(|known| command.starts_with(known))
}

fn summarize(step: Step, all: &[Finding]) -> DiagnosisStep {
    let mut findings = Vec::<Finding>::new();
    let mut omitted = 0;

    for finding in all.iter().filter(|finding| finding.step == step) {
        let similar = findings.iter().filter(|listed| (listed.status, &listed.code) == (finding.status, &finding.code));
        if similar.count() < SIMILAR_MAX {
            findings.push(finding.clone());
        } else {
            omitted += 1;
        }
    }

    if omitted > 0 {
        let message = format!("and {omitted} more");
        findings.push(Finding {
            step,
            status: FindingStatus::Note,
            code: "more".into(),
            message,
            ..Finding::default()
        });
    }

    let status = findings.first().map_or(FindingStatus::Skipped, |first| first.status.min(FindingStatus::Skipped));
    DiagnosisStep { name: step, status, findings }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_datacenter_can_suggest_only_plain_known_commands() {
        assert!(is_plain_command("carrack intention create --allow team/api web:8080"));

        for command in [
            "carrack status; rm -rf /",
            "carrack status --http-addr evil.test",
            "carrack acl token create",
            "carrack service list $(id)",
        ] {
            assert!(!is_plain_command(command), "{command}");
        }
    }
}
