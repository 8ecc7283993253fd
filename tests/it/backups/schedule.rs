//! Scheduled backups: retention, and how a failure is reported.

use std::{collections::BTreeSet, fs};

use carrack_tests::{server::Start, wait};

use super::Operator;

#[test]
fn a_server_keeps_its_newest_backups_and_every_server_reports_its_failure() {
    let operator = Operator::new();
    let mut cluster = operator.form(2);
    let (token, directory) = (cluster.token.clone(), operator.path("scheduled"));
    let server = cluster.server("b");
    server.stop();
    let flags = ["--backup-directory", &directory, "--backup-interval", "1s", "--backup-retain", "2"];
    server.flags.extend(flags.map(str::to_owned));
    server.start(Start::Again);

    let mut seen = BTreeSet::new();
    let kept = wait::until("older backups to be deleted", || {
        let entries = fs::read_dir(&directory).map_err(|error| error.to_string())?.flatten();
        let files: Vec<_> = entries.map(|entry| entry.path().display().to_string()).collect();
        seen.extend(files.iter().filter(|name| name.ends_with(".snap")).cloned());
        wait::holds(seen.len() >= 4 && files.len() == 2, || format!("{files:?}"))?;
        operator.inspect(files.iter().max().expect("no scheduled backup exists")).output_or_reason()
    });
    assert!(kept.contains(r#""Server": "b""#), "{kept}");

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
