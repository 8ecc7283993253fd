//! Readable token secrets across a change of servers and a restart.

use std::process::Command;

use carrack_tests::{cluster::Cluster, server::Start, tokens, wait};

#[test]
fn a_server_that_joins_later_can_read_a_secret_and_audits_the_read() {
    let mut cluster = Cluster::form(1);
    cluster.carrack(&["acl", "token-secrets", "enable"]).expect_output();
    let token = tokens::create_with_cli(&cluster, &[]);
    let [accessor, secret] = ["AccessorID", "SecretID"].map(|field| token[field].as_str().unwrap());
    let management = cluster.token.clone();

    let joined = cluster.add("b");
    joined.kill();
    joined.start(Start::Again);

    let client = joined.client().with_token(&management);
    assert_eq!(wait::until("the token", || client.read(&format!("/v1/acl/token/{accessor}")))["SecretID"], secret);

    let contains =
        |text: &str| Command::new("grep").args(["-rqF", text]).arg(joined.data_directory()).status().unwrap().success();
    assert!(contains("token.read-secret") && !contains(secret));
}
