//! Sign-in across servers: a server that joins later, a lost quorum and a secondary datacenter.

use std::{fs, time::Duration};

use carrack_tests::{
    cluster::Cluster,
    http::put,
    needles::{Needles, files},
    oidc::{CLIENT_SECRET, Endpoint, MockProvider},
    server::Start,
    tokens, wait,
    wan::Wan,
};
use serde_json::json;

use super::{CALLBACK, CLIENT_NONCE, Fixture, expect_ok, expect_refusal, id_token_with, post};

#[test]
fn a_server_that_joins_later_finishes_a_sign_in_and_no_secret_is_exposed() {
    let mut fixture = Fixture::with_cluster(Cluster::builder(1).flags(&["--log-level", "debug"]).form());
    let callback = fixture.authorize("sso");

    // Only `acl:write` reveals the secret. Writing back the placeholder that a reader sees must keep it.
    let reader = create_acl_reader(&fixture);
    let displayed = fixture.admin().with_token(&reader).read("/v1/acl/auth-method/sso").unwrap();
    assert_eq!(displayed["Config"]["OIDCClientSecret"], "<hidden>");
    put(&fixture.admin(), "/v1/acl/auth-method/sso", &displayed);

    let new_server = fixture.cluster.add("late").client();
    wait::until("the leader to reseal the client secret for the new server", || {
        let response = post(&new_server, CALLBACK, &callback);
        wait::holds(response.status == 200, || response.body)
    });
    assert_eq!(fixture.provider.request_count(Endpoint::Token), 1);

    let refusal = fixture.sign_in_with("sso", id_token_with(json!({ "nonce": "another" })));
    expect_refusal(&refusal, 403, "nonce");

    // The stored secret must not follow the auth method to another provider.
    let other = MockProvider::start();
    let mut moved = displayed.clone();
    moved["Config"]["OIDCDiscoveryURL"] = json!(other.issuer);
    let response = fixture.admin().send("PUT", "/v1/acl/auth-method/sso", Some(&moved)).unwrap();
    expect_refusal(&response, 400, "supply the secret again");

    let listed = fixture.admin().read("/v1/acl/auth-methods").unwrap();
    let printed = fixture.cluster.any().carrack(&reader, &["acl", "auth-method", "read", "sso"]).expect_output();
    expect_no_secret(&mut fixture, &[displayed.to_string(), refusal.body, listed.to_string(), printed]);
}

#[test]
fn revoking_a_server_names_the_client_secret_that_it_could_read() {
    let mut fixture = Fixture::start();
    fixture.cluster.add("stolen");

    let revoked = fixture.cluster.carrack(&["ca", "revoke", "--server", "stolen"]);
    assert!(revoked.errors.contains("the client secret of auth method `sso`"), "{}", revoked.errors);
}

/// Returns the secret of a new token with `acl:read`.
fn create_acl_reader(fixture: &Fixture) -> String {
    let token = tokens::create_with_rules(&fixture.admin(), "reader", r#"acl = "read""#);
    tokens::secret(&token).to_owned()
}

/// Stops the servers, and searches their logs, their data directories and `responses`.
fn expect_no_secret(fixture: &mut Fixture, responses: &[String]) {
    // This prefix is the same in the form-encoded secret.
    let (secret_prefix, _) = CLIENT_SECRET.split_once('+').expect("the secret has no punctuation");
    let mut needles = Needles::empty();
    needles.add_bytes("client secret", secret_prefix.as_bytes());
    needles.add_text("client nonce", CLIENT_NONCE);
    for secret in fixture.provider.issued_secrets() {
        needles.add_text("code or token", &secret);
    }

    let find = |bytes: &[u8]| needles.found_in(bytes).pop();
    assert!(find(CLIENT_SECRET.as_bytes()).is_some());
    for response in responses {
        assert_eq!(find(response.as_bytes()), None, "{response}");
    }

    fixture.cluster.kill_all();
    for server in &fixture.cluster.servers {
        for file in files(&server.data_directory()).into_iter().chain([server.log_file()]) {
            assert_eq!(find(&fs::read(&file).expect("failed to read a file")), None, "{}", file.display());
        }
    }
}

#[test]
#[ignore = "run by .ci/full slow"]
fn a_callback_without_a_quorum_does_not_spend_the_code() {
    let mut fixture = Fixture::start();
    let callback = fixture.authorize("sso");

    let stopped = ["second", "third"];
    for name in stopped {
        fixture.cluster.add(name);
    }
    for name in stopped {
        fixture.cluster.server(name).kill();
    }

    let refusal = fixture.post(CALLBACK, &callback);
    assert_eq!(refusal.status, 503, "{}", refusal.body);
    assert_eq!(fixture.provider.request_count(Endpoint::Token), 0);

    for name in stopped {
        fixture.cluster.server(name).start(Start::Again);
    }
    fixture.cluster.wait_until_all_issue();
    expect_ok(&fixture.post(CALLBACK, &callback));
}

#[test]
#[ignore = "run by .ci/full slow"]
fn a_secondary_accepts_tokens_from_the_primary_and_creates_local_ones() {
    let wan = Wan::new(Duration::ZERO);
    let primary = Fixture::with_cluster(Cluster::builder(1).wan(&wan).form());
    let secondary = Fixture::with_cluster(Cluster::builder(1).secondary("dc2", &primary.cluster).form());

    let callback = primary.authorize("sso");
    expect_refusal(&secondary.post(CALLBACK, &callback), 403, "State was modified");

    let global = expect_ok(&primary.post(CALLBACK, &callback));
    let client = secondary.admin().with_token(tokens::secret(&global));
    let replicated = wait::until("the token to replicate", || client.read("/v1/acl/token/self"));
    assert_eq!(replicated["Person"]["Name"], "alice@example.com");

    // After a switchover, a saved login or a UI session logs out at a secondary like this.
    expect_ok(&post(&client, "/v1/acl/logout", &json!({})));
    let at_primary = primary.admin().with_token(tokens::secret(&global));
    expect_refusal(&post(&at_primary, "/v1/acl/logout", &json!({})), 403, "ACL not found");

    let local = expect_ok(&secondary.sign_in("sso"));
    assert_eq!(local["Local"], true);
    expect_ok(&post(&secondary.admin().with_token(tokens::secret(&local)), "/v1/acl/logout", &json!({})));
}
