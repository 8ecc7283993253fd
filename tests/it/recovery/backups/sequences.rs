//! Combines recovery procedures, each of which starts from a state that an earlier one has left behind.

use carrack_authority::id::FeatureLevel;
use carrack_server::enroll::federation_token::FederationTokenText;
use carrack_tests::{
    backup::{Operator, go_on_alone, recover},
    cluster::Cluster,
    command::expect_failure,
    http::put,
    json::text,
    roots, rotation,
    server::Start,
    status::{wait_for_problem, wait_for_problems, wait_until_resolved},
    tokens, wait,
    wan::relay_one_connection,
};
use serde_json::{Value, json};

use super::{new_leaf, reattach, run_json, switchover::switch_over, wait_for_token};

fn secondary_with_key(name: &str, primary: &Cluster, operator: &Operator) -> Cluster {
    let secondary = Cluster::builder(1).secondary(name, primary).form();
    secondary.carrack(&["ca", "recovery-key", &operator.recipient]).expect_output();
    secondary
}

/// Waits until every server has applied the primary's record of its secondaries' feature levels.
fn wait_for_history(primary: &Cluster) {
    wait::until("every secondary to report its level", || {
        let federation = primary.client().read("/v1/carrack/federation")?;
        let mut members = federation["Datacenters"].as_array().into_iter().flatten();
        let have_all_reported = members.all(|member| member["FeatureLevel"] == FeatureLevel::SUPPORTED.0);
        wait::holds(have_all_reported, || federation.to_string())
    });
    primary.wait_until_caught_up();
}

fn wait_until_promotable(secondary: &Cluster) {
    wait::until("the secondary to have the history and the other secondary", || {
        let plan = run_json(secondary, &["federation", "promote", "--plan"]);
        wait::holds(plan["SuccessionKeySHA256"].is_string() && plan["Reattach"] != json!([]), || plan.to_string())
    });
}

#[track_caller]
fn wait_for_primary(cluster: &Cluster, primary: &str) {
    wait::until(&format!("{primary} to be the primary"), || {
        let federation = cluster.client().read("/v1/carrack/federation")?;
        wait::holds(federation["Primary"] == primary, || federation.to_string())
    });
}

fn delete_token(primary: &Cluster, token: &Value) {
    primary.carrack(&["acl", "token", "delete", text(&token["AccessorID"])]).expect_output();
}

fn create_policy(primary: &Cluster, secondary: &Cluster, name: &str) {
    put(&primary.client(), "/v1/acl/policy", &json!({ "Name": name }));
    wait::until("the policy to replicate", || secondary.client().read(&format!("/v1/acl/policy/name/{name}")));
}

#[test]
fn a_survivor_that_missed_a_switchover_is_fenced_and_reattaches_with_one_token() {
    let operator = Operator::new();
    let mut dc1 = operator.form(3);
    let dc2 = secondary_with_key("dc2", &dc1, &operator);
    let token = tokens::create(&dc1.client(), &json!({}));
    wait_for_history(&dc1);

    dc1.server("c").stop();
    switch_over(&operator, &dc2, "dc2", &[]).expect_output();
    delete_token(&dc2, &token);

    go_on_alone(&mut dc1, "c");
    wait_for_problem(&dc1, "primary_superseded", "federation token --datacenter dc1");
    expect_failure(&dc1.carrack(&["intention", "create", "web", "db", "--allow"]), "is fenced");

    reattach(&mut dc1, "dc1", &dc2);
    wait_for_token(&dc1, &token, false);
    for cluster in [&dc1, &dc2] {
        wait_for_problems(cluster, |problems| problems == "[]");
    }
}

#[test]
fn an_interrupted_reattachment_replicates_nothing_and_continues_with_a_new_token() {
    let operator = Operator::new();
    let mut dc1 = operator.form(3);
    let dc2 = secondary_with_key("dc2", &dc1, &operator);
    wait_for_history(&dc1);

    dc1.server("c").stop();
    switch_over(&operator, &dc2, "dc2", &[]).expect_output();
    go_on_alone(&mut dc1, "c");
    wait_for_problem(&dc1, "primary_superseded", "federation token --datacenter dc1");
    let later_token = tokens::create(&dc2.client(), &json!({}));

    // The first connection fetches the primary's description. A second one would redeem the token.
    let mut federation_token: FederationTokenText = dc2.federation_token("dc1").parse().unwrap();
    federation_token.addresses = vec![relay_one_connection(dc2.any().grpc).to_string()];
    dc1.servers[0].kill();
    dc1.servers[0].start(Start::Reattach(&federation_token.expose_text()));

    wait_for_problem(&dc1, "primary_unreachable", "restart one server with a new federation token");
    assert!(dc1.any().client().with_token(tokens::secret(&later_token)).read("/v1/acl/token/self").is_err());

    reattach(&mut dc1, "dc1", &dc2);
    wait_for_token(&dc1, &later_token, true);
    for cluster in [&dc1, &dc2] {
        wait_for_problems(cluster, |problems| problems == "[]");
    }
}

#[test]
fn a_survivor_regains_withdrawals_and_safeguards_and_other_changes_are_listed() {
    let operator = Operator::new();
    let mut dc1 = operator.form(3);
    let dc2 = Cluster::builder(1).secondary("dc2", &dc1).form();
    let token = tokens::create(&dc1.client(), &json!({}));
    let serial = new_leaf(&dc1.client(), "web")["SerialNumber"].clone();
    wait_for_history(&dc1);

    dc1.server("c").stop();
    dc1.carrack(&["federation", "forbid-promotion", "dc2"]).expect_output();
    dc1.carrack(&["leaf", "revoke", text(&serial)]).expect_output();
    delete_token(&dc1, &token);
    create_policy(&dc1, &dc2, "unreplicated");
    wait_for_token(&dc2, &token, false);

    // Each table has its own stream, which reconnects in its own time if the stopped server had it.
    wait::until("the revocation to replicate", || {
        let revoked = run_json(&dc2, &["leaf", "revoked"]).to_string();
        wait::holds(revoked.contains(text(&serial)), || revoked)
    });
    wait::until("the restriction to replicate", || {
        wait::holds(run_json(&dc2, &["federation", "show"])["NoPromotion"] == true, String::new)
    });

    // The server is ready only after the handback, so nothing here waits for it.
    go_on_alone(&mut dc1, "c");
    dc1.server("c").wait_until_ready();
    assert!(dc1.any().client().with_token(tokens::secret(&token)).read("/v1/acl/token/self").is_err());
    assert!(run_json(&dc1, &["leaf", "revoked"]).to_string().contains(text(&serial)));
    assert_eq!(run_json(&dc1, &["federation", "list"]).to_string().matches(r#""NoPromotion":true"#).count(), 1);

    for cluster in [&dc2, &dc1] {
        wait_for_problem(cluster, "changes_lost", "the creation of the policy `unreplicated`");
    }
    let plan = dc1.carrack(&["ca", "dismiss", "--lost-changes", "--plan"]).expect_output();
    assert_eq!(plan, "Lost in dc2:\n  the creation of the policy `unreplicated`\n");

    dc1.carrack(&["ca", "dismiss", "--lost-changes"]).expect_output();
    for cluster in [&dc1, &dc2] {
        wait_for_problems(cluster, |problems| problems == "[]");
    }
    assert!(!dc1.any().data_directory().join("rolled-back").exists());
}

#[test]
fn a_survivor_reports_and_replaces_an_active_root_whose_taint_it_has_missed() {
    let mut dc1 = Cluster::form(3);
    let dc2 = Cluster::builder(1).secondary("dc2", &dc1).form();
    let tainted_root = roots::active_id(&dc1);
    wait_for_history(&dc1);

    // A certificate in use keeps the tainted root in the trust bundle.
    let files = tempfile::tempdir().unwrap();
    dc1.carrack(&["leaf", "get", "web", "--out", &files.path().join("web").to_string_lossy()]).expect_output();
    dc1.server("c").stop();
    rotation::wait_until_over(&dc1, rotation::rotate(&dc1, &[]));
    dc1.carrack(&["ca", "taint", "--root", &tainted_root]).expect_output();

    // The survivor regains the halt, which delays its response.
    dc1.carrack(&["ca", "halt"]).expect_output();
    wait_for_problem(&dc2, "issuing_halted", "issuing is halted");
    go_on_alone(&mut dc1, "c");
    wait_for_problem(&dc1, "root_compromised", "is still active");

    dc1.carrack(&["ca", "unhalt"]).expect_output();
    wait::until("both datacenters to activate a new root", || {
        let [primary_root, secondary_root] = [&dc1, &dc2].map(roots::active_id);
        wait::holds(primary_root != tainted_root && primary_root == secondary_root, || primary_root)
    });
}

#[test]
fn a_dismissal_prints_the_lists_that_it_erases_although_a_secondary_is_down() {
    let operator = Operator::new();
    let mut dc1 = operator.form(1);
    let [mut dc2, mut dc3] = ["dc2", "dc3"].map(|name| Cluster::builder(1).secondary(name, &dc1).form());
    wait_for_history(&dc1);

    let backup = operator.save(&dc1, "dc1.snap");
    create_policy(&dc1, &dc2, "late");
    wait::until("the policy to replicate", || dc3.client().read("/v1/acl/policy/name/late"));
    recover(&mut dc1, &operator, &backup, "recovered");

    for secondary in [&mut dc2, &mut dc3] {
        secondary.servers[0].kill();
        secondary.servers[0].flags.extend(["--server-address".to_owned(), dc1.any().grpc.to_string()]);
        secondary.servers[0].start(Start::Again);
    }
    wait_for_problems(&dc1, |problems| problems.matches("the creation of the policy `late`").count() == 2);

    dc2.kill_all();
    let dismissal = dc1.carrack(&["ca", "dismiss", "--lost-changes"]);
    expect_failure(&dismissal, "dc2 keeps its list");
    assert_eq!(dismissal.output, "Dismissed in dc3:\n  the creation of the policy `late`\n");
}

#[test]
fn a_survivor_creates_no_credential_before_its_wait_for_a_dead_secondary_ends() {
    let mut dc1 = Cluster::builder(1).form();
    let mut dc2 = Cluster::builder(1).secondary("dc2", &dc1).form();
    wait_for_history(&dc1);
    dc2.kill_all();

    let survivor = dc1.any().name.clone();
    go_on_alone(&mut dc1, &survivor);
    wait_for_problem(&dc1, "handback_pending", "dc2");

    tokens::create_with_cli(&dc1, &["--local", "--policy", "global-management"]);
    assert_eq!(dc1.client().send("GET", "/readyz", None).unwrap().status, 200);
}

#[test]
fn a_secondary_follows_a_certified_promotion_and_still_accepts_a_token() {
    let operator = Operator::new();
    let mut dc1 = operator.form(1);
    let dc2 = Cluster::builder(1).secondary("dc2", &dc1).form();
    let mut dc3 = Cluster::builder(1).secondary("dc3", &dc1).form();
    let unrelated = Operator::new();
    let unrelated_backup = unrelated.save(&unrelated.form(1), "unrelated.snap");
    wait_for_history(&dc1);

    let backup = operator.save(&dc1, "dc1.snap");
    let key = operator.path("recovery.key");
    wait_until_promotable(&dc2);
    wait_until_promotable(&dc3);
    dc1.kill_all();

    let promote = |backup: &str, key: &str| {
        dc2.carrack(&["federation", "promote", "--snapshot", backup, "--recovery-key", key, "--format", "json"])
    };
    let refused = promote(&unrelated_backup, &unrelated.path("recovery.key"));
    assert!(refused.code == Some(2) && refused.errors.contains("does not contain the key"), "{refused:?}");
    assert!(promote(&backup, &key).expect_json()["CertifiedUntil"].is_string());

    let forged = json!({ "Certificate": { "ExpiresAtMs": u64::MAX, "Signature": "AAAA" } });
    assert_eq!(dc2.client().send("PUT", "/v1/carrack/promotion", Some(&forged)).unwrap().status, 400);

    wait_for_primary(&dc3, "dc2");
    wait_for_token(&dc3, &tokens::create(&dc2.client(), &json!({})), true);

    // A script for an earlier release reattaches each secondary with a token.
    reattach(&mut dc3, "dc3", &dc2);
    dc2.carrack(&["ca", "dismiss-lost-servers"]).expect_output();
    wait_for_token(&dc3, &tokens::create(&dc2.client(), &json!({})), true);
    for cluster in [&dc2, &dc3] {
        wait_for_problems(cluster, |problems| problems == "[]");
    }
}

#[test]
fn a_promotion_keeps_a_root_whose_activation_it_has_missed_and_the_next_names_both_lost_primaries() {
    let operator = Operator::new();
    let mut dc1 = operator.form(1);
    let [mut dc2, dc3] = ["dc2", "dc3"].map(|name| Cluster::builder(1).secondary(name, &dc1).form());
    wait_for_history(&dc1);

    let old_root = roots::ids(&dc1).remove(0);
    dc1.carrack(&["ca", "rotate", "--pause-before", "activate"]).expect_output();
    for secondary in [&dc2, &dc3] {
        wait::until("the new root", || wait::holds(roots::ids(secondary).len() == 2, String::new));
    }
    wait_until_promotable(&dc2);
    let new_root = roots::ids(&dc1).into_iter().find(|id| *id != old_root).unwrap();
    let backup = operator.save(&dc1, "dc1.snap");

    wait::until("the rotation to wait for the operator only", || {
        let status = dc1.client().read("/v1/carrack/ca")?;
        let waits = &status["Rotation"]["Waits"];
        wait::holds(waits[1].is_null() && waits[0].to_string().contains("is paused before activation"), || {
            status.to_string()
        })
    });
    dc2.kill_all();
    dc1.carrack(&["ca", "resume"]).expect_output();
    wait::until("the activation", || wait::holds(roots::ids(&dc3)[0] == new_root, String::new));
    dc1.kill_all();

    dc2.servers[0].start(Start::Again);
    dc2.servers[0].wait_until_ready();
    let key = operator.path("recovery.key");
    dc2.carrack(&["federation", "promote", "--snapshot", &backup, "--recovery-key", &key]).expect_output();
    wait_for_token(&dc3, &tokens::create(&dc2.client(), &json!({})), true);
    wait_until_resolved(&dc2, "handback_pending");

    assert_eq!(roots::ids(&dc2), [new_root, old_root]);
    assert_eq!(run_json(&dc2, &["federation", "promote", "--plan"])["HasRootKey"], true);

    dc2.kill_all();
    dc3.carrack(&["federation", "promote", "--snapshot", &backup, "--recovery-key", &key]).expect_output();
    wait_for_problem(&dc3, "lost_servers_trusted", "the servers of `dc1`");
}

#[test]
fn a_new_primary_that_is_recovered_as_a_secondary_is_promoted_again() {
    let operator = Operator::new();
    let dc1 = operator.form(1);
    let mut dc2 = secondary_with_key("dc2", &dc1, &operator);
    let token = tokens::create(&dc1.client(), &json!({}));
    wait_for_history(&dc1);
    wait_for_token(&dc2, &token, true);

    let as_secondary = operator.save(&dc2, "dc2.snap");
    let with_root_key = operator.save(&dc1, "dc1.snap");
    switch_over(&operator, &dc2, "dc2", &[]).expect_output();
    delete_token(&dc2, &token);
    wait_for_token(&dc1, &token, false);

    recover(&mut dc2, &operator, &as_secondary, "recovered");
    wait_for_problem(&dc2, "primary_unreachable", "each other's secondaries");

    let key = operator.path("recovery.key");
    dc2.carrack(&["federation", "promote", "--snapshot", &with_root_key, "--recovery-key", &key]).expect_output();
    wait_for_primary(&dc2, "dc2");

    let mut dc1 = dc1;
    dc1.servers[0].kill();
    dc1.servers[0].flags.extend(["--server-address".to_owned(), dc2.any().grpc.to_string()]);
    dc1.servers[0].start(Start::Again);
    wait_for_token(&dc2, &token, false);
    wait_until_resolved(&dc2, "handback_pending");
    wait_for_token(&dc1, &tokens::create(&dc2.client(), &json!({})), true);
}

#[test]
fn a_token_that_stays_in_the_configuration_is_not_presented_to_a_former_primary() {
    let operator = Operator::new();
    let dc1 = operator.form(1);
    let mut dc2 = secondary_with_key("dc2", &dc1, &operator);
    dc1.carrack(&["federation", "remove", "dc2"]).expect_output();

    let token = dc1.federation_token("dc2");
    dc2.servers[0].kill();
    dc2.servers[0].start(Start::Reattach(&token));
    wait_for_token(&dc2, &tokens::create(&dc1.client(), &json!({})), true);
    wait_for_history(&dc1);
    switch_over(&operator, &dc2, "dc2", &[]).expect_output();

    // Without dc1, only the datacenter's own record can end the attempts.
    drop(dc1);
    dc2.servers[0].kill();
    dc2.servers[0].start(Start::Reattach(&token));
    wait::until("the token to be ignored", || {
        let log = dc2.any().log();
        wait::holds(log.contains("the token was already used"), || dc2.any().log_tail())
    });
}
