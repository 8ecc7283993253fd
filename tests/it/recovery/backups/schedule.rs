//! Scheduled backups: retention, extra backups, and how a failure is reported.

use std::{collections::BTreeSet, fs};

use carrack_tests::{
    backup::Operator,
    cluster::Cluster,
    command::expect_failure,
    roots,
    server::Start,
    status::{wait_for_problem, wait_until_resolved},
    tokens, wait,
};
use serde_json::{Value, json};

use super::run_json;

/// Restarts the first server with hourly backups. Its state has settled, so the first backup needs no extra one.
fn restart_with_backups(cluster: &mut Cluster, directory: &str) {
    let server = &mut cluster.servers[0];
    server.kill();
    server.flags.push(format!("--backup-directory={directory}"));
    server.start(Start::Again);
    server.wait_until_ready();
}

/// Waits until the newest backup in `directory` opens with the operator's key, and has the expected summary.
#[track_caller]
fn wait_for_backup(operator: &Operator, directory: &str, is_expected: impl Fn(&Value) -> bool) {
    wait::until("a backup with the expected content", || {
        let output = operator.inspect(directory).output_or_reason()?;
        let summary = serde_json::from_str(&output).expect("the summary is not JSON");
        wait::holds(is_expected(&summary), || output)
    });
}

fn has_active_root(summary: &Value, id: &str) -> bool {
    let mut roots = summary["Roots"].as_array().into_iter().flatten();
    roots.any(|root| root["ID"] == id && root["Phase"] == "active")
}

#[test]
fn a_server_keeps_its_newest_backups_and_every_server_reports_its_failure() {
    let operator = Operator::new();
    let mut cluster = operator.form(2);
    let token = cluster.token.clone();
    let directory = operator.path("scheduled");
    let server = cluster.server("b");
    server.stop();
    let flags = ["--backup-directory", &directory, "--backup-interval", "1s", "--backup-retain", "2"];
    server.flags.extend(flags.map(str::to_owned));
    server.start(Start::Again);

    let mut seen = BTreeSet::new();
    let summary = wait::until("older backups to be deleted", || {
        let entries = fs::read_dir(&directory).map_err(|error| error.to_string())?.flatten();
        let paths = entries.map(|entry| entry.path().display().to_string());
        let files: Vec<_> = paths.filter(|path| !path.ends_with(".extra.snap")).collect();
        seen.extend(files.iter().filter(|name| name.ends_with(".snap")).cloned());
        wait::holds(seen.len() >= 4 && files.len() == 2, || format!("{files:?}"))?;
        operator.inspect(files.iter().max().expect("no scheduled backup exists")).output_or_reason()
    });
    assert!(summary.contains(r#""Server": "b""#), "{summary}");

    let server = cluster.server("b");
    let metrics = server.client();
    let has_metric = |line: &str| {
        let text = metrics.send("GET", "/metrics", None)?.body;
        wait::holds(text.lines().any(|found| found.starts_with(line)), || text.clone())
    };
    wait::until("the metric of the last backup", || has_metric("carrack_backup_last_success_timestamp_seconds 1"));

    wait::until("a file to take the place of the directory", || {
        fs::remove_dir_all(&directory).and_then(|()| fs::write(&directory, "")).map_err(|error| error.to_string())
    });
    wait::until("the metric of the failure", || has_metric("carrack_backup_failing 1"));
    wait::until("the other server to report the failure", || {
        let status = cluster.servers[0].carrack(&token, &["status", "--quiet"]);
        wait::holds(status.output.contains("on server b, the scheduled backup failed"), || format!("{status:?}"))
    });

    fs::remove_file(&directory).expect("failed to delete the file that blocks the backup directory");
    wait::until("backups to resume", || has_metric("carrack_backup_failing 0"));
}

#[test]
fn a_failed_extra_backup_is_reported_and_is_taken_after_a_restart() {
    let operator = Operator::new();
    let directory = operator.path("scheduled");
    let mut cluster = operator.form(1);
    restart_with_backups(&mut cluster, &directory);
    wait_for_backup(&operator, &directory, |_| true);

    fs::rename(&directory, operator.path("moved")).unwrap();
    fs::write(&directory, "").unwrap();
    cluster.carrack(&["ca", "rotate", "--watch"]).expect_output();
    wait_for_problem(&cluster, "backup_failing", "cannot be used");
    let root = roots::ids(&cluster).remove(0);

    cluster.kill_all();
    fs::remove_file(&directory).unwrap();
    fs::rename(operator.path("moved"), &directory).unwrap();
    cluster.servers[0].start(Start::Again);

    wait_for_backup(&operator, &directory, |summary| has_active_root(summary, &root));
    wait_until_resolved(&cluster, "backup_failing");
}

#[test]
fn a_new_management_token_causes_an_extra_backup() {
    let operator = Operator::new();
    let directory = operator.path("scheduled");
    let mut cluster = operator.form(1);
    restart_with_backups(&mut cluster, &directory);
    wait_for_backup(&operator, &directory, |_| true);

    let token = tokens::create(&cluster.client(), &json!({ "Policies": [{ "Name": "global-management" }] }));

    let created = token["CreateIndex"].as_u64().unwrap();
    wait_for_backup(&operator, &directory, |summary| summary["Index"].as_u64() >= Some(created));
}

#[test]
fn a_secondary_backs_up_its_first_replication_and_is_promoted_from_a_shared_directory() {
    const TOKENS: u64 = 20;
    let operator = Operator::new();
    let shared = operator.path("shared");
    let mut primary = operator.form(1);
    for _ in 0..TOKENS {
        tokens::create(&primary.client(), &json!({}));
    }

    let flags = ["--recovery-recipient", &operator.recipient, "--backup-directory", &shared];
    let secondary = Cluster::builder(1).secondary("dc2", &primary).flags(&flags).form();
    wait_for_backup(&operator, &shared, |summary| summary["Counts"]["Tokens"].as_u64() > Some(TOKENS));

    let key = operator.path("recovery.key");
    let promote = ["federation", "promote", "--snapshot", &shared, "--recovery-key", &key];
    expect_failure(&secondary.carrack(&promote), "only backups of other datacenters");

    restart_with_backups(&mut primary, &shared);
    wait::until("backups of both datacenters", || {
        let errors = operator.inspect(&shared).errors;
        wait::holds(errors.contains("different datacenters"), || errors)
    });
    primary.kill_all();

    assert_eq!(run_json(&secondary, &promote)["HasRootKey"], true);
}
