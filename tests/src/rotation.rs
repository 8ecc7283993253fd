//! Starts root rotations, and waits for their results.

use serde_json::Value;

use crate::{cluster::Cluster, server::Server, wait};

/// Returns the status of the CA from the server's own state, which needs no leader.
pub fn ca_status(server: &Server, token: &str) -> Result<Value, String> {
    server.client().with_token(token).read("/v1/carrack/ca?stale")
}

/// Starts a rotation, and returns its ID.
#[track_caller]
pub fn rotate(cluster: &Cluster, flags: &[&str]) -> u64 {
    let mut arguments = vec!["ca", "rotate", "--format", "json"];
    arguments.extend(flags);
    cluster.carrack(&arguments).expect_json()["ID"].as_u64().expect("the response has no rotation ID")
}

/// Waits until the rotation is no longer running, and returns its final phase.
#[track_caller]
pub fn wait_until_over(cluster: &Cluster, id: u64) -> String {
    wait::until("the rotation to end", || {
        let status = ca_status(cluster.any(), &cluster.token)?;
        let last = &status["LastRotation"];
        wait::holds(status["Rotation"].is_null() && last["ID"] == id, || status["Rotation"].to_string())?;
        Ok(last["Phase"].as_str().unwrap_or_default().to_owned())
    })
}
