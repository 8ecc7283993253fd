//! A revoked server, or a secondary whose promotion is forbidden, cannot fence the primary.

use carrack_tests::{
    cluster::Cluster, command::expect_failure, http::put, json::text, server::Start, status::wait_for_problems, tokens,
    wait,
};
use serde_json::{Value, json};

use super::{new_leaf, reattach, run_json, wait_for_token};

/// Waits until the cluster's record of another datacenter has this value.
#[track_caller]
fn wait_for_field(cluster: &Cluster, datacenter: &str, field: &str, expected: &Value) {
    wait::until(field, || {
        let federation = cluster.client().read("/v1/carrack/federation")?;
        let mut others = federation["Datacenters"].as_array().into_iter().flatten();

        let is_found = others.any(|other| other["Name"] == datacenter && other[field] == *expected);
        wait::holds(is_found, || federation.to_string())
    });
}

#[track_caller]
fn expect_refused_claim(primary: &Cluster, claimant: &Cluster, reason: &str) {
    wait_for_problems(primary, |problems| {
        problems.contains("to be the primary was refused") && problems.contains(reason)
    });
    wait_for_problems(claimant, |problems| problems.contains("has refused this datacenter's promotion"));

    new_leaf(&primary.client(), "after-the-claim");
}

#[test]
fn a_revoked_server_cannot_fence_the_primary() {
    let mut primary = Cluster::form(1);
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    put(&primary.client(), "/v1/carrack/ca/server-revocation", &json!({ "Datacenter": "dc2", "NodeID": 1 }));

    // The server receives its revocation, but its open stream of tokens is closed.
    tokens::create(&primary.client(), &json!({}));
    wait::until("the primary to refuse the revoked server", || {
        let status = &secondary.client().read("/v1/carrack/federation")?["Secondary"];
        let mut streams = status["Streams"].as_array().into_iter().flatten();

        let is_refused =
            streams.any(|stream| stream["Table"] == "tokens" && stream.to_string().contains("has revoked"));
        wait::holds(is_refused, || status.to_string())
    });
    wait::until("dc2 to receive the revocation", || {
        let plan = secondary.carrack(&["federation", "promote", "--plan"]).output_or_reason()?;
        wait::holds(plan.contains("Nothing is fenced"), || plan)
    });

    primary.kill_all();
    secondary.carrack(&["federation", "promote"]).expect_output();
    primary.servers[0].start(Start::Again);

    expect_refused_claim(&primary, &secondary, "its revoked server 1");
}

#[test]
fn a_revoked_leader_leaves_and_its_datacenter_can_be_promoted_with_a_new_server_ca() {
    let mut primary = Cluster::form(1);
    let mut secondary = Cluster::builder(2).secondary("dc2", &primary).form();
    let leader = secondary.leader();

    primary.carrack(&["ca", "revoke", "--server", &format!("dc2/{leader}")]).expect_output();
    wait_for_field(&primary, "dc2", "PromotionRefusal", &Value::Null);
    secondary.server(&leader).kill();

    primary.kill_all();
    secondary.carrack(&["federation", "promote"]).expect_output();
    primary.servers[0].start(Start::Again);

    wait_for_problems(&primary, |problems| problems.contains("this datacenter is fenced"));
}

#[test]
fn a_revoked_leader_leaves_so_that_another_server_can_hand_back() {
    let mut old = Cluster::form(1);
    let mut dc3 = Cluster::builder(1).secondary("dc3", &old).form();
    let dc2 = Cluster::builder(1).secondary("dc2", &old).form();
    wait_for_field(&dc2, "dc3", "NoPromotion", &json!(false));
    old.kill_all();
    dc2.carrack(&["federation", "promote"]).expect_output();

    put(&dc2.client(), "/v1/carrack/ca/server-revocation", &json!({ "Datacenter": "dc3", "NodeID": 1 }));
    reattach(&mut dc3, "dc3", &dc2);
    dc3.servers[0].wait_until_ready();
    dc3.start_joining("b");

    wait_for_problems(&dc2, |problems| !problems.contains("has not connected since"));
    wait_for_field(&dc2, "dc3", "PromotionRefusal", &Value::Null);
}

#[test]
fn a_forbidden_promotion_needs_an_override_and_fences_nothing() {
    let mut primary = Cluster::form(1);
    let token = run_json(&primary, &["federation", "token", "--datacenter", "dc2", "--no-promotion"]);
    assert_eq!(token["WarningDetails"][0]["Code"], "no_promotable_secondary");
    expect_failure(&primary.carrack(&["federation", "forbid-promotion", "dc9"]), "there is no datacenter");

    // The secondary joins with a second token, which does not reset the policy.
    let secondary = Cluster::builder(1).secondary(text(&token["Datacenter"]), &primary).form();
    wait::until("dc2 to receive the policy", || {
        wait::holds(secondary.client().read("/v1/carrack/federation")?["NoPromotion"] == true, String::new)
    });
    expect_failure(&secondary.carrack(&["federation", "allow-promotion", "dc2"]), "primary");

    primary.kill_all();
    expect_failure(&secondary.carrack(&["federation", "promote"]), "--without-fencing");
    let output = secondary.carrack(&["federation", "promote", "--without-fencing"]).expect_output();
    assert!(output.contains("Nothing is fenced"), "{output}");

    primary.servers[0].start(Start::Again);
    expect_refused_claim(&primary, &secondary, "has forbidden");

    reattach(&mut primary, "dc1", &secondary);
    wait_for_token(&primary, &tokens::create(&secondary.client(), &json!({})), true);
    wait_for_problems(&secondary, |problems| !problems.contains("has refused"));
}

#[test]
fn a_forbidden_promotion_blocks_no_other_and_stays_forbidden_after_a_reattachment() {
    let mut old = Cluster::form(1);
    let dc2 = Cluster::builder(1).secondary("dc2", &old).form();
    let mut dc3 = Cluster::builder(1).secondary("dc3", &old).form();
    assert_eq!(run_json(&old, &["federation", "forbid-promotion", "dc3"]), json!({ "NoPromotion": true }));
    wait_for_field(&dc2, "dc3", "NoPromotion", &json!(true));

    old.kill_all();
    dc3.carrack(&["federation", "promote", "--without-fencing"]).expect_output();
    let output = dc2.carrack(&["federation", "promote"]).expect_output();
    assert!(output.contains("No secondary can be promoted"), "{output}");
    wait_for_problems(&dc2, |problems| problems.contains("`dc3` to be the primary was refused"));

    reattach(&mut dc3, "dc3", &dc2);
    wait_for_token(&dc3, &tokens::create(&dc2.client(), &json!({})), true);
    wait_for_problems(&dc2, |problems| !problems.contains("was refused"));
    wait_for_field(&dc2, "dc3", "NoPromotion", &json!(true));

    assert_eq!(run_json(&dc2, &["federation", "allow-promotion", "dc3"]), json!({ "NoPromotion": false }));
}
