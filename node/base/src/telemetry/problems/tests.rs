//! Generates the troubleshooting page and the Prometheus alert rules from the table of problems. `UPDATE_EXPECT=1`
//! writes them.

use std::fmt::Write as _;

use super::{
    ProblemCode, ProblemDefinition, Scope,
    Severity::{self, Critical, Warning},
};
use crate::tests::manual_tables::expect_tables;

struct Alert {
    code: &'static str,
    expression: String,
    definition: ProblemDefinition,
}

impl Alert {
    fn name(&self) -> String {
        let capitalize = |word: &str| word[..1].to_uppercase() + &word[1..];
        format!("Carrack{}", self.code.split('_').map(capitalize).collect::<String>())
    }

    fn severity(&self) -> &'static str {
        if self.definition.severity == Critical { "critical" } else { "warning" }
    }
}

fn problem_alerts() -> Vec<Alert> {
    let alert = |problem: &ProblemCode| {
        let code = problem.as_str();
        let definition = problem.definition();
        let series = format!("carrack_problems{{code=\"{code}\"}}");
        let expression = match definition.scope {
            Scope::Server => format!("{series} > 0"),
            Scope::Datacenter => format!("max without (instance, pod) ({series}) > 0"),
        };
        Alert { code, expression, definition }
    };
    ProblemCode::ALL.iter().map(alert).collect()
}

/// The alerts for conditions that a server's status cannot report.
fn other_alerts() -> Vec<Alert> {
    let alert = |code, severity: Severity, alert_after, expression: &str, [summary, remedy]: [&'static str; 2]| Alert {
        code,
        expression: expression.into(),
        definition: ProblemDefinition { severity, scope: Scope::Server, alert_after, summary, remedy },
    };
    vec![
        alert(
            "target_down",
            Warning,
            "1m",
            "up{job=~\".*carrack.*\"} == 0",
            [
                "Prometheus cannot scrape a server or an agent, so its other alerts cannot fire.",
                "Start the process, or check `listen.metrics` and the network. The rule covers the jobs whose name \
             contains `carrack`.",
            ],
        ),
        alert(
            "agent_disconnected",
            Warning,
            "2m",
            "carrack_agent_stream_server == 0",
            [
                "An agent has no connection to a server, so it cannot renew certificates or receive new intentions.",
                "Read the agent's log, and check that it can reach port 8503 of the servers. See [while the servers are \
             unreachable](../reference/agents.md#while-the-servers-are-unreachable).",
            ],
        ),
        alert(
            "agent_renewals_failing",
            Warning,
            "15m",
            "sum without (outcome) (increase(carrack_leaf_renewals_total{outcome=\"failed\"}[10m])) > 0",
            [
                "An agent or server keeps failing to renew the certificates of its workloads.",
                "Run `carrack agent cache` on that host, and read its log for the reason.",
            ],
        ),
        alert(
            "expired_peer_accepted",
            Warning,
            "0s",
            "increase(carrack_expired_peers_accepted_total[10m]) > 0",
            [
                "A server accepted a peer by its recorded key, although the peer's certificate had expired.",
                "This is expected when a server returns from a long outage, and that server then renews its \
             certificate. Otherwise, check the clocks and `carrack members list`.",
            ],
        ),
        alert(
            "audit_records_dropped",
            Critical,
            "0s",
            "increase(carrack_audit_records_dropped_total[1h]) > 0",
            [
                "A server dropped audit records while it could not write its audit log.",
                "`carrack audit list --action audit.gap` shows the gap. The other servers have the committed changes \
             from that time.",
            ],
        ),
    ]
}

/// Wraps a paragraph to the width of the manual.
fn wrap(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut().filter(|line| line.len() + word.len() < 160) {
            Some(line) => write!(line, " {word}").unwrap(),
            None => lines.push(word.into()),
        }
    }
    lines.join("\n")
}

fn sections(alerts: &[Alert]) -> String {
    let section = |alert: &Alert| {
        let ProblemDefinition { summary, remedy, .. } = alert.definition;
        format!("### {}\n\n{}\n", alert.code, wrap(&format!("{summary} {remedy}")))
    };
    alerts.iter().map(section).collect::<Vec<_>>().join("\n")
}

#[test]
fn the_troubleshooting_page_has_a_section_for_every_problem_and_alert() {
    let tables = [("problems", sections(&problem_alerts())), ("other alerts", sections(&other_alerts()))];
    expect_tables("operations/troubleshooting.md", &tables);
}

#[test]
fn the_alert_rules_cover_every_problem_and_link_to_its_section() {
    let mut rules =
        String::from("# Generated from node/base/src/telemetry/problems.rs.\ngroups:\n  - name: carrack\n    rules:\n");
    for alert in problem_alerts().into_iter().chain(other_alerts()) {
        let lines = [
            format!("- alert: {}", alert.name()),
            format!("  expr: {}", alert.expression),
            format!("  for: {}", alert.definition.alert_after),
            format!("  labels:\n          severity: {}", alert.severity()),
            format!("  annotations:\n          summary: {:?}", alert.definition.summary),
            format!("    runbook_url: docs/operations/troubleshooting.md#{}", alert.code),
        ];
        lines.iter().for_each(|line| writeln!(rules, "      {line}").unwrap());
    }

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/helm/carrack/files/alerts.yaml");
    expect_test::expect_file![path].assert_eq(&rules);
}

#[test]
fn a_plain_remedy_keeps_the_text_of_its_links() {
    let remedy = "Start it, or [replace it](a.md#b). See [c](d).";
    let definition = ProblemDefinition { remedy, ..ProblemCode::NoLeader.definition() };

    assert_eq!(definition.plain_remedy(), "Start it, or replace it.");
    assert!(ProblemCode::ALL.iter().all(|code| !code.definition().plain_remedy().contains("](")));
}
