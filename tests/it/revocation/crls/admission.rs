//! CRLs of an old data directory, the permissions that CRLs need, and the changes that are refused while subscribers
//! exist.

use std::{fs, thread, time::Duration};

use carrack_tests::{
    cluster::Cluster,
    command::expect_failure,
    openssl::expect_openssl,
    server::{Server, Start},
    tokens::team_administrator,
    wait,
};
use flate2::read::GzDecoder;
use serde_json::json;

use super::{Leaf, REVOKED, VALID, Verifier, assert_contains, temporary_directory, write};

#[test]
fn a_data_directory_from_feature_level_3_serves_crls_and_blocking_queries() {
    let scratch = temporary_directory();
    let mut server = Server::new("a", scratch.path());
    let home = scratch.path().join("a");
    let archive = GzDecoder::new(&include_bytes!("../../../stored/format-3.tar.gz")[..]);
    tar::Archive::new(archive).unpack(&home).expect("failed to unpack the fixture archive");
    let token = fs::read_to_string(home.join("token")).expect("failed to read the token").trim().to_owned();
    server.start(Start::Again);

    let [before, after, unrevoked] = ["before", "after", "kept"].map(|service| Leaf::issue(&server, &token, service));
    server.carrack(&token, &["leaf", "revoke", &before.serial]).expect_output();

    let verifier = wait::until("the first revocation", || {
        let verifier = Verifier::download(&server, &token, scratch.path());
        verifier.check(before.as_ref(), REVOKED).map(|()| verifier)
    });
    verifier.assert(&after, VALID);

    let client = server.client().with_token(&token);
    let read_after = |index: u64| {
        let response = client.send("GET", &format!("/v1/carrack/crl?index={index}"), None);
        let response = response.expect("the HTTP request failed");
        let next = response.header("x-consul-index").and_then(|index| index.parse().ok());
        write(&verifier.0.join("crl.pem"), &response.body);
        next.filter(|next| *next > index).unwrap_or_else(|| panic!("expected an index above {index}: {response:?}"))
    };

    let mut index = read_after(0);
    thread::scope(|scope| {
        scope.spawn(|| server.carrack(&token, &["leaf", "revoke", &after.serial]).expect_output());
        // The renewal of the fixture's issuer can also wake the query.
        wait::until("a blocking query to return the revocation", || {
            index = read_after(index);
            verifier.check(after.as_ref(), REVOKED)
        });
    });
    verifier.assert(&unrevoked, VALID);
}

#[test]
fn a_read_of_the_crls_waits_for_a_revocation_that_is_being_signed() {
    /// After this time, a read no longer waits for the issuer's server.
    const SIGNING_GRACE: Duration = Duration::from_secs(5);
    let cluster = Cluster::form(1);
    let server = cluster.any();
    let scratch = temporary_directory();

    // An issuer signs at most one CRL per second, so at least one of these revocations is delayed.
    for leaf in ["first", "second", "third"].map(|service| Leaf::issue(server, &cluster.token, service)) {
        let started = wait::now();
        cluster.carrack(&["leaf", "revoke", &leaf.serial]).expect_output();

        let verdict = Verifier::download(server, &cluster.token, scratch.path()).check(leaf.as_ref(), REVOKED);
        assert!(verdict.is_ok() || started.elapsed() >= SIGNING_GRACE, "{verdict:?}");
    }
}

#[test]
fn a_token_subscribes_only_in_its_namespace_and_a_subscriber_blocks_cas_without_crls() {
    const ID: &str = "service/team/web/proxy";
    let cluster = Cluster::form(1);
    let scratch = temporary_directory();
    let operator = cluster.client();
    let team = team_administrator(&operator);
    let leaf = team.read("/v1/agent/connect/ca/leaf/web").expect("failed to obtain a certificate");
    let body = json!({ "Name": "proxy", "ExpiresAt": leaf["ValidBefore"] });
    wait::until("the subscription", || {
        let response = team.send("PUT", "/v1/carrack/crl/subscription/web", Some(&body))?;
        wait::holds(response.status == 200, || response.body)
    });

    for (client, method, path) in [
        (&team, "PUT", "subscription/web?ns=default"),
        (&cluster.any().client(), "PUT", "subscription/web?ns=team"),
        (&cluster.any().client(), "GET", "changes"),
        (&team, "GET", "subscribers"),
        (&team, "GET", "enforcement"),
        (&team, "DELETE", &format!("subscribers?id={ID}")),
    ] {
        let response = client.send(method, &format!("/v1/carrack/crl/{path}"), (method == "PUT").then_some(&body));
        assert_eq!(response.map(|response| response.status), Ok(403), "{method} {path}");
    }
    let listed = cluster.carrack(&["ca", "crl-subscribers", "--format", "json"]).expect_json();
    assert!(listed[0]["ID"] == ID && listed[1].is_null(), "{listed}");

    let [key, root] = ["root.key", "root.pem"].map(|name| scratch.path().join(name).display().to_string());
    let generate = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 -subj /CN=root \
                    -addext keyUsage=critical,digitalSignature,keyCertSign";
    expect_openssl(&Vec::from_iter(generate.split(' ').chain(["-keyout", &key, "-out", &root])));
    let key = format!("PrivateKey=@{key}");
    let root = format!("RootCert=@{root}");
    for flags in [&["--plan"][..], &[]] {
        expect_failure(&cluster.carrack(&[&["ca", "config", &key, &root], flags].concat()), "cRLSign");
    }

    // The server checks for subscribers before it parses the export.
    let import = || {
        let response = operator.send("PUT", "/v1/carrack/import/consul", Some(&json!("invalid")));
        response.expect("the HTTP request failed").body
    };
    assert_contains(&import(), "Consul's intermediate CAs have no CRLs");

    cluster.carrack(&["ca", "crl-subscribers", "--remove", ID]).expect_output();
    assert_contains(&import(), "not a Consul export");
    cluster.carrack(&["ca", "config", &key, &root]).expect_output();
}
