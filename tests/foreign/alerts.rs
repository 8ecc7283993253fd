//! The alert rules and the dashboard in `packaging/monitoring`, with a real Prometheus.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use carrack_base::telemetry::problems::ProblemCode;
use carrack_tests::{agent::Agent, cluster::Cluster, http::Http, ports::free_address, server::Start, wait, wan::Wan};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

fn packaged(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging/monitoring").join(name)
}

#[track_caller]
fn test_rules(file: &Path) {
    let output = Command::new("promtool").args(["test", "rules"]).arg(file).output().expect("failed to run promtool");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

#[test]
fn promtool_accepts_the_rules_and_each_problem_fires_exactly_one_alert() {
    test_rules(&packaged("alerts.test.yaml"));

    let case = |code: &ProblemCode| {
        let series = format!("carrack_problems{{code=\"{}\"}}", code.as_str());
        let alerts = |time, count| json!({ "expr": "count(ALERTS{alertstate=\"firing\"}) or vector(0)", "eval_time": time, "exp_samples": [{ "value": count }] });
        json!({ "interval": "1m", "input_series": [{ "series": series, "values": "0 0 1x20 0x5" }], "promql_expr_test": [alerts("1m", 0), alerts("20m", 1), alerts("25m", 0)] })
    };

    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let file = directory.path().join("all.json");
    let tests =
        json!({ "rule_files": [packaged("alerts.yaml")], "tests": Vec::from_iter(ProblemCode::ALL.iter().map(case)) });
    fs::write(&file, tests.to_string()).expect("failed to write a test file");

    test_rules(&file);
}

struct Prometheus {
    process: Child,
    client: Http,
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}

impl Prometheus {
    fn start(directory: &Path, targets: &[String]) -> Self {
        let config = json!({
            "global": { "scrape_interval": "2s", "evaluation_interval": "2s" },
            "rule_files": [packaged("alerts.yaml")],
            "scrape_configs": [{ "job_name": "carrack", "static_configs": [{ "targets": targets }] }],
        });
        fs::write(directory.join("prometheus.yml"), config.to_string()).expect("failed to write a test file");

        let address = free_address();
        let mut command = Command::new("prometheus");
        command.args([
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=series",
            &format!("--web.listen-address={address}"),
        ]);
        let process = command.current_dir(directory).stderr(Stdio::null()).spawn().expect("failed to start Prometheus");
        Self { process, client: Http::new(address) }
    }

    fn query(&self, expression: &str) -> Result<Vec<Value>, String> {
        let encoded = utf8_percent_encode(expression, NON_ALPHANUMERIC);
        let response = self.client.read(&format!("/api/v1/query?query={encoded}"))?;
        Ok(response["data"]["result"].as_array().cloned().unwrap_or_default())
    }

    /// Waits until exactly these alerts fire. Each entry is an alert name, followed by its datacenter label if it has
    /// one.
    #[track_caller]
    fn expect_alerts(&self, expected: &[&str]) {
        wait::until_within(&format!("the alerts {expected:?}"), Duration::from_secs(600), || {
            let name = |alert: &Value| {
                Vec::from_iter(["alertname", "datacenter"].iter().filter_map(|label| alert["metric"][label].as_str()))
                    .join(" ")
            };
            let firing: BTreeSet<String> = self.query("ALERTS{alertstate=\"firing\"}")?.iter().map(name).collect();
            wait::holds(firing == expected.iter().map(ToString::to_string).collect(), || format!("{firing:?}"))
        });
    }
}

/// Returns the PromQL expressions of the dashboard's panels, for all jobs.
fn dashboard_queries() -> Vec<String> {
    let dashboard: Value =
        serde_json::from_str(&fs::read_to_string(packaged("dashboard.json")).expect("failed to read a test file"))
            .expect("the dashboard is not valid JSON");
    let targets =
        dashboard["panels"].as_array().into_iter().flatten().filter_map(|panel| panel["targets"].as_array()).flatten();
    targets
        .filter_map(|target| Some(target["expr"].as_str()?.replace("$job", ".*").replace("$__rate_interval", "1m")))
        .collect()
}

#[test]
fn every_metric_in_the_dashboard_and_the_rules_is_in_the_reference() {
    let reference =
        concat!(include_str!("../../docs/reference/metrics.md"), include_str!("../../docs/reference/proxy-http.md"));
    let rules = fs::read_to_string(packaged("alerts.yaml")).expect("failed to read a test file");
    let text = dashboard_queries().join(" ") + &rules;
    let words = text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
    let metrics: BTreeSet<&str> = words.filter(|word| word.starts_with("carrack_")).collect();

    assert!(metrics.len() > 15, "{metrics:?}");
    for metric in metrics {
        assert!(reference.contains(&format!("\n| `{metric}` |")), "{metric} is missing from docs/reference");
    }
}

#[test]
#[ignore = "run by .ci/full slow"]
fn prometheus_fires_the_right_alert_for_each_failure() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let wan = Wan::new(Duration::ZERO);
    let mut primary = Cluster::builder(3).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();

    let backups = directory.path().join("backups");
    let server = primary.server("a");
    server.stop();
    server
        .flags
        .extend(["--backup-directory", &backups.display().to_string(), "--backup-interval", "5s"].map(Into::into));
    server.start(Start::Again);
    primary.wait_until_all_issue();

    let mut agent = Agent::new("host", directory.path());
    agent.start(Some(&primary.agent_token("host")));
    agent.wait_until_ready();
    agent
        .client()
        .with_token(&primary.token)
        .read("/v1/agent/connect/ca/leaf/web")
        .expect("failed to get a leaf from the agent");

    let targets = primary.servers.iter().chain(&secondary.servers).map(|server| server.http).chain([agent.http]);
    let prometheus = Prometheus::start(directory.path(), &Vec::from_iter(targets.map(|address| address.to_string())));
    wait::until("five scrapes", || wait::holds(prometheus.query("up == 1")?.len() == 5, String::new));
    prometheus.expect_alerts(&[]);
    for query in dashboard_queries() {
        prometheus.query(&query).unwrap_or_else(|error| panic!("{query}: {error}"));
    }

    let root =
        primary.any().status(&primary.token).expect("failed to read the server's status")["Ca"]["ActiveRootId"].clone();
    let root = root.as_str().expect("the status has no active root");
    primary.carrack(&["ca", "rotate"]).expect_output();
    wait::until("the root to retire", || primary.carrack(&["ca", "taint", "--root", root]).output_or_reason());
    let tainted = ["CarrackRootCompromised dc1", "CarrackRootCompromised dc2"];
    prometheus.expect_alerts(&tainted);

    primary.carrack(&["ca", "revoke", "--root", root, "--force"]).expect_output();
    prometheus.expect_alerts(&[]);

    // Inject the remaining failures together, because each alert takes minutes to fire. Cutting the WAN also stalls the
    // next root rotation, which waits for the secondary datacenter.
    wan.cut();
    wait::until("the next rotation", || primary.carrack(&["ca", "rotate"]).output_or_reason());
    fs::rename(&backups, backups.with_extension("moved")).expect("failed to rename the backup directory");
    fs::write(&backups, "").expect("failed to replace the backup directory with a file");
    primary.server("c").kill();

    prometheus.expect_alerts(&[
        "CarrackBackupFailing dc1",
        "CarrackPrimaryUnreachable dc2",
        "CarrackRotationStalled dc1",
        "CarrackSecondaryUnreachable dc1",
        "CarrackServerUnreachable dc1",
        "CarrackTargetDown",
    ]);
}
