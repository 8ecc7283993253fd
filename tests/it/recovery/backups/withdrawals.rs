//! Checks that a recovery undoes no revocation or deletion, and withdraws nothing that is still valid.

use carrack_tests::{
    agent::Agent,
    backup::{Operator, recover},
    cluster::Cluster,
    http::put,
    json::text,
    roots,
    stall::{self, Stalled},
    status::wait_for_problems,
    tokens, wait,
};
use serde_json::json;
use tempfile::TempDir;

use super::{new_leaf, recover::point_to, wait_for_token};

#[test]
fn a_restarted_agent_refuses_a_revoked_root_until_the_operator_replaces_it() {
    let operator = Operator::new();
    let hosts = TempDir::new().expect("failed to create a temporary directory");
    let mut primary = operator.form(1);
    let mut agent = Agent::join(&primary, "host", hosts.path());
    let workload = agent.client().with_token(&primary.token);
    let trusted = || workload.read("/v1/agent/connect/ca/roots").map(|bundle| bundle["Roots"].to_string());

    let revoked = roots::ids(&primary).remove(0);
    let backup = operator.save(&primary, "old.snap");
    primary.carrack(&["ca", "rotate", "--without-cross-signing", "--watch"]).expect_output();
    primary.carrack(&["ca", "revoke", "--root", &revoked, "--force"]).expect_output();
    let second = roots::ids(&primary).remove(0);
    wait::until("the agent to drop the root", || wait::holds(!trusted()?.contains(&revoked), String::new));
    assert!(agent.stop());

    recover(&mut primary, &operator, &backup, "new");
    agent.flags.extend(["--server-address".into(), primary.any().grpc.to_string()]);
    agent.start(None);
    let advice = format!("--without-cross-signing`, and then `carrack ca revoke --root {revoked} --force`");
    wait_for_problems(&primary, |problems| problems.contains(&advice));
    let agent_roots = wait::until("the agent's roots", trusted);
    assert!(agent_roots.contains(&second) && !agent_roots.contains(&revoked), "{agent_roots}");
    assert!(workload.read("/v1/agent/connect/ca/leaf/web").is_err(), "a certificate was issued under the revoked root");

    primary.carrack(&["ca", "rotate", "--without-cross-signing", "--watch"]).expect_output();
    new_leaf(&workload, "web");
    primary.carrack(&["ca", "revoke", "--root", &revoked, "--force"]).expect_output();
    wait_for_problems(&primary, |problems| problems == "[]");
    let third = roots::ids(&primary).remove(0);
    wait::until("the agent to trust only the new root", || {
        let found = trusted()?;
        wait::holds(found.contains(&third) && !found.contains(&second), || found)
    });
}

#[test]
fn an_older_and_then_a_newer_backup_lose_only_the_deleted_tokens() {
    let operator = Operator::new();
    let mut primary = operator.form(1);
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let older = operator.save(&primary, "older.snap");
    let [valid_token, deleted] = [(); 2].map(|()| tokens::create(&primary.client(), &json!({})));
    let newer = operator.save(&primary, "newer.snap");
    wait_for_token(&secondary, &deleted, true);
    primary.carrack(&["acl", "token", "delete", text(&deleted["AccessorID"])]).expect_output();
    wait_for_token(&secondary, &deleted, false);

    for (backup, name, has_token) in [(older, "first", false), (newer, "second", true)] {
        // The second recovery needs the record of the first one, which replicates with the revocations.
        secondary.wait_until_replicating();
        recover(&mut primary, &operator, &backup, name);
        point_to(&mut secondary, &primary);
        wait_for_problems(&primary, |problems| !problems.contains("has not connected"));
        for cluster in [&primary, &secondary] {
            wait_for_token(cluster, &valid_token, has_token);
            wait_for_token(cluster, &deleted, false);
        }
    }
}

#[test]
fn a_recovered_primary_serves_no_bundle_before_the_handback_and_reports_the_loss_of_its_management_token() {
    stall::repeat(recover_without_the_management_token);
}

fn recover_without_the_management_token() -> Result<(), Stalled> {
    let operator = Operator::new();
    let mut primary = operator.form(1);
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let first = primary.client().read("/v1/acl/token/self").expect("failed to read the management token");
    put(&primary.client(), "/v1/acl/policy", &json!({ "Name": "status", "Rules": "operator = \"read\"" }));
    let reader = tokens::create(&primary.client(), &json!({ "Policies": [{ "Name": "status" }] }));
    let backup = operator.save(&primary, "old.snap");

    let second = tokens::create(&primary.client(), &json!({ "Policies": [{ "Name": "global-management" }] }));
    let delete = ["acl", "token", "delete", text(&first["AccessorID"])];
    primary.any().carrack(tokens::secret(&second), &delete).expect_output();
    wait_for_token(&secondary, &json!({ "SecretID": primary.token }), false);

    recover(&mut primary, &operator, &backup, "new");
    for path in ["/v1/connect/ca/roots", "/v1/carrack/bundle", "/v1/agent/connect/ca/leaf/web"] {
        let response = primary.client().send("GET", path, None).expect("the HTTP request failed");
        let has_expired = || primary.any().log().contains("has not connected since the recovery");
        let is_on_hold = response.body.contains("waits for the revocations that dc2");
        stall::check(wait::holds(is_on_hold, || format!("{path}: {response:?}")), has_expired)?;
    }

    point_to(&mut secondary, &primary);
    primary.token = tokens::secret(&reader).to_owned();
    wait_for_problems(&primary, |problems| problems.contains("acl-bootstrap-reset"));
    wait::until("the log to name the reset", || {
        wait::holds(primary.any().log().contains("acl-bootstrap-reset"), String::new)
    });

    Ok(())
}
