//! Withdrawing trust from certificates, datacenters and logins, also while datacenters are unreachable.

use std::time::Duration;

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    http::{Http, get},
    json::text,
    leaf::{expect_leaf, leaf_path},
    platform::Platform,
    rotation::{ca_status, rotate, wait_until_over},
    server::Start,
    status::{trust_problems, wait_for_trust_problems},
    tokens, wait,
    wan::Wan,
};
use serde_json::{Value, json};

fn federation() -> (Wan, Cluster, Cluster) {
    let wan = Wan::new(Duration::from_millis(5));
    let primary = Cluster::builder(1).wan(&wan).form();
    primary.carrack(&["intention", "create", "--allow", "*", "web"]).expect_output();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    (wan, primary, secondary)
}

fn client(cluster: &Cluster, token: &str) -> Http {
    cluster.wait_until_known(token);
    cluster.any().client().with_token(token)
}

/// Calls `authorize` with the leaf alone, as Envoy does in TCP mode.
#[track_caller]
fn wait_for_decision(cluster: &Cluster, leaf: &Value, expected: bool) {
    let pem = leaf["CertPEM"]
        .as_str()
        .expect("the leaf response has no CertPEM")
        .split_inclusive("-----END CERTIFICATE-----")
        .next();
    let body = json!({ "Target": "web", "ClientCertURI": leaf["ServiceURI"], "ClientCert": pem });

    wait::until(&format!("`Authorized` to be {expected}"), || {
        let response = client(cluster, &cluster.token).send("POST", "/v1/agent/connect/authorize", Some(&body))?;
        wait::holds(response.json()["Authorized"] == expected, || response.body.clone())
    });
}

#[test]
fn a_secondary_revokes_without_the_primary_and_forwards_that_after_a_restart() {
    let (wan, primary, mut secondary) = federation();
    let leaf = expect_leaf(&client(&secondary, &secondary.token), "api");
    wait_for_decision(&secondary, &leaf, true);

    wan.cut();
    let output = secondary.carrack(&["leaf", "revoke", leaf["SerialNumber"].as_str().unwrap()]).expect_output();
    assert!(output.contains("in this datacenter") && output.contains("has not received"), "{output}");

    secondary.server("a").kill();
    secondary.server("a").start(Start::Again);
    secondary.server("a").wait_until_ready();
    wait_for_decision(&secondary, &leaf, false);
    wait_for_decision(&primary, &leaf, true);
    wait::until("the status to report the revocation", || {
        let status = secondary.any().status(&secondary.token)?.to_string();
        wait::holds(status.contains("may still accept 1 certificate"), || status.clone())
    });

    wan.heal();
    wait_for_decision(&primary, &leaf, false);
}

#[test]
fn a_tokens_certificates_are_revoked_in_every_datacenter_and_an_unreached_one_is_named() {
    let (wan, primary, secondary) = federation();
    let create_token = || {
        let token = tokens::create_with_cli(&primary, &["--service-identity", "api"]);
        let secret = tokens::secret(&token);
        let leaves = [&primary, &secondary].map(|cluster| expect_leaf(&client(cluster, secret), "api"));
        (token["AccessorID"].as_str().unwrap().to_owned(), leaves)
    };
    let revoke = |origin: &Cluster, accessor: &str| {
        origin.carrack(&["leaf", "revoke", "--accessor", accessor, "--format", "json"]).expect_json()
    };

    let (other, spared) = create_token();
    for origin in [&primary, &secondary] {
        let (accessor, leaves) = create_token();
        let result = revoke(origin, &accessor);
        assert_eq!(result["UnreachedDatacenters"], json!([]));

        // The secondary may replace its revoked leaf before the primary's search, which then revokes that one too.
        let is_listed = |leaf: &Value| result["Revoked"].to_string().contains(text(&leaf["SerialNumber"]));
        assert!(leaves.iter().all(is_listed) && !spared.iter().any(is_listed), "{result}");

        for cluster in [&primary, &secondary] {
            leaves.iter().for_each(|leaf| wait_for_decision(cluster, leaf, false));
            spared.iter().for_each(|leaf| wait_for_decision(cluster, leaf, true));
        }
    }

    wan.cut();
    let result = revoke(&primary, &other);
    assert_eq!(result["Revoked"][0]["SerialNumber"], spared[0]["SerialNumber"]);
    assert_eq!(result["UnreachedDatacenters"][0]["Name"], "dc2", "{result}");
}

#[test]
fn a_removed_datacenter_is_reported_until_it_is_dismissed_and_can_still_be_revoked() {
    let (_wan, primary, secondary) = federation();
    let leaf = expect_leaf(&client(&secondary, &secondary.token), "api");

    primary.carrack(&["federation", "remove", "dc2"]).expect_output();
    assert_eq!(trust_problems(&primary), ["removed_datacenter_trusted"]);
    let removed = ca_status(primary.any(), &primary.token).unwrap()["RemovedDatacenters"][0].take();

    primary.carrack(&["ca", "dismiss", "--datacenter", "dc2"]).expect_output();
    assert!(trust_problems(&primary).is_empty());
    wait_for_decision(&primary, &leaf, true);

    for (name, error) in [("dc1", "is the primary"), ("dc9", "no member or removed datacenter")] {
        let refused = primary.carrack(&["ca", "revoke", "--datacenter", name]);
        assert!(refused.code != Some(0) && refused.errors.contains(error), "{refused:?}");
    }

    // Halt the CA to delay the root rotation. Once that rotation finishes, the issuer's revocation is no longer needed.
    primary.carrack(&["ca", "halt"]).expect_output();
    let revoked = primary.carrack(&["ca", "revoke", "--datacenter", "dc2", "--format", "json"]).expect_json();
    assert_eq!(revoked["Issuers"], removed["IssuerIDs"]);
    wait_for_decision(&primary, &leaf, false);
    assert_eq!(trust_problems(&primary), ["root_compromised", "revoked_issuer_trusted"]);

    primary.carrack(&["ca", "unhalt"]).expect_output();
    wait_for_trust_problems(&primary, &[]);
    assert_eq!(ca_status(primary.any(), &primary.token).unwrap()["RemovedDatacenters"], json!([]));
}

#[test]
fn a_revoked_issuer_denies_only_its_own_leaves_in_every_datacenter_without_their_chains() {
    let (_wan, primary, secondary) = federation();
    let [good, stolen] = [&primary, &secondary].map(|cluster| expect_leaf(&client(cluster, &cluster.token), "api"));
    let issuer = secondary.any().status(&secondary.token).unwrap()["Ca"]["Issuers"][0]["Id"].take();

    primary.carrack(&["ca", "revoke", "--issuer", issuer.as_str().unwrap(), "--force"]).expect_output();
    wait_for_decision(&secondary, &stolen, false);

    let renewed = wait::until("the new issuer", || client(&secondary, &secondary.token).read(&leaf_path("db")));
    for cluster in [&primary, &secondary] {
        wait_for_decision(cluster, &stolen, false);
        [&good, &renewed].into_iter().for_each(|leaf| wait_for_decision(cluster, leaf, true));
    }
}

#[test]
fn a_login_token_is_extended_only_with_what_the_current_binding_rules_grant() {
    let cluster = Cluster::form(1);
    let platform = Platform::new();
    let operator = client(&cluster, &cluster.token);
    let put = |path: &str, body: Value| operator.send("PUT", path, Some(&body)).unwrap().json();
    put("/v1/acl/auth-method", platform.method("platform", &["name"]));
    let rule = |name: &str| json!({ "AuthMethod": "platform", "BindType": "service", "BindName": name });
    let [own, shared] = ["${value.name}", "shared"].map(|name| put("/v1/acl/binding-rule", rule(name))["ID"].take());

    cluster.carrack(&["ca", "config", "LeafCertTTL=1h"]).expect_output();
    let [excluded, admitted] = ["api", "web"].map(|name| {
        let body = json!({ "AuthMethod": "platform", "BearerToken": platform.token(json!({ "name": name })) });
        cluster.any().client().send("POST", "/v1/acl/login", Some(&body)).unwrap().json()
    });

    cluster
        .carrack(&["acl", "binding-rule", "update", own.as_str().unwrap(), "--selector", "value.name == web"])
        .expect_output();
    cluster.carrack(&["acl", "binding-rule", "delete", shared.as_str().unwrap()]).expect_output();

    // With a longer `LeafCertTTL`, each login token's expiry is due to be extended when it gets its next certificate.
    cluster.carrack(&["ca", "config", "LeafCertTTL=2h"]).expect_output();
    let holder = |login: &Value| client(&cluster, tokens::secret(login));
    expect_leaf(&holder(&excluded), "api");
    expect_leaf(&holder(&admitted), "web");

    let expiry = |login: &Value| holder(login).read("/v1/acl/token/self").unwrap()["ExpirationTime"].take();
    wait::until("the extension", || wait::holds(expiry(&admitted) != admitted["ExpirationTime"], String::new));
    assert_eq!(expiry(&excluded), excluded["ExpirationTime"]);
    assert_eq!(get(&holder(&admitted), &leaf_path("shared")).status, 403);
    expect_leaf(&holder(&admitted), "web");
}

#[test]
fn a_restarted_server_does_not_wait_for_agents_that_have_the_new_root_from_another_server() {
    let mut cluster = Cluster::form(3);
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::join(&cluster, "n1", directory.path());
    expect_leaf(&agent.client().with_token(&cluster.token), "web");
    let follower = cluster.followers().remove(0);

    // Each restart of the follower begins a new grace period for agents to reconnect. The rotation can therefore finish
    // only if the follower skips that wait for agents that got the new root from another server.
    let mut id = None;
    wait::until("the rotation to finish despite the restarts", || {
        cluster.server(&follower).kill();
        cluster.server(&follower).start(Start::Again);
        cluster.server(&follower).wait_until_ready();

        let id = *id.get_or_insert_with(|| rotate(&cluster, &[]));
        std::thread::sleep(Duration::from_secs(4));
        let status = ca_status(cluster.any(), &cluster.token)?;
        wait::holds(status["LastRotation"]["ID"] == id, || status["Rotation"].to_string())
    });
    assert_eq!(wait_until_over(&cluster, id.unwrap()), "finished");
}

#[test]
#[ignore = "run by .ci/full slow"]
fn an_agent_of_a_busy_secondary_refuses_a_stale_token() {
    let (wan, primary, mut secondary) = federation();
    secondary.server("a").stop();
    secondary.server("a").flags.extend(["--token-staleness-max".into(), "1m".into()]);
    secondary.server("a").start(Start::Again);
    secondary.server("a").wait_until_ready();

    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::join(&secondary, "n1", directory.path());
    let local_token = tokens::create_with_cli(&secondary, &["--local", "--policy", "global-management"]);
    let local = client(&secondary, tokens::secret(&local_token));
    let workload = agent.client().with_token(&primary.token);
    expect_leaf(&workload, "web");

    wan.cut();
    let mut services = 0..;
    wait::until("the agent to refuse the token", || {
        expect_leaf(&local, &format!("other-{}", services.next().unwrap()));
        wait::holds(get(&workload, &leaf_path("web")).status == 403, || "the agent does not return 403 yet".into())
    });
}

#[test]
fn leaf_revoked_lists_more_revocations_than_one_response_has() {
    let cluster = Cluster::form(1);
    let operator = client(&cluster, &cluster.token);
    let status = cluster.any().status(&cluster.token).unwrap();

    for serial in 1..=1001 {
        let body =
            json!({ "SerialNumber": format!("{serial:04x}"), "NotAfter": status["Members"][0]["CertificateExpiry"] });
        assert_eq!(operator.send("PUT", "/v1/carrack/revocation", Some(&body)).unwrap().status, 200);
    }

    assert_eq!(
        cluster.carrack(&["leaf", "revoked", "--format", "json"]).expect_json().as_array().map(Vec::len),
        Some(1001)
    );
}
