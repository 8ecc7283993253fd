//! Removing servers from a datacenter. A server is never reported as removed while the quorum still needs it.

use std::net::SocketAddr;

use carrack_authority::Command;
use carrack_startup::StartMode;
use carrack_tests::{
    cluster::Cluster,
    command::Carrack,
    in_process::{Datacenter, until},
    wait,
};
use serde_json::{Value, json};
use tokio::time::{Duration, Instant};

#[test]
fn a_server_that_the_quorum_needs_is_not_removed() {
    let mut cluster = Cluster::form(3);
    let leader = cluster.leader();
    let token = cluster.token.clone();
    let followers = cluster.followers();
    let [down, running] = followers.as_slice() else { panic!("{followers:?}") };
    cluster.server(down).stop();

    for target in [&leader, running] {
        let refused = cluster.server(target).carrack(&token, &["members", "remove", running]);
        assert_eq!(refused.code, Some(1), "{refused:?}");
        let reason = format!("cannot remove {running}; keep it running: 2 of the 2 remaining voters must be reachable");
        assert!(refused.errors.contains(&reason), "{refused:?}");
        assert!(refused.errors.contains(&format!("restart {down}")), "{refused:?}");
        let all = refused.output + &refused.errors;
        assert!(!all.to_lowercase().contains("wipe"), "{all}");
    }

    // The refused removal marked no server as leaving, and the datacenter still accepts writes.
    let members = cluster.server(running).carrack(&token, &["members", "list", "--format", "json"]).expect_json();
    let members = members.as_array().expect("the member list is not a JSON array");
    assert!(members.len() == 3 && members.iter().all(|member| member["Leaving"] == false), "{members:?}");
    cluster.server(&leader).carrack(&token, &["intention", "create", "x", "y", "--allow"]).expect_output();

    let running_server = cluster
        .servers
        .iter()
        .find(|server| server.name == *running)
        .expect("the cluster has no server with this name");
    wait::until("a follower to report the stopped server", || {
        let status = running_server.carrack(&token, &["status", "--quiet"]);
        let named = format!("server {down} has not responded to this server since");
        wait::holds(status.code == Some(3) && status.output.contains(&named), || format!("{status:?}"))
    });

    let removed = cluster.server(&leader).carrack(&token, &["members", "remove", down]).expect_output();
    assert!(
        removed.contains(&format!("{down} is removed")) && removed.contains("Wipe its data directory"),
        "{removed}"
    );
    let members = cluster.server(running).carrack(&token, &["members", "list", "--format", "json"]).expect_json();
    assert_eq!(members.as_array().map(Vec::len), Some(2), "{members}");
}

/// A removed server's state is stale, so it could allow a connection that has been denied since its removal.
#[test]
fn a_removed_server_refuses_to_authorize_and_reports_its_removal() {
    let mut cluster = Cluster::form(3);
    let name = cluster.followers().remove(0);
    let token = cluster.token.clone();
    cluster.server(&name).wait_until_ready();

    // Removing a server by node ID is idempotent, so the command can be retried if an election interrupts it.
    let id = wait::until("the follower's node ID", || cluster.server(&name).status(&token))["NodeId"].to_string();
    let staying = cluster.servers.iter().find(|server| server.name != name).expect("the cluster has no other server");
    wait::until("the removal to succeed", || staying.carrack(&token, &["members", "remove", &id]).output_or_reason());

    let client = cluster.server(&name).client().with_token(&token);
    wait::until("the removed server to say that it was removed", || {
        let ready = client.send("GET", "/readyz", None)?;
        let reports_removal = ready.status == 503 && ready.body.contains("this server was removed at");
        wait::holds(reports_removal && ready.body.lines().count() == 1, || format!("{} {}", ready.status, ready.body))
    });

    let request = json!({ "Target": "db", "ClientCertURI": "spiffe://carrack.internal/ns/default/dc/dc1/svc/web" });
    for (method, path, body) in
        [("POST", "/v1/agent/connect/authorize", Some(&request)), ("GET", "/v1/acl/tokens?stale", None)]
    {
        let response = client.send(method, path, body).expect("the server did not respond");
        assert!(
            response.status == 503 && response.body.contains("was removed at"),
            "{} {}",
            response.status,
            response.body
        );
    }

    let problems =
        cluster.server(&name).status(&token).expect("the removed server did not serve its status")["Problems"].clone();
    assert_eq!(problems.as_array().map(Vec::len), Some(1), "{problems}");
}

/// A server's removal is recorded while one of the remaining voters is down, so the removal cannot complete.
#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_removal_is_reported_and_completes_when_a_voter_returns() -> anyhow::Result<()> {
    let mut datacenter = Datacenter::form(3).await?;
    let leader = datacenter.leader().await?;
    let others: Vec<usize> = (0..3).filter(|position| *position != leader).collect();
    let down = others[0];
    let leaving = others[1];
    let first = datacenter.nodes[leader].client().send_async("PUT", "/v1/acl/bootstrap", None).await;
    let token =
        first.map_err(anyhow::Error::msg)?.json()["SecretID"].as_str().expect("the token has no SecretID").to_owned();
    datacenter.nodes[down].stop().await;

    let context = datacenter.nodes[leader].running().context().clone();
    let node = datacenter.nodes[leaving].running().context().identity.node;
    let proposed = context.replica.propose(Command::RequestRemoval { node }, Instant::now() + Duration::from_secs(20));
    proposed.await?.outcome.into_result()?;

    let name = datacenter.nodes[leaving].name.clone();
    let down_name = datacenter.nodes[down].name.clone();
    let addresses = [leader, leaving].map(|position| datacenter.nodes[position].running().config().listen.http);
    let addresses = addresses.map(|address| address.expect("the server has no plain HTTP listener"));
    let command_at = |address: SocketAddr, arguments: &[&str]| {
        let command = Carrack::new(arguments).env("CARRACK_HTTP_ADDR", format!("http://{address}"));
        let command = command.env("CARRACK_TOKEN", &token);
        tokio::task::block_in_place(|| command.run())
    };
    let command = |arguments: &[&str]| command_at(addresses[0], arguments);

    let blocked = command(&["members", "remove", &name]);
    assert_eq!(blocked.code, Some(1), "{blocked:?}");
    assert!(blocked.errors.contains(&format!("{name} is not removed yet, keep it running")), "{blocked:?}");
    assert!(
        blocked.errors.contains(&format!("restart {down_name}")) && !blocked.errors.contains("ipe its"),
        "{blocked:?}"
    );

    // Only the leader reports the blocked removal, and either running server may be the leader by now.
    let reports_cause = |address: SocketAddr| {
        let status: Value = command_at(address, &["status", "--format", "json"]).expect_json();
        let words = [format!("{name} is not removed yet, keep it running"), format!("restart {down_name}")];
        words.iter().all(|words| status["Problems"].to_string().contains(words))
    };
    until("the leader's status reports the blocked removal", || addresses.into_iter().any(reports_cause)).await?;

    datacenter.nodes[down].start(StartMode::Restart).await?;
    until("the server is no longer a member", || context.replica.state().state.cluster().member(node).is_none())
        .await?;
    let removed = command(&["members", "remove", &node.to_string()]);
    assert!(removed.expect_output().contains("Wipe its data directory"));
    Ok(())
}
