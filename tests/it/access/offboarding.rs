//! `carrack acl offboard` in one datacenter. `recovery/backups/offboarding.rs` covers a federation.

use carrack_tests::{
    audit,
    cluster::Cluster,
    command::expect_failure,
    http::{Http, put},
    json::text,
    oidc::MockProvider,
    tokens,
};
use serde_json::{Value, json};

fn start() -> (Cluster, MockProvider) {
    let cluster = Cluster::form(1);
    let provider = MockProvider::start();

    provider.admit_administrators(&cluster);
    (cluster, provider)
}

fn claims(subject: &str, email: &str) -> Value {
    json!({ "sub": subject, "email": email, "email_verified": true, "groups": [] })
}

fn is_valid(client: &Http) -> bool {
    client.read("/v1/acl/token/self").is_ok()
}

fn request_leaf(client: &Http, service: &str) -> Value {
    client.read(&format!("/v1/agent/connect/ca/leaf/{service}")).expect("failed to obtain a certificate")
}

fn is_revoked(cluster: &Cluster, leaf: &Value) -> bool {
    cluster.carrack(&["leaf", "revoked"]).expect_output().contains(text(&leaf["SerialNumber"]))
}

#[test]
fn every_descendant_is_removed_unless_it_is_taken_over() {
    let (cluster, provider) = start();
    let alice = provider.sign_in_as(&cluster, claims("1", "alice@example.com"));
    let bob = provider.sign_in_as(&cluster, claims("2", "bob@example.com"));

    let team_administrator = tokens::team_administrator(&alice);
    let payments = json!({ "ServiceIdentities": [{ "ServiceName": "payments" }] });
    let payments = put(&team_administrator, "/v1/acl/token?ns=team", &payments).json();
    let payments_leaf = request_leaf(&alice.with_token(tokens::secret(&payments)), "payments?ns=team");

    let web = tokens::create_for_service(&alice, "web");
    let web_leaf = request_leaf(&alice.with_token(tokens::secret(&web)), "web");
    let clone = put(&alice, &format!("/v1/acl/token/{}/clone", text(&web["AccessorID"])), &json!({})).json();
    let acme =
        cluster.any().carrack(alice.token().unwrap(), &["acme", "credential", "create", "db", "--format", "json"]);
    let acme = acme.expect_json();
    for created in [&payments, &web, &clone, &acme] {
        assert_eq!(created["Creator"]["Name"], "alice@example.com", "{created}");
    }

    // The CLI and Consul's clients write back every field that they have read.
    let update = ["acl", "token", "update", text(&clone["AccessorID"]), "--description", "edited", "--format", "json"];
    assert_eq!(cluster.carrack(&update).expect_json()["Creator"], clone["Creator"]);

    // This certificate outlives its token.
    let own_leaf = request_leaf(&alice, "own");
    assert_eq!(alice.send("POST", "/v1/acl/logout", None).unwrap().status, 200);

    let plan = cluster.carrack(&["acl", "offboard", "ALICE@example.com", "--plan"]).expect_output();
    for expected in
        ["dc1/team/payments", "dc1/default/web", text(&acme["KeyID"]), "5 credentials and revokes 3 certificates"]
    {
        assert!(plan.contains(expected), "{expected}: {plan}");
    }
    assert!(is_valid(&team_administrator));

    let take_over = ["acl", "token", "take-over", text(&web["AccessorID"])];
    assert!(cluster.any().carrack(bob.token().unwrap(), &take_over).expect_output().contains("bob@example.com"));
    let result = cluster.carrack(&["acl", "offboard", "alice@example.com"]).expect_output();
    assert!(
        result.contains("Deleted 4 credentials and revoked 2 certificates")
            && result.contains("without a recorded creator"),
        "{result}"
    );

    let validity = [&payments, &clone, &web].map(|token| is_valid(&alice.with_token(tokens::secret(token))));
    assert_eq!(validity, [false, false, true]);
    assert!(!is_valid(&team_administrator) && is_valid(&bob));
    assert_eq!(cluster.carrack(&["acme", "credential", "list", "--format", "json"]).expect_json(), json!([]));
    assert_eq!([&payments_leaf, &own_leaf, &web_leaf].map(|leaf| is_revoked(&cluster, leaf)), [true, true, false]);

    let created = audit::one(&cluster, &["--actor", "Alice@Example.com", "--target", text(&payments["AccessorID"])]);
    assert_eq!(created["Actor"]["Person"], payments["Creator"]);
    assert_eq!(created["Actor"]["Person"]["Issuer"], json!(provider.issuer));
    let offboarded = audit::one(&cluster, &["--action", "person.offboard", "--target", text(&payments["AccessorID"])]);
    assert_eq!(offboarded["Target"], payments["Creator"]["ID"]);
}

#[test]
fn the_unused_one_time_tokens_of_the_person_are_deleted() {
    let (cluster, provider) = start();
    let alice = provider.sign_in_as(&cluster, claims("1", "alice@example.com"));
    cluster.agent_token("of-the-operator");

    for command in [
        ["token", "join", "--node", "server"],
        ["token", "agent", "--node", "host"],
        ["federation", "token", "--datacenter", "dc9"],
    ] {
        cluster.any().carrack(alice.token().unwrap(), &command).expect_output();
    }

    let result = cluster.carrack(&["acl", "offboard", "alice@example.com"]).expect_output();
    assert!(result.contains("join token for server") && result.contains("Deleted 4 credentials"), "{result}");

    let unused = cluster.carrack(&["token", "list", "--format", "json"]).expect_json();
    assert!(unused[0]["Name"] == "of-the-operator" && unused[1].is_null(), "{unused}");
}

#[test]
fn a_person_is_found_by_any_name_and_a_doubtful_request_changes_nothing() {
    let (cluster, provider) = start();
    let unverified = json!({ "sub": "1", "email": "old@example.com", "email_verified": false, "groups": [] });
    let first = provider.sign_in_as(&cluster, unverified);
    provider.sign_in_as(&cluster, claims("1", "shared@example.com"));
    let second = provider.sign_in_as(&cluster, claims("2", "Shared@example.com"));
    let second_id = second.read("/v1/acl/token/self").unwrap()["Creator"]["ID"].clone();

    // A person who adopts another's ID as a name must not make that ID ambiguous.
    let third = provider.sign_in_as(&cluster, claims("3", text(&second_id)));

    let offboard = |name: &str| cluster.carrack(&["acl", "offboard", name]);
    expect_failure(&offboard("nobody@example.com"), "no known person");
    expect_failure(&offboard(" "), "check that it is set");
    expect_failure(&offboard("shared@example.com"), text(&second_id));

    let offboard_as = |token: &str| cluster.any().carrack(token, &["acl", "offboard", "old@example.com"]);
    expect_failure(&offboard_as(first.token().unwrap()), "own token");
    expect_failure(&offboard_as(tokens::team_administrator(&cluster.client()).token().unwrap()), "acl:write");
    assert_eq!([&first, &second, &third].map(is_valid), [true; 3]);

    offboard("OLD@example.com").expect_output();
    assert_eq!([&first, &second, &third].map(is_valid), [false, true, true]);
    offboard(text(&second_id)).expect_output();
    assert_eq!([&second, &third].map(is_valid), [false, true]);

    assert!(offboard("old@example.com").expect_output().contains("Deleted 0 credentials"));
}
