//! Promotes a secondary after the primary is lost, and reattaches datacenters to a new primary.

use std::fs;

use carrack_authority::x509::{Usage, pem, verify_chain};
use carrack_base::system::SystemClock;
use carrack_keys::sealing::{AgeSealer, Sealer, read_identities};
use carrack_ports::WallClock;
use carrack_tests::{
    agent::Agent,
    backup::Operator,
    cluster::Cluster,
    command::expect_failure,
    http::{Http, put},
    json::text,
    roots,
    server::Start,
    status::wait_for_problems,
    tokens, wait,
};
use serde_json::json;
use tempfile::TempDir;

use super::{new_leaf, reattach, run_json, wait_for_token};

/// Checks that each host's current certificate verifies against each host's current trust bundle.
#[track_caller]
fn expect_handshakes(hosts: &[Http]) {
    let leaves = Vec::from_iter(hosts.iter().map(|host| text(&new_leaf(host, "web")["CertPEM"]).to_owned()));
    for host in hosts {
        let bundle = wait::until("the roots", || host.send("GET", "/v1/agent/connect/ca/roots?pem=true", None)).body;
        let anchors = pem::decode_certificates(&bundle).expect("failed to decode the trust bundle");
        let anchors = Vec::from_iter(anchors.iter().map(|root| root.as_bytes()));
        for leaf in &leaves {
            let chain = pem::decode_certificates(leaf).expect("failed to decode the certificate chain");
            let chain = Vec::from_iter(chain.iter().map(|certificate| certificate.as_bytes()));
            verify_chain(chain[0], &chain[1..], &anchors, SystemClock.now(), Usage::Client)
                .expect("failed to verify the chain against the trust bundle");
        }
    }
}

/// Exports the active root to the directory `root`, and returns the path of its decrypted key.
fn export_root_key(operator: &Operator, cluster: &Cluster) -> String {
    cluster.carrack(&["ca", "export", "--out", &operator.path("root")]).expect_output();
    let read = |name| fs::read(operator.path(name)).expect("failed to read a key file");
    let key = String::from_utf8(read("recovery.key")).expect("the recovery key is not UTF-8");
    let identities =
        read_identities(&AgeSealer, key.trim_start_matches('\u{feff}')).expect("failed to parse the recovery key");
    let root_key =
        AgeSealer.unseal(&read("root/root.key.age"), &identities[0]).expect("failed to decrypt the root key");
    fs::write(operator.path("root.key"), &*root_key).expect("failed to write the root key");
    operator.path("root.key")
}

#[test]
fn a_promoted_secondary_replaces_the_root_without_a_failed_handshake_and_fences_the_old_primary() {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut old = Cluster::form(1);
    let mut promoted = Cluster::builder(1).secondary("dc2", &old).form();
    let mut other = Cluster::builder(1).secondary("dc3", &old).form();
    let agents = [Agent::join(&promoted, "two", directory.path()), Agent::join(&other, "three", directory.path())];
    let hosts = agents.each_ref().map(|agent| agent.client().with_token(&old.token));
    let [valid_token, leaked] = [(); 2].map(|()| tokens::create(&old.client(), &json!({})));
    old.carrack(&["intention", "create", "web", "db", "--allow"]).expect_output();
    let local = tokens::create(&other.client(), &json!({ "Local": true }));
    wait_for_token(&promoted, &leaked, true);
    wait::until("dc2 to replicate the intention and dc3", || {
        promoted.client().read("/v1/connect/intentions/exact?source=web&destination=db")?;
        let federation = promoted.client().read("/v1/carrack/federation")?.to_string();
        wait::holds(federation.contains("dc3"), || federation)
    });

    expect_failure(&promoted.carrack(&["federation", "promote"]), "is reachable");
    expect_handshakes(&hosts);

    // Only dc3 receives the deletion of the leaked token.
    wait_for_token(&other, &leaked, true);
    promoted.kill_all();
    old.carrack(&["acl", "token", "delete", text(&leaked["AccessorID"])]).expect_output();
    wait_for_token(&other, &leaked, false);

    old.kill_all();
    promoted.servers[0].start(Start::Again);
    promoted.servers[0].wait_until_ready();
    let first_root = roots::ids(&promoted).remove(0);
    assert_eq!(run_json(&promoted, &["federation", "promote", "--plan"])["Promoted"], false);
    for _ in 0..2 {
        let response = run_json(&promoted, &["federation", "promote"]);
        assert!(response["Rotation"].is_u64() && response["Reattach"] == json!(["dc3"]), "{response}");
        assert_eq!(response["WarningDetails"][0]["Code"], "former_primary_workloads");
        promoted.kill_all();
        promoted.servers[0].start(Start::Again);
        promoted.servers[0].wait_until_ready();
    }

    expect_failure(&promoted.any().carrack("", &["acl", "bootstrap"]), "no longer allowed");
    let created = tokens::create(&promoted.client(), &json!({}));
    assert_eq!(roots::ids(&promoted)[0], first_root, "the root changed before dc3 was reattached");

    let first_leaves = hosts.each_ref().map(|host| new_leaf(host, "web")["SerialNumber"].clone());
    reattach(&mut other, "dc3", &promoted);
    wait::until("both hosts to renew under the new root", || {
        expect_handshakes(&hosts);
        let is_renewed =
            hosts.iter().zip(&first_leaves).all(|(host, first)| new_leaf(host, "web")["SerialNumber"] != *first);
        wait::holds(is_renewed && roots::ids(&other)[0] != first_root, String::new)
    });
    expect_handshakes(&hosts);

    for cluster in [&promoted, &other] {
        for (token, is_valid) in [(&valid_token, true), (&created, true), (&leaked, false)] {
            wait_for_token(cluster, token, is_valid);
        }
        cluster
            .client()
            .read("/v1/connect/intentions/exact?source=web&destination=db")
            .expect("failed to read the intention");
        assert!(roots::ids(cluster).contains(&first_root));
    }
    wait_for_token(&other, &local, true);

    old.servers[0].start(Start::Again);
    wait_for_problems(&old, |problems| problems.contains("this datacenter is fenced"));
    assert!(old.client().read("/v1/agent/connect/ca/leaf/new").is_err());
    for command in [&["ca", "unhalt"][..], &["acl", "token", "delete", text(&valid_token["AccessorID"])]] {
        expect_failure(&old.carrack(command), "this datacenter is fenced");
    }

    reattach(&mut old, "dc1", &promoted);
    wait_for_token(&old, &created, true);
    new_leaf(&old.client(), "new");
    // A secondary replicates the new root first, and activates it once its servers have issuers under it.
    let active = roots::ids(&promoted).remove(0);
    wait::until("dc1 to activate the new root", || {
        let found = roots::ids(&old);
        wait::holds(found[0] == active, || format!("{found:?}"))
    });
}

#[test]
fn a_paused_promotion_issues_under_the_old_root_until_the_operator_continues() {
    for finish in [&["ca", "resume"][..], &["ca", "rotate", "--force-activate", "--yes"]] {
        let mut old = Cluster::form(1);
        let promoted = Cluster::builder(1).secondary("dc2", &old).form();
        let old_root = roots::ids(&old).remove(0);
        old.kill_all();

        let plan = promoted.carrack(&["federation", "promote", "--plan"]).expect_output();
        assert!(plan.contains("dc1 will reject") && plan.contains("--pause-before activate"), "{plan}");

        let response = run_json(&promoted, &["federation", "promote", "--pause-before", "activate"]);
        assert!(response["Paused"] == true && response["Warnings"].is_null(), "{response}");

        wait::until("the new root to be published", || wait::holds(roots::ids(&promoted).len() == 2, String::new));
        new_leaf(&promoted.client(), "web");
        assert_eq!(roots::ids(&promoted)[0], old_root);

        promoted.carrack(finish).expect_output();
        wait::until("the new root to be active", || wait::holds(roots::ids(&promoted)[0] != old_root, String::new));
    }
}

#[test]
fn a_promotion_with_a_backup_keeps_the_root() {
    let operator = Operator::new();
    let mut old = operator.form(1);
    let mut promoted = Cluster::builder(1).secondary("dc2", &old).form();
    let root = roots::ids(&old);
    let backup = operator.save(&old, "dc1.snap");

    old.kill_all();
    let key = operator.path("recovery.key");
    let flags = ["--plan", "--pause-before=activate", "--snapshot", &backup, "--recovery-key", &key];
    let plan = run_json(&promoted, &[&["federation", "promote"], &flags[..]].concat());
    assert!(plan["Paused"] == false && plan["Warnings"].is_null(), "{plan}");

    let response = run_json(&promoted, &["federation", "promote", "--snapshot", &backup, "--recovery-key", &key]);
    assert!(response["HasRootKey"] == true && response["Rotation"].is_null(), "{response}");
    promoted.add("b");
    promoted.wait_until_all_issue();
    assert_eq!(roots::ids(&promoted), root);

    // The former primary's certificates are not in this datacenter's issuance log, but their root must stay trusted.
    promoted.carrack(&["ca", "rotate", "--watch"]).expect_output();
    assert!(roots::ids(&promoted).contains(&root[0]));
    wait_for_problems(&promoted, |problems| problems.contains("former primary `dc1` can still sign"));
}

#[test]
fn a_rotation_after_a_lost_key_waits_for_a_stopped_agent_and_ends_when_the_key_is_supplied() {
    let operator = Operator::new();
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut old = operator.form(1);
    let mut promoted = Cluster::builder(1).secondary("dc2", &old).form();
    let config = json!({ "JWKSURL": "https://127.0.0.1:1/keys", "BoundAudiences": ["carrack"] });
    put(&old.client(), "/v1/acl/auth-method", &json!({ "Name": "ci", "Type": "jwt", "Config": config }));
    put(
        &old.client(),
        "/v1/acl/binding-rule",
        &json!({ "AuthMethod": "ci", "BindType": "service", "BindName": "build" }),
    );
    let root = roots::ids(&old);
    let backup = operator.save(&old, "dc1.snap");

    Agent::join(&promoted, "asleep", directory.path()).kill();
    old.kill_all();
    promoted.carrack(&["federation", "promote"]).expect_output();
    wait_for_problems(&promoted, |problems| problems.contains(": asleep.") && problems.contains("--force-activate"));
    assert_eq!(roots::ids(&promoted)[0], root[0]);

    let key = operator.path("recovery.key");
    let promote = ["federation", "promote", "--snapshot", &backup, "--recovery-key", &key];
    let result = promoted.carrack(&promote);
    assert!(result.output.contains("dc2 has its key") && result.errors.contains("add --auth-methods"), "{result:?}");
    assert_eq!(roots::ids(&promoted), root);
    promoted.add("b");
    promoted.wait_until_all_issue();
    let again = run_json(&promoted, &["ca", "restore-key", "--snapshot", &backup, "--recovery-key", &key]);
    assert_eq!(again["Restored"], json!([]));

    let other = Operator::new();
    let unrelated = other.save(&other.form(1), "unrelated.snap");
    let other_key = other.path("recovery.key");
    let refused = promoted.carrack(&[
        "federation",
        "promote",
        "--snapshot",
        &unrelated,
        "--recovery-key",
        &other_key,
        "--auth-methods",
    ]);
    assert!(refused.code == Some(2) && refused.errors.contains("not of the former primary"), "{refused:?}");

    for _ in 0..2 {
        promoted.carrack(&[&promote[..], &["--auth-methods"]].concat()).expect_output();
    }
    let rules =
        promoted.client().read("/v1/acl/binding-rules?authmethod=ci").expect("failed to list the binding rules");
    assert!(rules.as_array().is_some_and(|rules| rules.len() == 1) && rules[0]["BindName"] == "build", "{rules}");
}

#[test]
fn a_retired_primary_steps_down_for_the_successors_token_in_one_restart() {
    let operator = Operator::new();
    let mut old = operator.form(1);
    let promoted = Cluster::builder(1).secondary("dc2", &old).form();
    let root = roots::ids(&old).remove(0);
    let key = export_root_key(&operator, &old);

    old.kill_all();
    promoted.carrack(&["federation", "promote"]).expect_output();
    wait::until("the new root", || wait::holds(roots::ids(&promoted)[0] != root, String::new));
    let restore = ["ca", "restore-key", "--root", &root, "--private-key", &key];
    assert_eq!(run_json(&promoted, &restore)["Restored"], json!([root]));
    wait::until("the revocation", || {
        promoted.carrack(&["ca", "revoke", "--root", &root, "--force"]).output_or_reason()
    });

    // After this command, the promoted datacenter stops dialing the former primary. Only the federation token can then
    // demote the former primary to a secondary.
    promoted.carrack(&["ca", "dismiss-lost-servers"]).expect_output();

    old.servers[0].start(Start::Reattach(&promoted.federation_token("dc1")));
    wait::until("dc1 to trust only the new root", || {
        wait::holds(roots::ids(&old) == roots::ids(&promoted), String::new)
    });
    new_leaf(&old.client(), "web");
}

#[test]
fn a_planned_switchover_and_a_failback_keep_the_root_and_the_tokens() {
    let operator = Operator::new();
    let mut dc1 = operator.form(1);
    let mut dc2 = Cluster::builder(1).secondary("dc2", &dc1).form();
    dc2.carrack(&["ca", "recovery-key", &operator.recipient]).expect_output();
    let root = roots::ids(&dc1);
    let key = operator.path("recovery.key");

    let switch = |from: &mut Cluster, name: &str, to: &Cluster| {
        let token = tokens::create(&from.client(), &json!({}));
        wait_for_token(to, &token, true);
        // A reattachment erases the history of primaries, which the promotion needs to fence the old primary.
        to.wait_until_replicating();
        let backup = operator.save(from, "primary.snap");
        let promote = ["federation", "promote", "--snapshot", &backup, "--recovery-key", &key];
        let plan = run_json(to, &[&promote[..], &["--plan"]].concat());
        assert!(plan["PrimaryReachable"] == true && plan["HasRootKey"] == true && plan["LastContact"].is_string());

        from.servers[0].stop();
        assert_eq!(run_json(to, &promote)["Promoted"], true);
        from.servers[0].start(Start::Again);
        wait_for_problems(from, |problems| problems.contains("this datacenter is fenced"));
        reattach(from, name, to);
        wait_for_token(from, &tokens::create(&to.client(), &json!({})), true);
        to.carrack(&["ca", "dismiss-lost-servers"]).expect_output();

        for cluster in [from, to] {
            wait_for_token(cluster, &token, true);
            new_leaf(&cluster.client(), &format!("after-{name}"));
            assert_eq!(roots::ids(cluster), root);
        }
        wait_for_problems(to, |problems| problems == "[]");
    };

    switch(&mut dc1, "dc1", &dc2);
    switch(&mut dc2, "dc2", &dc1);
}

#[test]
fn a_second_promotion_is_refused_or_reported() {
    let mut old = Cluster::form(1);
    let [mut dc2, mut dc3] = ["dc2", "dc3"].map(|name| Cluster::builder(1).secondary(name, &old).form());
    let token = tokens::create(&old.client(), &json!({}));
    [&dc2, &dc3].into_iter().for_each(|secondary| wait_for_token(secondary, &token, true));
    wait::until("the secondaries to reach each other", || {
        dc2.client().read("/v1/connect/ca/roots?dc=dc3")?;
        dc3.client().read("/v1/connect/ca/roots?dc=dc2")
    });

    old.kill_all();
    dc2.carrack(&["federation", "promote"]).expect_output();
    expect_failure(&dc3.carrack(&["federation", "promote"]), "`dc2` has already been promoted");

    dc2.kill_all();
    dc3.carrack(&["federation", "promote"]).expect_output();
    dc3.carrack(&["acl", "token", "delete", text(&token["AccessorID"])]).expect_output();
    dc2.servers[0].start(Start::Again);
    for cluster in [&dc2, &dc3] {
        wait_for_problems(cluster, |problems| problems.contains("acts as the primary too"));
    }

    reattach(&mut dc3, "dc3", &dc2);
    for cluster in [&dc2, &dc3] {
        wait_for_problems(cluster, |problems| !problems.contains("acts as the primary too"));
        wait_for_token(cluster, &token, false);
    }
}

#[test]
fn a_secondary_and_an_agent_reattach_to_a_primary_that_was_rebuilt_from_an_exported_root() {
    let operator = Operator::new();
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let flags = ["--recovery-recipient", &operator.recipient, "--trust-domain", "mesh.example"];
    let mut old = Cluster::builder(1).flags(&flags).form();
    let mut secondary = Cluster::builder(1).secondary("dc2", &old).form();
    let mut agent = Agent::join(&old, "host", directory.path());
    let root = roots::ids(&old).remove(0);
    let local = tokens::create(&secondary.client(), &json!({ "Local": true }));
    let serial = text(&new_leaf(&old.client(), "stolen")["SerialNumber"]).to_owned();
    old.carrack(&["leaf", "revoke", &serial]).expect_output();
    wait::until("the revocation", || {
        wait::holds(run_json(&secondary, &["leaf", "revoked"]).to_string().contains(&serial), String::new)
    });

    export_root_key(&operator, &old);
    old.kill_all();

    let rebuilt = Cluster::builder(1).flags(&flags).form();
    let [key, certificate] = [("PrivateKey", "root.key"), ("RootCert", "root/root.pem")]
        .map(|(name, file)| format!("{name}=@{}", operator.path(file)));
    rebuilt.carrack(&["ca", "config", &key, &certificate]).expect_output();
    wait::until("the imported root", || wait::holds(roots::ids(&rebuilt)[0] == root, String::new));

    reattach(&mut secondary, "dc2", &rebuilt);
    secondary.token.clone_from(&rebuilt.token);
    secondary.wait_until_known(&rebuilt.token);
    wait_for_token(&secondary, &local, true);
    new_leaf(&secondary.client(), "web");
    assert!(run_json(&rebuilt, &["leaf", "revoked"]).to_string().contains(&serial));

    agent.kill();
    agent.start(Some(&rebuilt.agent_token("host")));
    new_leaf(&agent.client().with_token(&rebuilt.token), "web");
}
