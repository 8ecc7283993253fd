//! Rotation of the server CA's root in a running datacenter. Servers, agents and clients that trust the old root keep
//! working.

use std::{fs, path::Path};

use carrack_authority::plan::server_ca::expired_at;
use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    command::Carrack,
    in_process::{Datacenter, until},
    leaf::expect_leaf,
    server::Start,
    status::wait_for_problem_on,
    tokens, wait,
};
use serde_json::Value;
use tempfile::TempDir;
use tokio::task::block_in_place;

fn server_roots(cluster: &Cluster) -> Result<Vec<Value>, String> {
    let status = cluster.client().read("/v1/carrack/ca")?;
    status["ServerRoots"].as_array().cloned().ok_or_else(|| status.to_string())
}

/// Waits until only one root remains and `servers` servers have certificates under it. Returns the root's ID.
#[track_caller]
fn wait_until_replaced(cluster: &Cluster, servers: usize) -> String {
    wait::until("the previous server CA root to be removed", || {
        let roots = server_roots(cluster)?;
        let is_done = roots.len() == 1 && roots[0]["Servers"].as_array().map(Vec::len) == Some(servers);
        wait::holds(is_done, || format!("{roots:?}"))?;
        Ok(roots[0]["ID"].as_str().unwrap_or_default().to_owned())
    })
}

/// Runs `members list` over HTTPS, like a remote client that trusts only the file `server_ca`.
fn list_members_over_https(cluster: &Cluster, server_ca: &Path) -> Result<String, String> {
    let command =
        Carrack::new(["members", "list"]).env("CARRACK_HTTP_ADDR", format!("https://{}", cluster.any().https));
    command.env("CARRACK_CACERT", server_ca).env("CARRACK_TOKEN", &cluster.token).run().output_or_reason()
}

#[test]
fn a_server_ca_rotation_disconnects_no_server_agent_or_client() {
    let mut cluster = Cluster::form(3);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut agent = Agent::join(&cluster, "n1", directory.path());
    let old_ca = directory.path().join("kept.pem");
    fs::copy(cluster.any().data_directory().join("server-ca.pem"), &old_ca).expect("failed to copy the file");
    let before = wait_until_replaced(&cluster, 3);
    let token = cluster.join_token("d");

    // One server and the agent are down when the rotation starts.
    cluster.server("c").stop();
    assert!(agent.stop());

    let output = cluster.carrack(&["ca", "rotate", "--server-ca"]).expect_output();
    assert!(output.contains("The server CA of this datacenter has the root"), "{output}");
    wait::until("both running servers to have certificates under the new root", || {
        let roots = server_roots(&cluster)?;
        wait::holds(roots[0]["Servers"].as_array().map(Vec::len) == Some(2), || format!("{roots:?}"))
    });

    cluster.server("c").start(Start::Again);
    let after = wait_until_replaced(&cluster, 3);
    assert_ne!(before, after);

    cluster.server("c").wait_until_ready();
    agent.start(None);
    agent.wait_until_ready();
    expect_leaf(&agent.client().with_token(&cluster.token), "web");

    list_members_over_https(&cluster, &old_ca).expect("a client that trusts only the old root failed to connect");
    let new_ca = cluster.any().data_directory().join("server-ca.pem");
    list_members_over_https(&cluster, &new_ca).expect("a client that trusts the new root failed to connect");

    cluster.start_joining_with("d", token);
    cluster.wait_until_voting("d");
    wait_until_replaced(&cluster, 4);
}

#[test]
fn revoking_a_server_replaces_the_server_ca_root_once() {
    let mut cluster = Cluster::form(3);
    let token = cluster.token.clone();
    let before = wait_until_replaced(&cluster, 3);

    cluster.server("c").stop();
    let output = cluster.server("a").carrack(&token, &["ca", "revoke", "--server", "c"]).expect_output();
    assert!(output.contains("The servers' own CA is replaced"), "{output}");
    let after = wait_until_replaced(&cluster, 2);
    assert_ne!(before, after);

    let again = cluster.server("a").carrack(&token, &["ca", "revoke", "--server", "dc1/3"]).expect_output();
    assert!(again.contains("Revoked in every datacenter"), "{again}");
    assert_eq!(wait_until_replaced(&cluster, 2), after, "a repeated revocation replaced the new root");

    cluster.server("c").start(Start::Again);
    wait_for_problem_on(cluster.server("c"), &token, "server_removed", "was removed");
    let listed = cluster.server("a").carrack(&token, &["members", "list"]).expect_output();
    assert!(!listed.contains(" c "), "{listed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_replaces_an_expired_server_ca() -> anyhow::Result<()> {
    const ELEVEN_YEARS: i64 = 11 * 365 * 86_400;
    let mut datacenter = Datacenter::form(1).await?;
    let node = &mut datacenter.nodes[0];
    let created = block_in_place(|| node.client().send("PUT", "/v1/acl/bootstrap", None))
        .expect("the server did not respond")
        .json();
    let token = tokens::secret(&created);

    node.stop().await;
    node.clock.set_ahead(ELEVEN_YEARS);
    node.start(carrack_startup::StartMode::Restart).await?;
    let context = node.running().context();
    until("the server CA to expire", || {
        let applied = context.replica.state();
        expired_at(&applied.state, applied.cluster_time()).is_some()
    })
    .await?;

    let route = "/v1/carrack/ca/server-ca-rotation";
    let body = serde_json::json!({});
    let rotate = || block_in_place(|| node.client().with_token(token).send("PUT", route, Some(&body)));
    let replaced = rotate().expect("the server did not respond");
    assert_eq!(replaced.status, 200, "{}", replaced.body);
    assert!(replaced.json()["Warning"].to_string().contains("Each agent must join again"), "{}", replaced.body);
    assert_eq!(rotate().expect("the server did not respond").json()["IsNew"], false);

    until("a server certificate under the new root", || {
        let state = context.replica.state().state.clone();
        let active = state.roots().server().active().map(|root| root.material.id);
        state
            .cluster()
            .members()
            .all(|member| member.certificate.as_ref().map(|certificate| certificate.root) == active)
    })
    .await
}
