//! Upgrades from the previous release, downgrades to it, and deployments that mix both releases.
//!
//! A `program` of `None` selects the build under test.

mod commands;
mod datacenters;
mod mesh;
mod servers;

use std::path::Path;

use carrack_authority::id::FeatureLevel;
use carrack_tests::{
    cluster::Cluster,
    http::Http,
    server::{Server, Start},
    status::wait_for_problems_on,
    wait,
};
use serde_json::{Value, json};

/// Restarts a server with another build.
#[track_caller]
fn install(server: &mut Server, program: Option<&Path>) {
    assert!(server.stop().success(), "{} did not exit cleanly\n{}", server.name, server.log_tail());
    server.program = program.map(Path::to_owned);
    server.start(Start::Again);
    server.wait_until_ready();
}

/// Restarts one server after another with another build, and the leader last.
#[track_caller]
fn install_everywhere(cluster: &mut Cluster, program: Option<&Path>) {
    for name in cluster.followers().into_iter().chain([cluster.leader()]) {
        install(cluster.server(&name), program);
    }
}

/// Retries `upgrade finish`, because each server must first announce the level that its new binary supports.
#[track_caller]
fn finish(cluster: &Cluster) {
    wait::until("the upgrade to finish", || {
        cluster.carrack(&["upgrade", "finish"]).output_or_reason()?;
        check_level(cluster.any(), &cluster.token, FeatureLevel::SUPPORTED)
    });
}

fn check_level(server: &Server, token: &str, level: FeatureLevel) -> Result<(), String> {
    let status = server.status(token)?;
    wait::holds(status["FeatureLevel"] == level.0, || format!("{} has level {}", server.name, status["FeatureLevel"]))
}

#[track_caller]
fn wait_until_healthy(cluster: &Cluster) {
    for server in &cluster.servers {
        wait_for_problems_on(server, &cluster.token, |problems| problems == "[]");
    }
}

/// Waits until the `authorize` endpoint of a server or an agent rejects a revoked leaf.
#[track_caller]
fn wait_until_rejected(client: &Http, leaf: &Value) {
    let request =
        json!({ "Target": "db", "ClientCertURI": leaf["ServiceURI"], "ClientCertSerial": leaf["SerialNumber"] });

    wait::until("the revoked leaf to be rejected", || {
        let response = client.send("POST", "/v1/agent/connect/authorize", Some(&request))?;
        wait::holds(response.body.contains("is revoked"), || response.body)
    });
}
