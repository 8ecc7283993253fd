//! Searches the audit log with `carrack audit list`.

use serde_json::Value;

use crate::{cluster::Cluster, wait};

/// Parses audit records, one per line.
pub fn parse(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).expect("an audit log line is not valid JSON")).collect()
}

/// Returns the records that `flags` select.
pub fn list(cluster: &Cluster, flags: &[&str]) -> Vec<Value> {
    parse(&cluster.carrack(&[&["audit", "list", "--format", "json"], flags].concat()).expect_output())
}

/// Waits until an audit log search returns exactly one record.
#[track_caller]
pub fn one(cluster: &Cluster, flags: &[&str]) -> Value {
    wait::until(&flags.join(" "), || {
        let mut records = list(cluster, flags);
        wait::holds(records.len() == 1, || format!("{records:#?}")).map(|()| records.remove(0))
    })
}
