//! `ca withdraw`, issuers in the root's CRL, and the subscribers of a deleted token.

use std::fs;

use carrack_tests::{
    agent::Agent,
    backup::Operator,
    cluster::Cluster,
    gnutls,
    http::Http,
    json::text,
    leaf::expect_leaf,
    renewal::Renewal,
    server::{Server, Start},
    tokens, wait,
};
use serde_json::json;

use super::{Leaf, NO_CRL, VALID, Verifier, assert_contains, subscribe, temporary_directory, wait_for_acknowledgement};

#[track_caller]
fn wait_for_gnutls(verifier: &Verifier, leaf: &Leaf, expected: bool) {
    let paths = [leaf.as_ref(), &verifier.0.join("roots.pem"), &verifier.0.join("crl.pem")];
    let [chain, roots, crls] = paths.map(|path| path.display().to_string());

    wait::until("the verdict of GnuTLS", || {
        let verdict = gnutls::verify_with_crls(&chain, &roots, &crls);
        wait::holds(verdict.is_ok() == expected, || format!("{verdict:?}"))
    });
}

/// Waits until `authorize` denies the leaf with and without its chain, and still allows a request without `ClientCert`.
#[track_caller]
fn wait_for_denial(client: &Http, leaf: &Leaf, datacenter: &str) {
    let roots = wait::until("the roots", || client.read("/v1/agent/connect/ca/roots"));
    let uri = format!("spiffe://{}/ns/default/dc/{datacenter}/svc/api", text(&roots["TrustDomain"]));
    let chain = fs::read_to_string(leaf).expect("failed to read the certificate");
    let only_leaf = chain.split_inclusive("-----END CERTIFICATE-----").next();

    for certificate in [Some(chain.as_str()), only_leaf, None] {
        let body = json!({ "Target": "web", "ClientCertURI": uri, "ClientCert": certificate });

        wait::until("the decision of `authorize`", || {
            let response = client.send("POST", "/v1/agent/connect/authorize", Some(&body))?;
            wait::holds(response.json()["Authorized"] == certificate.is_none(), || response.body.clone())
        });
    }
}

#[track_caller]
fn wait_until_healthy(cluster: &Cluster) {
    wait::until("a status without problems", || cluster.carrack(&["status", "--quiet"]).output_or_reason());
}

#[test]
fn gnutls_rejects_the_certificates_of_a_revoked_issuer() {
    let cluster = Cluster::form(1);
    let scratch = temporary_directory();
    let (_renewal, verifier) = subscribe(&cluster, &scratch.path().join("tls"));

    let old = Leaf::issue(cluster.any(), &cluster.token, "old");
    wait_for_gnutls(&verifier, &old, true);

    cluster.carrack(&["ca", "revoke", "--issuer", &old.issuer, "--force"]).expect_output();
    wait_for_gnutls(&verifier, &old, false);
    wait_for_gnutls(&verifier, &Leaf::issue(cluster.any(), &cluster.token, "new"), true);
}

#[test]
fn withdrawing_a_removed_servers_issuer_needs_force_for_a_certificate_in_use() {
    let mut cluster = Cluster::form(2);
    let scratch = temporary_directory();
    cluster.carrack(&["intention", "create", "--allow", "api", "web"]).expect_output();
    let (_renewal, verifier) = subscribe(&cluster, &scratch.path().join("tls"));
    let [unaffected, orphaned] = [0, 1].map(|index| Leaf::issue(&cluster.servers[index], &cluster.token, "api"));

    cluster.carrack(&["members", "remove", "b"]).expect_output();
    cluster.servers.truncate(1);

    let refused = cluster.carrack(&["ca", "withdraw", "--issuer", &orphaned.issuer, "--timeout", "0s", "--wide"]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert_contains(&refused.output, &orphaned.serial);
    assert_contains(&refused.errors, "--force");
    verifier.assert(&orphaned, VALID);

    cluster.carrack(&["ca", "withdraw", "--issuer", &orphaned.issuer, "--force"]).expect_output();
    cluster.kill_all();
    cluster.server("a").start(Start::Again);

    verifier.wait_for(&orphaned, NO_CRL);
    wait_for_gnutls(&verifier, &orphaned, false);
    wait_for_denial(&cluster.client(), &orphaned, "dc1");
    verifier.assert(&unaffected, VALID);
    wait_until_healthy(&cluster);

    let listed = cluster.carrack(&["ca", "revoked", "--format", "json"]).expect_json();
    assert!(listed[0]["IssuerID"] == orphaned.issuer && listed[0]["Withdrawn"] == true, "{listed}");
}

#[test]
fn a_secondarys_only_issuer_is_withdrawn_after_its_certificates_are_renewed() {
    let primary = Cluster::form(1);
    let scratch = temporary_directory();
    primary.carrack(&["intention", "create", "--allow", "api", "web"]).expect_output();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();

    let (renewal, verifier) = subscribe(&secondary, &scratch.path().join("tls"));
    let host = Agent::join(&secondary, "host", scratch.path());
    let agent_client = host.client().with_token(&secondary.token);
    let agents_leaf = expect_leaf(&agent_client, "db");
    let old = Leaf::issue(secondary.any(), &secondary.token, "api");

    secondary.carrack(&["ca", "withdraw", "--issuer", &old.issuer]).expect_output();

    verifier.wait_for(&old, NO_CRL);
    wait_for_gnutls(&verifier, &old, false);
    verifier.assert(renewal.leaf(), VALID);
    assert_ne!(expect_leaf(&agent_client, "db")["SerialNumber"], agents_leaf["SerialNumber"]);

    for verifier in [primary.client(), secondary.client(), agent_client] {
        wait_for_denial(&verifier, &old, "dc2");
    }
    wait_until_healthy(&primary);
    wait_until_healthy(&secondary);
}

#[test]
fn an_issuer_from_before_a_recovery_is_withdrawn_only_with_force() {
    let operator = Operator::new();
    let mut cluster = operator.form(1);
    let backup = operator.save(&cluster, "old.snap");
    let unlogged = Leaf::issue(cluster.any(), &cluster.token, "api");

    cluster.kill_all();
    let mut recovered = Server::new("recovered", operator.directory());
    recovered.recover_command(&backup, &operator.path("recovery.key")).run().expect_output();
    recovered.start(Start::Again);
    recovered.wait_until_ready();
    cluster.servers = vec![recovered];

    let refused = cluster.carrack(&["ca", "withdraw", "--issuer", &unlogged.issuer, "--timeout", "0s"]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert_contains(&refused.errors, "a recovery has lost the records");

    cluster.carrack(&["ca", "withdraw", "--issuer", &unlogged.issuer, "--force"]).expect_output();
}

#[test]
fn a_subscriber_is_removed_once_its_token_is_deleted_and_its_certificates_are_revoked() {
    let cluster = Cluster::form(1);
    let scratch = temporary_directory();
    let token = tokens::create_with_cli(&cluster, &["--service-identity", "api"]);
    let accessor = text(&token["AccessorID"]);

    let flags = ["--crl", "--token", tokens::secret(&token)];
    let _compromised = Renewal::start(&cluster, "api", &scratch.path().join("api"), &flags);
    assert_contains(&wait_for_acknowledgement(&cluster), "/api/");
    let _other = subscribe(&cluster, &scratch.path().join("web"));

    cluster.carrack(&["acl", "token", "delete", accessor]).expect_output();
    cluster.carrack(&["leaf", "revoke", "--accessor", accessor]).expect_output();

    assert_contains(&wait_for_acknowledgement(&cluster), "/web/");
    wait_until_healthy(&cluster);
}
