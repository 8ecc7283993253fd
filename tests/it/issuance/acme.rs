//! The ACME protocol on real servers. `tests/foreign/programs/acme.rs` runs third-party clients.

mod credentials;
mod superseding;

use std::{slice, time::Duration};

use carrack_authority::{
    key::Der,
    x509::{CertificateFacts, common_name, pem},
};
use carrack_tests::{
    acme::{AcmeClient, BASE, create_credential, encode, public_jwk, sign},
    backup::{Operator, recover},
    cluster::Cluster,
    csr::{CsrKey, San},
    http::HttpResponse,
    status::{problems, wait_for_problem},
    tokens, wait,
};
use serde_json::{Value, json};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

const NAME: &str = "web.internal";

#[track_caller]
fn expect_problem(response: &HttpResponse, status: u16, kind: &str, detail: &str) {
    assert_eq!(response.header("content-type"), Some("application/problem+json"), "{}", response.body);
    let problem = response.json();
    let kind = format!("urn:ietf:params:acme:error:{kind}");
    assert_eq!((response.status, &problem["type"]), (status, &kind.into()), "{problem}");
    assert!(problem["detail"].as_str().is_some_and(|text| text.contains(detail)), "{problem}");
}

fn leaf(chain: &str) -> (Der, CertificateFacts) {
    let der = pem::decode_certificates(chain).expect("the chain is not PEM").remove(0);
    let facts = CertificateFacts::read(der.as_bytes()).expect("the leaf is invalid");
    (der, facts)
}

/// Returns whether the suggested renewal window is in the past.
fn is_due(client: &mut AcmeClient, facts: &CertificateFacts) -> bool {
    let issuer = facts.authority_key_id.expect("the leaf has no authority key identifier");
    let response = client.get(&format!("renewal-info/{}.{}", encode(issuer.0), encode(facts.serial.0)));
    assert_eq!(response.header("retry-after"), Some("3600"), "{}", response.body);

    let window = &response.json()["suggestedWindow"];
    let [start, end] = ["start", "end"].map(|field| {
        OffsetDateTime::parse(window[field].as_str().unwrap_or_default(), &Rfc3339).expect("the window is malformed")
    });

    // cert-manager ignores a window unless it starts after `notBefore`.
    assert!(facts.not_before.to_date_time() < Some(start) && start < end, "{window}");
    end < OffsetDateTime::now_utc()
}

fn registered(cluster: &Cluster, credential: &Value) -> AcmeClient {
    let mut client = AcmeClient::new(&cluster.servers);
    client.register(credential);
    client
}

#[test]
fn an_order_spans_three_servers_and_follows_halts_revocations_and_rotations() {
    let mut cluster = Cluster::form(1);
    let credential = create_credential(&cluster, "web");
    // These servers can derive the MAC key only after the leader has resealed the datacenter's key.
    cluster.add("b2");
    cluster.add("b3");
    cluster.wait_until_all_issue();

    let mut others = Vec::from_iter((0..3).map(|index| AcmeClient::new(slice::from_ref(&cluster.servers[index]))));
    others.iter_mut().for_each(|other| other.register(&credential));
    let mut client = registered(&cluster, &credential);
    let key = CsrKey::generate();
    let (der, first) = leaf(&client.obtain(NAME, &key, json!({ "replaces": "unknown", "profile": "" })));
    assert!(first.dns_names == [NAME] && first.uris[0].ends_with("/svc/web") && first.has_empty_subject());
    assert!(!is_due(&mut client, &first));

    let request = client.jws("new-order", &json!({ "identifiers": [{ "type": "dns", "value": NAME }] })).to_string();
    let order = client.send("new-order", &request).json();
    for _ in 0..3 {
        expect_problem(&client.send("new-order", &request), 400, "badNonce", "JWS has an invalid anti-replay nonce");
    }
    expect_problem(&others[0].finalize(&order, &key, &[San::Dns(NAME)]), 404, "malformed", "no such order");

    cluster.carrack(&["ca", "halt"]).expect_output();
    let halted = client.finalize(&order, &key, &[San::Dns(NAME)]);
    expect_problem(&halted, 503, "serverInternal", "halted");
    assert!(halted.header("retry-after").is_some());
    cluster.carrack(&["ca", "unhalt"]).expect_output();

    let chains = [&key, &key].map(|key| {
        let finalized = client.finalize(&order, key, &[San::Dns(NAME)]).json();
        client.post(finalized["certificate"].as_str().unwrap(), &Value::Null).body
    });
    assert_eq!(chains[0], chains[1], "a repeated finalize must return the first certificate");
    let with_other_key = client.finalize(&order, &CsrKey::generate(), &[San::Dns(NAME)]);
    expect_problem(&with_other_key, 403, "orderNotReady", "already finalized with another key");

    let listed = cluster.carrack(&["acme", "credential", "list", "--format", "json"]).expect_json();
    assert_eq!((&listed[0]["Accounts"], &listed[0]["CertificatesInUse"]), (&json!(4), &json!(1)));

    let revocation = json!({ "certificate": encode(der.as_bytes()), "reason": 1 });
    let mut stranger = registered(&cluster, &create_credential(&cluster, "db"));
    expect_problem(&stranger.post("revoke-certificate", &revocation), 403, "unauthorized", "certificate's key");
    stranger.account = None;
    expect_problem(&stranger.post("revoke-certificate", &revocation), 403, "unauthorized", "certificate's key");
    stranger.key = key.clone();
    assert_eq!(stranger.post("revoke-certificate", &revocation).status, 200);
    expect_problem(&others[1].post("revoke-certificate", &revocation), 400, "alreadyRevoked", "");
    assert!(is_due(&mut client, &first));
    assert!(
        cluster.carrack(&["leaf", "revoked", "--format", "json"]).expect_output().contains(&first.serial.to_string())
    );

    let order = client.order(NAME, json!({})).json();
    expect_problem(&client.finalize(&order, &key, &[San::Dns(NAME)]), 400, "badCSR", "compromised");

    let (_, before) = leaf(&client.obtain(NAME, &CsrKey::generate(), json!({})));
    assert!(cluster.carrack(&["ca", "rotate", "--plan"]).expect_output().contains("ACME certificates in use"));
    cluster.carrack(&["ca", "rotate"]).expect_output();
    wait::until("the renewal window to move", || wait::holds(is_due(&mut client, &before), String::new));

    let leader = cluster.leader();
    cluster.server(&leader).kill();
    let mut survivor = AcmeClient::new(&cluster.servers);
    (survivor.key, survivor.account) = (client.key, client.account);
    let (_, after) = leaf(&survivor.obtain(NAME, &CsrKey::generate(), json!({})));
    assert!(!is_due(&mut survivor, &after));

    cluster.carrack(&["ca", "revoke", "--server", &leader]).expect_output();
    wait::until("a credential that the revoked server cannot derive", || {
        let new = cluster.carrack(&["acme", "credential", "create", "web", "--format", "json"]).expect_json();
        let problems = cluster.any().status(&cluster.token)?["Problems"].to_string();
        let [is_old_named, is_new_named] =
            [&credential, &new].map(|credential| problems.contains(credential["KeyID"].as_str().unwrap()));
        cluster.carrack(&["acme", "credential", "delete", new["KeyID"].as_str().unwrap()]).expect_output();
        wait::holds(is_old_named && !is_new_named, || problems)
    });

    let id = credential["KeyID"].as_str().unwrap();
    for (command, remains) in [(["acme", "credential", "delete"], true), (["leaf", "revoke", "--accessor"], false)] {
        cluster.carrack(&[&command[..], &[id]].concat()).expect_output();
        cluster.wait_until_caught_up();
        let problems = problems(&cluster);
        assert_eq!(problems.contains(&format!("deleted ACME credential {id}")), remains, "{problems}");
    }
}

#[test]
fn a_compromised_key_is_banned_and_none_of_its_certificates_is_overlooked() {
    let cluster = Cluster::form(1);
    let mut client = registered(&cluster, &create_credential(&cluster, "web"));
    let keys = [(); 3].map(|()| CsrKey::generate());
    let [by_client, by_operator, unaffected] =
        keys.each_ref().map(|key| [(); 2].map(|()| leaf(&client.obtain(NAME, key, json!({})))));
    let is_revoked = |(_, facts): &(Der, CertificateFacts)| {
        cluster.carrack(&["leaf", "revoked", "--format", "json"]).expect_output().contains(&facts.serial.to_string())
    };

    // The first revocation has no reason, so the second one must not be refused as a repetition.
    for (reason, status, revokes_both) in [(0, 200, false), (1, 200, true), (1, 400, true)] {
        let revocation = json!({ "certificate": encode(by_client[1].0.as_bytes()), "reason": reason });
        assert_eq!(client.post("revoke-certificate", &revocation).status, status);
        assert_eq!(by_client.each_ref().map(is_revoked), [revokes_both, true]);
    }

    let order = client.order(NAME, json!({})).json();
    expect_problem(&client.finalize(&order, &keys[0], &[San::Dns(NAME)]), 400, "badCSR", "compromised");

    let [older, newer] = by_operator.map(|(_, facts)| facts.serial.to_string());
    for (serial, names_older) in [(&newer, true), (&older, false)] {
        cluster.carrack(&["leaf", "revoke", serial, "--reason", "keyCompromise"]).expect_output();
        let problems = problems(&cluster);
        assert_eq!(problems.contains(&format!("carrack leaf revoke {older}")), names_older, "{problems}");
    }
    assert!(!unaffected.iter().any(is_revoked));
}

#[test]
fn bad_requests_get_problem_documents_and_accounts_are_deleted_with_their_credential() {
    let cluster = Cluster::form(1);
    let credential = create_credential(&cluster, "web");
    let other = create_credential(&cluster, "db");
    let mut client = AcmeClient::new(&cluster.servers);
    expect_problem(&client.post("new-account", &json!({})), 400, "externalAccountRequired", "credential create");
    expect_problem(&client.post("new-account", &json!({ "onlyReturnExisting": true })), 400, "accountDoesNotExist", "");
    let mixed = client.registration(&json!({ "KeyID": credential["KeyID"], "MACKey": other["MACKey"] }));
    expect_problem(&client.post("new-account", &mixed), 403, "unauthorized", "MAC key");
    let captured = AcmeClient::new(&cluster.servers).registration(&credential);
    expect_problem(&client.post("new-account", &captured), 403, "unauthorized", "another account key");

    expect_problem(&client.send("new-account", "[]"), 400, "malformed", "protected");
    expect_problem(&client.get("new-order"), 405, "malformed", "POST");
    expect_problem(&client.get("renewal-info/nonsense"), 400, "malformed", "base64url");
    let unsigned = json!({ "protected": encode(r#"{"alg":"none"}"#), "payload": "", "signature": "" }).to_string();
    expect_problem(&client.send("new-account", &unsigned), 400, "badSignatureAlgorithm", "");
    expect_problem(
        &client.next_server().post("/acme/new-account", "text/plain", "").unwrap(),
        415,
        "malformed",
        "jose",
    );
    assert_eq!(client.next_server().post("/acme-peer/nonce", "text/plain", "").unwrap().status, 501);

    client.register(&credential);
    let misdirected = client.jws("new-order", &json!({})).to_string();
    expect_problem(&client.send("key-change", &misdirected), 403, "unauthorized", "`url`");
    expect_problem(&client.order("db.internal", json!({})), 400, "rejectedIdentifier", "carrack service names web");
    expect_problem(&client.order("*.internal", json!({})), 400, "rejectedIdentifier", "wildcard");
    expect_problem(&client.order(NAME, json!({ "notAfter": "2999-01-01T00:00:00Z" })), 400, "malformed", "LeafCertTTL");
    let address = json!({ "identifiers": [{ "type": "ip", "value": "10.0.0.1" }] });
    expect_problem(&client.post("new-order", &address), 400, "unsupportedIdentifier", "");

    let order = client.order(NAME, json!({})).json();
    let key = CsrKey::generate();
    let own = client.key.clone();
    for (extra, detail) in [
        (San::Dns("db.internal"), "order's DNS names"),
        (San::Uri("spiffe://example.org/db"), "only the service's DNS names, IP addresses and SPIFFE ID"),
        (San::Ip([10, 0, 0, 1]), "order's DNS names and IP addresses"),
    ] {
        expect_problem(&client.finalize(&order, &key, &[San::Dns(NAME), extra]), 400, "badCSR", detail);
    }
    expect_problem(&client.finalize(&order, &own, &[San::Dns(NAME)]), 400, "badCSR", "account key");

    let account = client.account.clone().unwrap();
    let new_key = CsrKey::generate();
    let header = json!({ "jwk": public_jwk(&new_key), "url": format!("{BASE}key-change") });
    let change = sign(&new_key, header, &json!({ "account": account, "oldKey": public_jwk(&own) }));
    assert_eq!(client.post("key-change", &change).status, 200);
    expect_problem(&client.post(&account, &Value::Null), 400, "malformed", "signature is invalid");
    (client.key, client.account) = (new_key, None);
    assert_eq!(client.post("new-account", &json!({ "onlyReturnExisting": true })).header("location"), Some(&*account));
    client.account = Some(account.clone());

    cluster.carrack(&["service", "names", "web", "--remove", NAME]).expect_output();
    expect_problem(&client.finalize(&order, &key, &[San::Dns(NAME)]), 403, "orderNotReady", "not assigned");
    assert_eq!(client.post(&account, &json!({ "status": "deactivated" })).json()["status"], "deactivated");
    expect_problem(&client.post(&account, &json!({ "status": "valid" })), 401, "unauthorized", "deactivated");
    assert!(cluster.carrack(&["audit", "list", "--format", "json"]).expect_output().contains("acme-account/"));

    for (credential, command) in [(&credential, &["acme", "credential"]), (&other, &["acl", "token"])] {
        client.register(credential);
        cluster.carrack(&[command[0], command[1], "delete", credential["KeyID"].as_str().unwrap()]).expect_output();
        expect_problem(&client.order("db.internal", json!({})), 400, "accountDoesNotExist", "register again");
        client.account = None;
        expect_problem(&client.order("db.internal", json!({})), 400, "malformed", "register again");
        expect_problem(&client.post("new-account", &client.registration(credential)), 403, "unauthorized", "key ID");
    }
}

#[test]
fn a_namespaces_credential_survives_a_recovery_and_the_status_names_an_overdue_certificate() {
    let operator = Operator::new();
    let mut cluster = operator.form(1);
    cluster.carrack(&["namespace", "create", "shop"]).expect_output();
    let foreign = create_credential(&cluster, "web");
    let api = cluster.client();
    let put = |path, body| api.send("PUT", path, Some(&body)).unwrap().json();
    put("/v1/acl/policy?ns=shop", json!({ "Name": "admin", "Rules": "acl = \"write\"" }));
    let token = put("/v1/acl/token?ns=shop", json!({ "Policies": [{ "Name": "admin" }] }));
    let as_admin = |arguments: &[&str]| {
        let arguments = [&["acme", "credential"], arguments, &["--format", "json"]].concat();
        cluster.any().carrack(tokens::secret(&token), &arguments)
    };

    let credential = as_admin(&["create", "cart"]).expect_json();
    assert!(credential["Warnings"][0].as_str().unwrap().contains("no DNS name"), "{credential}");
    assert_eq!(as_admin(&["list"]).expect_json().as_array().unwrap().len(), 1);
    assert!(as_admin(&["create", "default/web"]).output_or_reason().unwrap_err().contains("acl:write"));
    assert!(as_admin(&["delete", foreign["KeyID"].as_str().unwrap()]).output_or_reason().is_err());

    let names = ["service", "names", "shop/cart", "--dns", "cart.internal", "--common-name", "cart_user"];
    cluster.carrack(&names).expect_output();
    let client = registered(&cluster, &credential);

    let backup = operator.save(&cluster, "acme.snap");
    recover(&mut cluster, &operator, &backup, "new");
    let mut recovered = registered(&cluster, &credential);
    (recovered.key, recovered.account) = (client.key, client.account);

    // With its backdating, this certificate is overdue after 48 s at the latest.
    let end = (OffsetDateTime::now_utc() + Duration::from_secs(60)).format(&Rfc3339).unwrap();
    let (_, facts) = leaf(&recovered.obtain("cart.internal", &CsrKey::generate(), json!({ "notAfter": end })));
    wait_for_problem(&cluster, "acme_certificate_overdue", &facts.serial.to_string());

    recovered.obtain("cart.internal", &CsrKey::generate(), json!({}));
    assert!(!problems(&cluster).contains("ACME"));

    assert!(facts.has_empty_subject());
    for (requested, expected) in [("cart_user", Ok(true)), ("cart.internal", Ok(false)), ("postgres", Err(400))] {
        let mut parameters = rcgen::CertificateParams::new(["cart.internal".into()]).unwrap();
        parameters.distinguished_name.push(rcgen::DnType::CommonName, requested);
        let csr = parameters.serialize_request(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let order = recovered.order("cart.internal", json!({})).json();
        let finalized = recovered.post(order["finalize"].as_str().unwrap(), &json!({ "csr": encode(csr.der()) }));
        let chain = finalized.json()["certificate"].as_str().map(|url| recovered.post(url, &Value::Null).body);
        let subject = chain.map(|chain| common_name(&leaf(&chain).1.subject)).ok_or(finalized.status);
        assert_eq!(subject, expected.map(|has_name| has_name.then(|| requested.into())), "{}", finalized.body);
    }
}

#[test]
fn a_server_without_an_issuer_finalizes_through_another_while_the_primary_is_down() {
    let mut primary = Cluster::form(1);
    primary.carrack(&["service", "names", "web", "--dns", NAME]).expect_output();
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let create = |secondary: &Cluster| {
        secondary.carrack(&["acme", "credential", "create", "web", "--format", "json"]).expect_json()
    };
    wait::until("the name to be replicated", || wait::holds(create(&secondary)["Warnings"].is_null(), String::new));

    primary.kill_all();
    secondary.start_joining("late");
    secondary.wait_until_voting("late");

    let mut client = AcmeClient::new(&secondary.servers[1..]);
    client.register(&create(&secondary));
    assert!(leaf(&client.obtain(NAME, &CsrKey::generate(), json!({}))).1.uris[0].ends_with("/dc/dc2/svc/web"));
}
