//! Saves, inspects and restores backups with the built binary, and follows the procedures in
//! docs/runbooks.

mod files;
mod offboarding;
mod promote;
mod recover;
mod refused_promotions;
mod schedule;
mod sequences;
mod switchover;
mod withdrawals;

use carrack_keys::sealing::{AgeSealer, Sealer};
use carrack_tests::{
    backup::Operator,
    cluster::Cluster,
    command::expect_failure,
    http::{Http, put},
    json::text,
    server::Start,
    tokens, wait,
};
use serde_json::{Value, json};

#[track_caller]
fn run_json(cluster: &Cluster, arguments: &[&str]) -> Value {
    cluster.carrack(&[arguments, &["--format", "json"]].concat()).expect_json()
}

#[track_caller]
fn wait_for_token(cluster: &Cluster, token: &Value, is_valid: bool) {
    let client = cluster.any().client().with_token(tokens::secret(token));
    wait::until("the token's validity", || match client.read("/v1/acl/token/self") {
        Ok(_) => wait::holds(is_valid, || "the token is valid".into()),
        Err(error) => wait::holds(!is_valid && error.contains("ACL not found"), || error),
    });
}

/// Waits until the datacenter issues a certificate for a new service, and returns it.
#[track_caller]
fn new_leaf(client: &Http, service: &str) -> Value {
    wait::until("a certificate", || client.read(&format!("/v1/agent/connect/ca/leaf/{service}")))
}

/// Restarts the first server of `secondary` with a new federation token from `primary`.
#[track_caller]
fn reattach(secondary: &mut Cluster, name: &str, primary: &Cluster) {
    let token = primary.federation_token(name);
    secondary.servers[0].kill();
    secondary.servers[0].start(Start::Reattach(&token));
}

#[test]
fn a_restore_undoes_a_bad_change_in_every_datacenter() {
    let operator = Operator::new();
    let primary = operator.form(1);
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let rules = "operator = \"write\"\nacl = \"write\"";
    let policy = put(&primary.client(), "/v1/acl/policy", &json!({ "Name": "ops", "Rules": rules })).json();
    let leaked = tokens::create(&primary.client(), &json!({ "Policies": [{ "Name": "ops" }] }));
    primary.carrack(&["intention", "create", "web", "db", "--deny"]).expect_output();
    let backup = operator.save(&primary, "good.snap");
    for command in [["snapshot", "save", &operator.path("other.snap")], ["snapshot", "restore", &backup]] {
        expect_failure(&primary.any().carrack(tokens::secret(&leaked), &command), "global-management");
    }

    primary.carrack(&["acl", "token", "delete", text(&leaked["AccessorID"])]).expect_output();
    primary.carrack(&["acl", "policy", "delete", "ops"]).expect_output();
    primary.carrack(&["intention", "delete", "web", "db"]).expect_output();
    primary.carrack(&["intention", "create", "*", "*", "--allow"]).expect_output();
    // Replace and prune the server CA key that signed the backup.
    primary.carrack(&["ca", "rotate", "--server-ca"]).expect_output();
    let is_allowed = |cluster: &Cluster| {
        let client = cluster.client();
        client.read("/v1/connect/intentions/check?source=web&destination=db").expect("the check failed")["Allowed"]
            == true
    };
    wait::until("the bad change to replicate", || wait::holds(is_allowed(&secondary), String::new));

    let plan = primary.carrack(&["snapshot", "restore", &backup, "--plan"]).expect_output();
    assert!(plan.contains("would create 2, update 0 and delete 1") && plan.contains("* => *"), "{plan}");
    assert!(is_allowed(&primary), "planning the restore changed the intention");
    expect_failure(&secondary.carrack(&["snapshot", "restore", &backup]), "belongs to another datacenter");

    primary.carrack(&["snapshot", "restore", &backup]).expect_output();
    assert!(!is_allowed(&primary));
    wait::until("the restore to replicate", || wait::holds(!is_allowed(&secondary), String::new));
    assert_eq!(
        primary.client().read("/v1/acl/policy/name/ops").expect("failed to read the policy")["ID"],
        policy["ID"]
    );
    wait_for_token(&primary, &leaked, false);

    let again = primary.carrack(&["snapshot", "restore", &backup]).expect_output();
    assert!(again.contains("nothing to restore"), "{again}");
}

#[test]
fn a_restore_that_is_killed_changes_everything_or_nothing_and_can_be_repeated() {
    const POLICIES: usize = 24;
    let operator = Operator::new();
    let mut cluster = operator.form(1);
    let names: Vec<String> = (0..POLICIES).map(|number| format!("large-{number}")).collect();
    let create =
        |name| put(&cluster.client(), "/v1/acl/policy", &json!({ "Name": name, "Rules": "#".repeat(60_000) })).json();
    names.iter().for_each(|name| drop(create(name)));
    let backup = operator.save(&cluster, "full.snap");

    let client = cluster.client();
    let restored = || {
        let policies = client.read("/v1/acl/policies").expect("failed to list the policies").to_string();
        policies.matches("large-").count()
    };
    let applied = || {
        client.read("/v1/carrack/status").expect("failed to read the server's status")["AppliedIndex"]
            .as_u64()
            .expect("the status has no AppliedIndex")
    };

    // A restore writes seven Raft entries: six chunks and a commit. Each round kills the server once it has applied at
    // least `entries` of them.
    for entries in [1, 3, 5, 7] {
        if restored() > 0 {
            names.iter().for_each(|name| drop(cluster.carrack(&["acl", "policy", "delete", name]).expect_output()));
        }

        let start = applied();
        let command = cluster.any().command(&cluster.token, &["snapshot", "restore", &backup]);
        let restore = std::thread::spawn(|| command.run());
        while applied() < start + entries && !restore.is_finished() {}
        cluster.server("a").kill();
        let result = restore.join().expect("the restore thread panicked");
        cluster.server("a").start(Start::Again);
        cluster.server("a").wait_until_ready();

        let count = restored();
        assert!(
            count == POLICIES || (count == 0 && result.code != Some(0)),
            "expected all policies, or none if the restore failed; found {count} after {result:?}"
        );
    }

    cluster.carrack(&["snapshot", "restore", &backup]).expect_output();
    assert_eq!(restored(), POLICIES);
}

#[test]
fn a_lost_recovery_key_is_replaced_by_several_new_ones() {
    let lost = Operator::new();
    let new = Operator::new();
    let spare = Operator::new();
    let cluster = lost.form(1);
    let before = lost.save(&cluster, "before.snap");
    let secret = AgeSealer.generate().expect("failed to generate a key");
    let refused = cluster.carrack(&["ca", "recovery-key", secret.expose_text()]);
    assert!(refused.code == Some(2) && !refused.errors.contains(secret.expose_text()), "{refused:?}");

    cluster.carrack(&["ca", "recovery-key", &new.recipient, &spare.recipient]).expect_output();
    let after = new.save(&cluster, "after.snap");
    for operator in [&new, &spare] {
        let summary = operator.inspect(&after).expect_json();
        assert_eq!(summary["RecoveryKeyVerified"], true);
        assert_eq!(summary["RecoveryRecipients"].as_array().map(Vec::len), Some(2));
    }

    expect_failure(&lost.inspect(&after), "the recovery key cannot decrypt");
    expect_failure(&new.inspect(&before), &lost.recipient);
    lost.inspect(&before).expect_output();
}
