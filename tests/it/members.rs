//! Servers leave a datacenter: nobody is told that one is gone while the others cannot do without it.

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
fn a_server_without_which_no_majority_would_answer_is_not_removed() {
    let mut cluster = Cluster::form(3);
    let (leader, token) = (cluster.leader(), cluster.token.clone());
    let followers = cluster.followers();
    let [off, kept] = followers.as_slice() else { panic!("{followers:?}") };
    cluster.server(off).stop();
    for asked in [&leader, kept] {
        let refused = cluster.server(asked).carrack(&token, &["members", "remove", kept]);
        assert_eq!(refused.code, Some(1), "{refused:?}");
        let reason = format!("cannot remove {kept}; keep it running: 2 of the 2 remaining voters must be reachable");
        assert!(refused.errors.contains(&reason), "{refused:?}");
        assert!(refused.errors.contains(&format!("restart {off}")), "{refused:?}");
        let all = refused.output + &refused.errors;
        assert!(!all.to_lowercase().contains("wipe"), "{all}");
    }
    // Nothing has begun that a server which is wiped now would end badly, and the datacenter goes on.
    let members = cluster.server(kept).carrack(&token, &["members", "list", "--format", "json"]).expect_json();
    let members = members.as_array().expect("members are a list");
    assert!(members.len() == 3 && members.iter().all(|member| member["Leaving"] == false), "{members:?}");
    cluster.server(&leader).carrack(&token, &["intention", "create", "x", "y", "--allow"]).expect_output();

    let kept_server = cluster.servers.iter().find(|server| server.name == *kept).expect("it is one of them");
    wait::until("a follower to name the server that is off", || {
        let told = kept_server.carrack(&token, &["status", "--quiet"]);
        let named = format!("server {off} has not responded to this server since");
        wait::holds(told.code == Some(3) && told.output.contains(&named), || format!("{told:?}"))
    });

    let removed = cluster.server(&leader).carrack(&token, &["members", "remove", off]).expect_output();
    assert!(removed.contains(&format!("{off} is removed")) && removed.contains("Wipe its data directory"), "{removed}");
    let members = cluster.server(kept).carrack(&token, &["members", "list", "--format", "json"]).expect_json();
    assert_eq!(members.as_array().map(Vec::len), Some(2), "{members}");
}

/// What it knows is of before: a connection that was denied since then it would allow.
#[test]
fn a_removed_server_decides_nothing_and_says_why() {
    let mut cluster = Cluster::form(3);
    let (name, token) = (cluster.followers().remove(0), cluster.token.clone());
    cluster.server(&name).wait_until_ready();
    // By its id, it can be asked for again where an election has held it up.
    let id = wait::until("its id", || cluster.server(&name).status(&token))["NodeId"].to_string();
    let staying = cluster.servers.iter().find(|server| server.name != name).expect("there are three");
    wait::until("its removal", || staying.carrack(&token, &["members", "remove", &id]).output_or_reason());
    let client = cluster.server(&name).client().with_token(&token);
    wait::until("the removed server to say that it was removed", || {
        let ready = client.send("GET", "/readyz", None)?;
        let says_so = ready.status == 503 && ready.body.contains("this server was removed at");
        wait::holds(says_so && ready.body.lines().count() == 1, || format!("{} {}", ready.status, ready.body))
    });
    let asked = json!({ "Target": "db", "ClientCertURI": "spiffe://carrack.internal/ns/default/dc/dc1/svc/web" });
    for (method, path, body) in
        [("POST", "/v1/agent/connect/authorize", Some(&asked)), ("GET", "/v1/acl/tokens?stale", None)]
    {
        let answer = client.send(method, path, body).expect("an answer");
        assert!(answer.status == 503 && answer.body.contains("was removed at"), "{} {}", answer.status, answer.body);
    }
    let problems = cluster.server(&name).status(&token).expect("its status")["Problems"].clone();
    assert_eq!(problems.as_array().map(Vec::len), Some(1), "{problems}");
}

/// The voters that would stay fell silent after the removal was recorded.
#[tokio::test(flavor = "multi_thread")]
async fn a_removal_that_waits_says_so_and_is_done_when_a_server_is_back() -> anyhow::Result<()> {
    let mut datacenter = Datacenter::form(3).await?;
    let leader = datacenter.leader().await?;
    let others: Vec<usize> = (0..3).filter(|position| *position != leader).collect();
    let (off, leaving) = (others[0], others[1]);
    let first = datacenter.places[leader].client().send_async("PUT", "/v1/acl/bootstrap", None).await;
    let token = first.map_err(anyhow::Error::msg)?.json()["SecretID"].as_str().expect("a secret").to_owned();
    datacenter.places[off].stop().await;

    let context = datacenter.places[leader].running().context().clone();
    let node = datacenter.places[leaving].running().context().identity.node;
    let proposed = context.replica.propose(Command::RequestRemoval { node }, Instant::now() + Duration::from_secs(20));
    proposed.await?.outcome.into_result()?;

    let (name, silent) = (datacenter.places[leaving].name.clone(), datacenter.places[off].name.clone());
    let addresses = [leader, leaving].map(|place| datacenter.places[place].running().config().listen.http);
    let addresses = addresses.map(|address| address.expect("it listens for plain HTTP"));
    let command_at = |address: SocketAddr, arguments: &[&str]| {
        let command = Carrack::new(arguments).env("CARRACK_HTTP_ADDR", format!("http://{address}"));
        let command = command.env("CARRACK_TOKEN", &token);
        tokio::task::block_in_place(|| command.run())
    };
    let command = |arguments: &[&str]| command_at(addresses[0], arguments);
    let waits = command(&["members", "remove", &name]);
    assert_eq!(waits.code, Some(1), "{waits:?}");
    assert!(waits.errors.contains(&format!("{name} is not removed yet, keep it running")), "{waits:?}");
    assert!(waits.errors.contains(&format!("restart {silent}")) && !waits.errors.contains("ipe its"), "{waits:?}");
    // Only the leader knows, and that may be either of the two by now.
    let says_why = |address: SocketAddr| {
        let status: Value = command_at(address, &["status", "--format", "json"]).expect_json();
        let words = [format!("{name} is not removed yet, keep it running"), format!("restart {silent}")];
        words.iter().all(|words| status["Problems"].to_string().contains(words))
    };
    until("the leader's status says what the removal waits for", || addresses.into_iter().any(says_why)).await?;

    datacenter.places[off].start(StartMode::Restart).await?;
    until("the server has left", || context.replica.state().state.member(node).is_none()).await?;
    let removed = command(&["members", "remove", &node.to_string()]);
    assert!(removed.expect_output().contains("Wipe its data directory"));
    Ok(())
}
