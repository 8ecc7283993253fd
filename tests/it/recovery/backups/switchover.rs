//! Moves the primary role with `carrack federation switchover`.

use std::fs;

use carrack_keys::sealing::{AgeSealer, Sealer, read_identities};
use carrack_tests::{
    backup::Operator,
    cluster::Cluster,
    command::{CommandResult, expect_failure},
    http::put,
    oidc::{CLIENT_SECRET, MockProvider},
    roots,
    rotation::{rotate, wait_until_over},
    server::Start,
    status::{wait_for_problem, wait_for_problems, wait_until_resolved},
    tokens, wait,
};
use serde_json::json;

use super::{new_leaf, run_json, wait_for_token};

const PRIMARY_STEP: &str = "/v1/carrack/switchover/primary";

pub(super) fn switch_over(operator: &Operator, cluster: &Cluster, to: &str, flags: &[&str]) -> CommandResult {
    let key = operator.path("recovery.key");
    let arguments = [&["federation", "switchover", "--to", to, "--recovery-key", &key], flags].concat();

    cluster.any().command(&cluster.token, &arguments).directory(operator.directory()).run()
}

#[test]
fn the_role_moves_and_returns_while_another_secondary_is_down() {
    let operator = Operator::new();
    let dc1 = operator.form(1);
    dc1.carrack(&["ca", "rotate", "--watch"]).expect_output();
    dc1.carrack(&["ca", "schedule", "2160h"]).expect_output();
    let active_root = roots::ids(&dc1).remove(0);

    let mut dc3 = Cluster::builder(1).secondary("dc3", &dc1).form();
    let dc2 = Cluster::builder(1).secondary("dc2", &dc1).form();
    dc2.carrack(&["ca", "recovery-key", &operator.recipient]).expect_output();
    dc3.kill_all();
    let token = tokens::create(&dc1.client(), &json!({}));

    // The timeout also applies to the earlier steps, so a slow machine needs several runs.
    wait::until("only dc3 to be missing", || {
        let result = switch_over(&operator, &dc2, "dc2", &["--timeout", "3s"]);
        wait::holds(result.code == Some(1) && result.errors.contains("yet: dc3."), || format!("{result:?}"))
    });
    assert_eq!(run_json(&dc2, &["ca", "status"])["RotationPeriod"], "2160h");
    expect_failure(&switch_over(&operator, &dc1, "dc1", &[]), "`dc3` has not reattached");

    dc3.servers[0].start(Start::Again);
    switch_over(&operator, &dc2, "dc2", &[]).expect_output();
    wait_for_token(&dc3, &token, true);

    let failback = switch_over(&operator, &dc1, "dc1", &[]);
    let saved = failback.errors.split([' ', ';']).find(|word| word.ends_with(".snap")).expect("no backup was saved");
    assert_eq!(operator.inspect(&operator.path(saved)).expect_json()["Datacenter"], "dc2");
    failback.expect_output();
    assert_eq!(roots::ids(&dc1)[0], active_root);

    dc1.carrack(&["ca", "rotate", "--watch"]).expect_output();
    for cluster in [&dc1, &dc2, &dc3] {
        new_leaf(&cluster.client(), "after-the-failback");
        wait_for_problems(cluster, |problems| problems == "[]");
    }
}

/// Returns a primary with the global auth method `sso`, and a secondary that can replace it.
fn form_with_sign_in(operator: &Operator, provider: &MockProvider) -> (Cluster, Cluster) {
    let dc1 = operator.form(1);
    let dc2 = Cluster::builder(1).secondary("dc2", &dc1).form();
    dc2.carrack(&["ca", "recovery-key", &operator.recipient]).expect_output();

    put(&dc1.client(), "/v1/acl/auth-method", &provider.method("sso"));
    put(
        &dc1.client(),
        "/v1/acl/binding-rule",
        &json!({ "AuthMethod": "sso", "BindType": "service", "BindName": "web" }),
    );
    (dc1, dc2)
}

fn expect_copied_method(dc1: &Cluster, dc2: &Cluster) {
    let method = dc2.client().read("/v1/acl/auth-method/sso").expect("failed to read the auth method");
    assert_eq!([&method["TokenLocality"], &method["Config"]["OIDCClientSecret"]], ["global", CLIENT_SECRET]);

    let rules = dc2.client().read("/v1/acl/binding-rules?authmethod=sso").expect("failed to list the binding rules");
    assert_eq!(rules.as_array().map(Vec::len), Some(1), "{rules}");

    for cluster in [dc1, dc2] {
        wait_until_resolved(cluster, "auth_method_stranded");
    }
}

#[test]
fn a_switchover_copies_the_auth_methods_only_from_a_current_backup() {
    let operator = Operator::new();
    let provider = MockProvider::start();
    let (dc1, dc2) = form_with_sign_in(&operator, &provider);

    let rule = json!({ "AuthMethod": "sso", "BindType": "service", "BindName": "db" });
    let rule = put(&dc1.client(), "/v1/acl/binding-rule", &rule).json();
    let outdated = operator.save(&dc1, "outdated.snap");
    dc1.carrack(&["acl", "binding-rule", "delete", rule["ID"].as_str().unwrap()]).expect_output();
    let refused = switch_over(&operator, &dc2, "dc2", &["--auth-methods", "--snapshot", &outdated]);
    expect_failure(&refused, "use a newer backup");

    let plan = switch_over(&operator, &dc2, "dc2", &["--auth-methods", "--plan"]);
    assert!(plan.errors.contains("sso would be copied") && !plan.output.contains("`sso`"), "{plan:?}");
    assert_eq!(dc2.client().read("/v1/acl/auth-methods").unwrap(), json!([]));

    switch_over(&operator, &dc2, "dc2", &["--auth-methods"]).expect_output();
    expect_copied_method(&dc1, &dc2);
}

#[test]
fn a_stranded_auth_method_is_reported_until_it_is_copied() {
    let operator = Operator::new();
    let provider = MockProvider::start();
    let (dc1, dc2) = form_with_sign_in(&operator, &provider);

    let plan = switch_over(&operator, &dc2, "dc2", &["--plan"]).expect_output();
    assert!(plan.contains("Warning: logins with `sso`") && plan.contains("--auth-methods"), "{plan}");

    switch_over(&operator, &dc2, "dc2", &[]).expect_output();
    for cluster in [&dc1, &dc2] {
        wait_for_problem(cluster, "auth_method_stranded", "`sso`");
    }

    for _ in 0..2 {
        switch_over(&operator, &dc2, "dc2", &["--auth-methods"]).expect_output();
    }
    expect_copied_method(&dc1, &dc2);
}

#[test]
fn a_closed_output_does_not_interrupt_the_switchover() {
    let operator = Operator::new();
    let dc1 = operator.form(1);
    let dc2 = Cluster::builder(1).secondary("dc2", &dc1).form();
    dc2.carrack(&["ca", "recovery-key", &operator.recipient]).expect_output();

    let arguments = ["federation", "switchover", "--to", "dc2", "--recovery-key", "recovery.key"];
    let command = dc2.any().command(&dc2.token, &arguments).directory(operator.directory());
    command.with_closed_output().with_closed_errors().run().expect_output();

    let status = dc2.client().read("/v1/carrack/switchover").expect("failed to read the switchover");
    assert_eq!(status["Primary"], "dc2", "{status}");
}

#[test]
fn revoking_a_server_of_the_old_primary_names_the_root_under_which_it_has_no_issuer() {
    let operator = Operator::new();
    let mut dc1 = operator.form(1);
    let retired_root = roots::active_id(&dc1);

    // The certificate keeps the root in the bundle, so the next server receives its key.
    dc1.carrack(&["leaf", "get", "web", "--out", &operator.path("web")]).expect_output();
    wait_until_over(&dc1, rotate(&dc1, &[]));
    dc1.add("b");

    let dc2 = Cluster::builder(1).secondary("dc2", &dc1).form();
    dc2.carrack(&["ca", "recovery-key", &operator.recipient]).expect_output();
    switch_over(&operator, &dc2, "dc2", &[]).expect_output();

    let revoked = dc2.carrack(&["ca", "revoke", "--server", "dc1/2"]);
    assert!(revoked.errors.contains(&format!("the keys of the roots {retired_root}")), "{revoked:?}");
}

#[test]
fn a_failed_check_changes_nothing_and_a_freeze_can_be_abandoned() {
    let operator = Operator::new();
    let dc1 = operator.form(1);
    let outdated_backup = operator.save(&dc1, "outdated.snap");
    dc1.carrack(&["ca", "rotate", "--watch"]).expect_output();
    let dc2 = Cluster::builder(1).secondary("dc2", &dc1).form();

    assert_eq!(switch_over(&operator, &dc1, "dc2", &[]).code, Some(2));
    expect_failure(&switch_over(&Operator::new(), &dc2, "dc2", &[]), "the recovery key cannot decrypt");
    expect_failure(&switch_over(&operator, &dc2, "dc2", &[]), "has no recovery key");

    dc2.carrack(&["ca", "recovery-key", &operator.recipient]).expect_output();
    expect_failure(&switch_over(&operator, &dc2, "dc2", &["--snapshot", &outdated_backup]), "use a newer backup");

    dc1.carrack(&["ca", "csr", "--out", &operator.path("csr")]).expect_output();
    let plan = switch_over(&operator, &dc2, "dc2", &["--plan"]).expect_output();
    assert!(plan.contains("pending root CSR") && plan.contains("The primary is dc1"), "{plan}");
    tokens::create(&dc1.client(), &json!({}));

    put(&dc1.client(), PRIMARY_STEP, &json!({ "Step": "freeze", "To": "dc2" }));
    expect_failure(&dc2.carrack(&["intention", "create", "web", "db", "--allow"]), "writes_frozen");
    for cluster in [&dc1, &dc2] {
        wait_for_problems(cluster, |problems| problems.contains("--abandon"));
    }
    new_leaf(&dc1.client(), "during-the-freeze");

    let unverified = dc1.client().send("PUT", PRIMARY_STEP, Some(&json!({ "Step": "fence", "To": "dc2" })));
    assert_eq!(unverified.expect("the HTTP request failed").status, 409);

    dc2.carrack(&["federation", "switchover", "--abandon"]).expect_output();
    dc2.carrack(&["intention", "create", "web", "db", "--allow"]).expect_output();
}

/// Performs the steps of a switchover to dc2 up to the fencing, as an interrupted command does.
fn fence(operator: &Operator, dc1: &Cluster, dc2: &Cluster, root_key: &str) {
    dc2.carrack(&["ca", "recovery-key", &operator.recipient]).expect_output();

    let root_keys = json!([{ "RootID": roots::ids(dc1)[0], "PrivateKey": root_key }]);
    put(&dc1.client(), PRIMARY_STEP, &json!({ "Step": "freeze", "To": "dc2" }));
    put(&dc2.client(), "/v1/carrack/switchover/target", &json!({ "Step": "verify", "RootKeys": root_keys }));
    wait::until("dc1 to be fenced", || {
        let response = dc1.client().send("PUT", PRIMARY_STEP, Some(&json!({ "Step": "fence", "To": "dc2" })));
        wait::holds(response.as_ref().is_ok_and(|response| response.status == 200), || format!("{response:?}"))
    });
}

#[test]
fn a_fenced_primary_stays_fenced_while_its_target_is_unreachable() {
    let operator = Operator::new();
    let dc1 = operator.form(1);
    let mut dc2 = Cluster::builder(1).secondary("dc2", &dc1).form();
    assert_eq!(switch_over(&operator, &dc1, "dc1", &[]).code, Some(2));
    fence(&operator, &dc1, &dc2, &export_root_key(&operator, &dc1));

    expect_failure(&dc1.carrack(&["ca", "unhalt"]), "a switchover has fenced");
    expect_failure(&dc1.carrack(&["federation", "remove", "dc2"]), "stop its servers first");
    dc2.kill_all();

    let refused = dc1.carrack(&["leaf", "get", "web", "--out", &operator.path("web")]);
    expect_failure(&refused, "given up the primary role for `dc2`");
    assert!(!refused.errors.contains("unhalt"), "{refused:?}");

    expect_failure(&dc1.carrack(&["federation", "switchover", "--abandon"]), "already fenced");
    dc1.carrack(&["federation", "remove", "dc2"]).expect_output();
    new_leaf(&dc1.client(), "after-the-removal");
}

#[test]
fn a_fenced_primary_resumes_after_an_abandonment_or_a_halt() {
    let operator = Operator::new();
    let dc1 = operator.form(1);
    let dc2 = Cluster::builder(1).secondary("dc2", &dc1).form();
    let root_key = export_root_key(&operator, &dc1);

    fence(&operator, &dc1, &dc2, &root_key);
    dc2.carrack(&["federation", "switchover", "--abandon"]).expect_output();
    new_leaf(&dc1.client(), "after-the-abandonment");

    for is_fenced in [true, false] {
        if is_fenced {
            fence(&operator, &dc1, &dc2, &root_key);
        } else {
            put(&dc1.client(), PRIMARY_STEP, &json!({ "Step": "freeze", "To": "dc2" }));
        }

        dc1.carrack(&["ca", "halt"]).expect_output();
        wait_for_problems(&dc2, |problems| problems.contains("issuing is halted"));
        dc1.carrack(&["ca", "unhalt"]).expect_output();
    }

    switch_over(&operator, &dc2, "dc2", &[]).expect_output();
}

fn export_root_key(operator: &Operator, primary: &Cluster) -> String {
    primary.carrack(&["ca", "export", "--out", &operator.path("export")]).expect_output();
    let sealed = fs::read(operator.path("export/root.key.age")).expect("failed to read the exported key");

    let text = fs::read_to_string(operator.path("recovery.key")).expect("failed to read the recovery key");
    let identities =
        read_identities(&AgeSealer, text.trim_start_matches('\u{feff}')).expect("the recovery key is invalid");

    let key = AgeSealer.unseal(&sealed, &identities[0]).expect("failed to decrypt the root key");
    String::from_utf8_lossy(&key).into_owned()
}
