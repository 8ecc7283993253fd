//! Reads the problems in a server's status, and waits for them to appear or disappear.

use crate::{cluster::Cluster, wait};

/// Returns the codes of the problems about trust that the leader reports.
pub fn trust_problems(cluster: &Cluster) -> Vec<String> {
    let status = cluster.leader_server().status(&cluster.token).expect("failed to read the server's status");
    let codes = status["ProblemDetails"]
        .as_array()
        .expect("the value is not a JSON array")
        .iter()
        .filter_map(|problem| problem["Code"].as_str());
    codes.filter(|code| code.ends_with("_trusted") || code.contains("root_")).map(str::to_owned).collect()
}

/// Waits until [`trust_problems`] returns exactly `expected`.
#[track_caller]
pub fn wait_for_trust_problems(cluster: &Cluster, expected: &[&str]) {
    wait::until(&format!("the problems {expected:?}"), || {
        let found = trust_problems(cluster);
        wait::holds(found == expected, || format!("{found:?}"))
    });
}
