//! Recovers datacenters that have lost all their servers.

use std::{fs, process::Stdio};

use carrack_tests::{
    agent::Agent,
    backup::{Operator, recover},
    cluster::Cluster,
    command::{Carrack, expect_failure},
    grpc::join_agent,
    http::{put, runtime},
    json::text,
    roots,
    server::{Server, Start},
    status::wait_for_problems,
    tokens, wait,
};
use serde_json::json;
use tempfile::TempDir;

use super::{new_leaf, reattach, run_json, wait_for_token};

/// Restarts the only server of `secondary` with the new address of `primary`.
pub(super) fn point_to(secondary: &mut Cluster, primary: &Cluster) {
    let server = &mut secondary.servers[0];
    server.kill();
    server.flags.extend(["--server-address".into(), primary.any().grpc.to_string()]);
    server.start(Start::Again);
}

#[track_caller]
fn rotate_server_ca(cluster: &Cluster) {
    cluster.carrack(&["ca", "rotate", "--server-ca"]).expect_output();
    wait::until("the former server CA root to be pruned", || {
        let roots = cluster.client().read("/v1/carrack/ca")?["ServerRoots"].clone();
        wait::holds(roots.as_array().map(Vec::len) == Some(1), || roots.to_string())
    });
}

#[test]
fn a_recovered_primary_keeps_its_peers_and_their_revocations() {
    let operator = Operator::new();
    let hosts = TempDir::new().expect("failed to create a temporary directory");
    let mut primary = operator.form(1);
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let mut agent = Agent::join(&primary, "host", hosts.path());
    let [valid_token, leaked] = [(); 2].map(|()| tokens::create(&primary.client(), &json!({})));
    wait_for_token(&secondary, &leaked, true);
    let first_root = roots::ids(&primary).remove(0);
    let backup = operator.save(&primary, "old.snap");

    // The changes below happen after the backup, so the backup does not contain them.
    primary.carrack(&["acl", "token", "delete", text(&leaked["AccessorID"])]).expect_output();
    rotate_server_ca(&primary);
    primary.carrack(&["ca", "rotate", "--watch"]).expect_output();
    primary.carrack(&["ca", "revoke", "--root", &first_root, "--force"]).expect_output();
    let serial = text(&new_leaf(&primary.client(), "stolen")["SerialNumber"]).to_owned();
    primary.carrack(&["leaf", "revoke", &serial]).expect_output();
    wait_for_token(&secondary, &leaked, false);
    wait::until("the revocation to replicate", || {
        let revoked = run_json(&secondary, &["leaf", "revoked"]).to_string();
        wait::holds(revoked.contains(&serial), || revoked)
    });
    let second_root = roots::ids(&primary).remove(0);
    wait::until("the secondary to drop the root", || {
        wait::holds(roots::ids(&secondary) == [&*second_root], String::new)
    });

    let server_ca = operator.path("server-ca.pem");
    fs::copy(primary.any().data_directory().join("server-ca.pem"), &server_ca).expect("failed to copy server-ca.pem");
    let last_index =
        primary.any().status(&primary.token).expect("failed to read the server's status")["AppliedIndex"].as_u64();

    let early = Server::new("early", operator.directory());
    expect_failure(&early.recover_command(&backup, &operator.path("recovery.key")).run(), "still responds");
    recover(&mut primary, &operator, &backup, "new");
    assert!(
        primary.any().status(&primary.token).expect("failed to read the server's status")["AppliedIndex"].as_u64()
            > last_index
    );
    wait_for_problems(&primary, |problems| problems.contains("datacenter `dc2` has not connected"));

    point_to(&mut secondary, &primary);
    agent.kill();
    agent.flags.extend(["--server-address".into(), primary.any().grpc.to_string()]);
    agent.start(None);

    wait_for_token(&primary, &leaked, false);
    wait::until("both datacenters to issue under a third root", || {
        let primary_roots = roots::ids(&primary);
        let secondary_roots = roots::ids(&secondary);
        wait::holds(primary_roots == secondary_roots && primary_roots[1..] == [&*second_root], || {
            format!("{primary_roots:?} and {secondary_roots:?}")
        })
    });
    for cluster in [&primary, &secondary] {
        wait_for_token(cluster, &valid_token, true);
        wait_for_token(cluster, &leaked, false);
        assert!(run_json(cluster, &["leaf", "revoked"]).to_string().contains(&serial));
        new_leaf(&cluster.client(), "after");
    }

    new_leaf(&agent.client().with_token(&primary.token), "through-agent");
    let https = Carrack::new(["members", "list"]).env("CARRACK_HTTP_ADDR", format!("https://{}", primary.any().https));
    https.env("CARRACK_CACERT", &server_ca).env("CARRACK_TOKEN", &primary.token).run().expect_output();

    primary.add("second");
    wait_for_problems(&primary, |problems| problems.contains("can still sign") && problems.contains(&second_root));
    primary.carrack(&["ca", "revoke", "--root", &second_root, "--force"]).expect_output();
    wait_for_problems(&primary, |problems| problems == "[]");
}

#[test]
fn servers_that_return_are_fenced_even_if_the_backup_does_not_list_them() {
    let operator = Operator::new();
    let mut cluster = operator.form(1);
    let root = roots::ids(&cluster);
    let backup = operator.save(&cluster, "one.snap");
    cluster.add("b");

    let mut lost = recover(&mut cluster, &operator, &backup, "first");
    assert_eq!(roots::ids(&cluster), root);

    // Start the lost server that the backup does not list first. It must be reachable when the listed server forwards
    // the proof that the datacenter was recovered.
    for server in lost.iter_mut().rev() {
        server.start(Start::Again);
        wait::until("the server to listen", || server.client().send("GET", "/livez", None));
    }

    for server in &lost {
        let is_fenced = |server: &Server| {
            let ready = server.client().send("GET", "/readyz", None)?;
            wait::holds(ready.body.contains("this server is fenced"), || ready.body)
        };
        wait::until("the server to be fenced", || is_fenced(server));
        assert!(server.client().with_token(&cluster.token).read("/v1/agent/connect/ca/leaf/web").is_err());
    }
    lost.iter_mut().for_each(Server::kill);

    // A second recovery from the same backup supersedes the first recovery.
    let first_id = cluster.any().status(&cluster.token).expect("failed to read the server's status")["NodeId"].as_u64();
    recover(&mut cluster, &operator, &backup, "second");
    assert!(
        cluster.any().status(&cluster.token).expect("failed to read the server's status")["NodeId"].as_u64() > first_id
    );

    wait_for_problems(&cluster, |problems| problems.contains("can still sign"));
    cluster.carrack(&["ca", "dismiss-lost-servers"]).expect_output();
    wait_for_problems(&cluster, |problems| problems == "[]");
}

#[test]
fn agents_and_secondaries_leave_a_fenced_server() {
    let operator = Operator::new();
    let hosts = TempDir::new().expect("failed to create a temporary directory");
    let mut primary = operator.form(1);
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let mut agent = Agent::join(&primary, "host", hosts.path());
    let token = tokens::create_for_service(&primary.client(), "web");
    let backup = operator.save(&primary, "one.snap");

    secondary.kill_all();
    agent.kill();
    let mut lost = recover(&mut primary, &operator, &backup, "new");
    primary.kill_all();

    // The secondary and the agent know the addresses of the lost and the recovered server. They connect to the lost
    // server, because the recovered one is down.
    lost[0].start(Start::Again);
    lost[0].wait_until_ready();
    let hint = ["--server-address".to_owned(), primary.servers[0].grpc.to_string()];
    secondary.servers[0].flags.extend(hint.clone());
    secondary.servers[0].start(Start::Again);
    agent.flags.extend(hint);
    agent.start(None);
    let workload = agent.client().with_token(tokens::secret(&token));
    new_leaf(&workload, "web");
    wait_for_token(&secondary, &token, true);

    primary.servers[0].start(Start::Again);
    primary.servers[0].wait_until_ready();
    primary.carrack(&["acl", "token", "delete", text(&token["AccessorID"])]).expect_output();
    wait_for_token(&secondary, &token, false);
    wait::until("the agent to refuse the token", || {
        let response = workload.send("GET", "/v1/agent/connect/ca/leaf/web", None)?;
        wait::holds(response.status == 403, || response.body)
    });
}

#[test]
fn a_recovered_secondary_follows_its_primary_again() {
    let operator = Operator::new();
    let primary = Cluster::form(1);
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    secondary.carrack(&["ca", "recovery-key", &operator.recipient]).expect_output();
    let local = tokens::create(&secondary.client(), &json!({ "Local": true }));
    let backup = operator.save(&secondary, "dc2.snap");
    rotate_server_ca(&secondary);
    primary.carrack(&["ca", "rotate", "--watch"]).expect_output();

    recover(&mut secondary, &operator, &backup, "new");
    wait_for_token(&secondary, &local, true);
    wait_for_token(&secondary, &tokens::create(&primary.client(), &json!({})), true);

    // Roots replicate independently of tokens, and a secondary activates a root only once it has issuers under it.
    let active = roots::ids(&primary).remove(0);
    wait::until("the secondary to activate the new root", || {
        let found = roots::ids(&secondary);
        wait::holds(found[0] == active, || format!("{found:?}"))
    });
    new_leaf(&secondary.client(), "web");
}

#[test]
fn a_failed_join_does_not_delay_the_replacement_of_a_lost_root() {
    let operator = Operator::new();
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut primary = operator.form(1);
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();

    // The recovered primary learns of the newer root, but lacks its key. The stopped agent prolongs its replacement.
    Agent::join(&primary, "stopped", directory.path()).kill();
    let backup = operator.save(&primary, "old.snap");
    let old_root = roots::ids(&primary).remove(0);
    primary.carrack(&["agent", "remove", "stopped"]).expect_output();
    primary.carrack(&["ca", "rotate", "--watch"]).expect_output();
    wait::until("the secondary's new root", || wait::holds(roots::ids(&secondary)[0] != old_root, String::new));

    recover(&mut primary, &operator, &backup, "new");
    point_to(&mut secondary, &primary);
    wait_for_problems(&primary, |problems| problems.contains("whose key is lost"));

    let response = put(&primary.client(), "/v1/carrack/agent-token", &json!({ "NodeName": "late" })).json();
    let token = text(&response["Token"]).parse().expect("failed to parse the agent token");
    let address = primary.any().grpc.to_string();
    let join = || runtime().block_on(join_agent(&address, &token)).map(drop).map_err(|error| error.to_string());
    assert!(join().is_err_and(|error| error.contains("whose key is lost")));

    let agents = run_json(&primary, &["agent", "list"]);
    assert_eq!(agents.as_array().map(Vec::len), Some(1), "{agents}");

    primary.carrack(&["agent", "remove", "stopped"]).expect_output();
    wait::until("the agent to join", join);
}

#[test]
fn a_recovery_that_is_killed_can_be_repeated_and_keeps_a_later_root_trusted() {
    let operator = Operator::new();
    let mut cluster = operator.form(1);
    let backup = operator.save(&cluster, "old.snap");
    let key = operator.path("recovery.key");
    let drill = Carrack::new(["snapshot", "recover", &backup, "--recovery-key", &key, "--drill"]);
    let scratch = TempDir::new().expect("failed to create a temporary directory");
    assert!(drill.env("TMPDIR", scratch.path()).run().expect_output().contains("/svc/carrack-drill"));
    assert_eq!(fs::read_dir(scratch.path()).expect("failed to list the directory").count(), 0);

    let first_root = roots::ids(&cluster).remove(0);
    cluster.carrack(&["ca", "rotate", "--watch"]).expect_output();
    let later_root = roots::ids(&cluster).remove(0);
    let bundle = operator.path("roots.pem");
    fs::write(&bundle, roots::bundle_pem(&cluster)).expect("failed to save the trust bundle");

    cluster.kill_all();
    expect_failure(&cluster.servers[0].recover_command(&backup, &key).run(), "is not empty");
    cluster.servers[0].flags = vec!["--once".into()];
    expect_failure(&cluster.servers[0].recover_command(&backup, &key).run(), "is not empty");

    for (number, file) in ["recovered-from", "keys/server.pem", "log", "snapshots", "identity.toml"].iter().enumerate()
    {
        let mut server = Server::new(&format!("new{number}"), operator.directory());
        server.flags = vec!["--trust-root".into(), bundle.clone()];
        let mut command = server.recover_command(&backup, &key).into_command();
        let mut child = command.stdout(Stdio::null()).spawn().expect("failed to start carrack");
        while !server.data_directory().join(file).exists()
            && child.try_wait().expect("failed to poll the child process").is_none()
        {}
        child.kill().and_then(|()| child.wait()).expect("failed to kill the command");

        server.recover_command(&backup, &key).run().expect_output();
        server.flags.clear();
        server.start(Start::Again);
        server.wait_until_ready();
        cluster.servers = vec![server];
        assert_eq!(roots::ids(&cluster), [&*first_root, &*later_root]);
        cluster.kill_all();
    }

    cluster.servers[0].flags = vec!["--once".into()];
    let repeated = cluster.servers[0].recover_command(&operator.path("deleted.snap"), &key).run().expect_output();
    assert!(repeated.contains("already recovered"), "{repeated}");
}

#[test]
fn after_a_leak_of_the_recovery_key_an_old_backup_cannot_take_over() {
    let leaked = Operator::new();
    let new = Operator::new();
    let hosts = TempDir::new().expect("failed to create a temporary directory");
    let mut primary = leaked.form(1);
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let mut agent = Agent::join(&primary, "host", hosts.path());
    let old_root = roots::ids(&primary).remove(0);
    let backup = leaked.save(&primary, "stolen.snap");

    primary.carrack(&["ca", "recovery-key", &new.recipient]).expect_output();
    rotate_server_ca(&primary);
    primary.carrack(&["ca", "rotate", "--without-cross-signing", "--watch"]).expect_output();
    primary.carrack(&["ca", "revoke", "--root", &old_root, "--force"]).expect_output();
    new.inspect(&new.save(&primary, "new.snap")).expect_output();
    let anchors =
        fs::read_to_string(primary.any().data_directory().join("server-ca.pem")).expect("failed to read server-ca.pem");
    wait::until("the agent to store the new server CA", || {
        let stored =
            fs::read_to_string(agent.data_directory().join("agent.toml")).map_err(|error| error.to_string())?;
        wait::holds(stored.contains(anchors.trim()), || stored)
    });

    recover(&mut primary, &leaked, &backup, "impostor");
    agent.kill();
    agent.flags.extend(["--server-address".into(), primary.any().grpc.to_string()]);
    agent.start(None);
    wait::until("the agent to reject the server", || {
        let body = agent.client().send("GET", "/readyz", None)?.body;
        wait::holds(body.contains(&primary.any().grpc.to_string()) && body.contains("certificate"), || body)
    });

    // If no other backup is available, the operator reattaches each secondary and agent with a new token.
    reattach(&mut secondary, "dc2", &primary);
    // The agent cannot rejoin until a server can issue certificates, so force the root rotation to activate without
    // waiting for the agent.
    wait_for_problems(&primary, |problems| problems.contains(": host.") && problems.contains("No server can issue"));
    primary.carrack(&["ca", "rotate", "--force-activate"]).expect_output();
    new_leaf(&primary.client(), "web");

    agent.kill();
    agent.start(Some(&primary.agent_token("host")));
    agent.wait_until_ready();
    wait_for_token(&secondary, &tokens::create(&primary.client(), &json!({})), true);
    assert!(!roots::ids(&primary).contains(&old_root));
}

#[test]
fn a_revoked_datacenter_stays_revoked_after_a_recovery_and_a_removed_one_is_reported_after_a_promotion() {
    let operator = Operator::new();
    let mut primary = operator.form(1);
    let [mut survivor, revoked, removed] =
        ["dc2", "dc3", "dc4"].map(|name| Cluster::builder(1).secondary(name, &primary).form());
    drop((revoked, removed));
    let backup = operator.save(&primary, "old.snap");

    // `ca halt` prevents a root rotation, so the revoked and the removed datacenter stay under a trusted root.
    primary.carrack(&["ca", "halt"]).expect_output();
    let revoke_and_confirm = |primary: &Cluster| {
        wait::until("the survivor's confirmation", || {
            let result = run_json(primary, &["ca", "revoke", "--datacenter", "dc3"]);
            wait::holds(!result["UnconfirmedDatacenters"].to_string().contains("dc2"), || result.to_string())
        });
    };
    primary.carrack(&["federation", "remove", "dc4"]).expect_output();
    revoke_and_confirm(&primary);

    recover(&mut primary, &operator, &backup, "new");
    point_to(&mut survivor, &primary);
    wait_for_problems(&primary, |problems| problems.contains("the revoked datacenter dc3 can sign under it"));
    let members = run_json(&primary, &["federation", "list"]);
    let names = members.as_array().into_iter().flatten().map(|member| text(&member["Name"]));
    assert_eq!(Vec::from_iter(names), ["dc2", "dc4"], "{members}");

    primary.carrack(&["federation", "remove", "dc4"]).expect_output();
    revoke_and_confirm(&primary);
    primary.kill_all();
    wait::until("the promotion", || survivor.carrack(&["federation", "promote"]).output_or_reason());
    wait_for_problems(&survivor, |problems| problems.contains("the removed datacenter `dc4` can sign"));
    assert_eq!(
        run_json(&survivor, &["ca", "revoke", "--datacenter", "dc4"])["Issuers"].as_array().map(Vec::len),
        Some(1)
    );
}
