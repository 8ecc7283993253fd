//! The bundle and the CA configuration.

use std::time::Duration;

use carrack_authority::x509::{CertificateFacts, pem};
use serde_json::json;
use tokio::time::Instant;

use super::datacenter::Datacenter;

#[tokio::test(flavor = "multi_thread")]
async fn configuration_and_token_self_support_blocking_queries() {
    const WAIT: Duration = Duration::from_millis(300);
    let datacenter = Datacenter::begin().await;
    for path in ["/v1/connect/ca/configuration", "/v1/acl/token/self"] {
        let index = datacenter.get(path).managed().expect(200).await.index();
        let started_at = Instant::now();
        let same = datacenter.get(&format!("{path}?index={index}&wait=300ms")).managed().expect(200).await;
        assert_eq!(same.index(), index, "{path}");
        assert!(started_at.elapsed() >= WAIT, "{path}: {:?}", started_at.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn roots_are_public_and_have_consuls_form() {
    let datacenter = Datacenter::begin().await;
    let response = datacenter.get("/v1/connect/ca/roots").expect(200).await;
    assert_eq!(response.header("x-consul-knownleader"), "true");
    assert_eq!(response.header("x-consul-effective-consistency"), "leader");
    assert_eq!(response.header("x-consul-default-acl-policy"), "deny");
    assert!(response.index() > 1);

    let as_agent = datacenter.get("/v1/agent/connect/ca/roots").expect(200).await;
    assert_eq!((as_agent.header("x-consul-knownleader"), as_agent.header("x-cache")), ("true", "HIT"));
    assert!(as_agent.header("x-consul-lastcontact").parse::<u64>().is_ok());

    let roots = response.json();
    assert_eq!(roots["TrustDomain"], "test.carrack");
    let root = &roots["Roots"][0];
    assert_eq!(root["ID"], roots["ActiveRootID"]);
    assert_eq!(
        (&root["Active"], &root["PrivateKeyType"], &root["PrivateKeyBits"]),
        (&json!(true), &json!("ec"), &json!(256))
    );
    assert_eq!(root["IntermediateCerts"], json!(null));

    let certificate = pem::decode_one(root["RootCert"].as_str().unwrap(), pem::CERTIFICATE, 16_384).unwrap();
    let facts = CertificateFacts::read(certificate.as_bytes()).unwrap();
    assert_eq!(root["SerialNumber"], json!(facts.serial.low_64_bits()));

    let fields: Vec<&str> = root.as_object().unwrap().keys().map(String::as_str).collect();
    let expected = [
        "Active",
        "CreateIndex",
        "ExternalTrustDomain",
        "ID",
        "IntermediateCerts",
        "ModifyIndex",
        "Name",
        "NotAfter",
        "NotBefore",
        "PrivateKeyBits",
        "PrivateKeyType",
        "RootCert",
        "SerialNumber",
        "SigningKeyID",
    ];
    assert_eq!(fields, expected);

    let pem_response = datacenter.get("/v1/connect/ca/roots?pem=true").expect(200).await;
    assert_eq!(pem_response.header("content-type"), "application/pem-certificate-chain");
    assert_eq!(pem_response.text, root["RootCert"].as_str().unwrap());
    assert!(pem_response.text.ends_with("-----\n"));

    let from_agent = datacenter.get("/v1/agent/connect/ca/roots").expect(200).await;
    assert_eq!((from_agent.json(), from_agent.header("x-cache")), (roots, "HIT"));
    let pretty = datacenter.get("/v1/connect/ca/roots?pretty").expect(200).await;
    assert!(pretty.text.starts_with("{\n    \"ActiveRootID\""), "{}", pretty.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn consistency_mode_is_reported_and_conflicts_are_rejected() {
    let datacenter = Datacenter::begin().await;
    for (query, expected) in
        [("stale", "stale"), ("consistent", "consistent"), ("max_stale=10s", "stale"), ("leader", "leader")]
    {
        let response = datacenter.get(&format!("/v1/connect/ca/roots?{query}")).expect(200).await;
        assert_eq!(response.header("x-consul-effective-consistency"), expected, "{query}");
        assert_eq!(response.header("x-consul-knownleader"), "true", "{query}");
    }

    let refused = datacenter.get("/v1/connect/ca/roots?stale&consistent").expect(400).await;
    refused.assert_error("bad_request", "?consistent");

    let elsewhere = datacenter.get("/v1/connect/ca/roots?dc=other").expect(500).await;
    elsewhere.assert_error("no_path_to_datacenter", "No path to datacenter `other`");
    assert!(elsewhere.text.contains("dc1"), "{}", elsewhere.text);
    let agent_route = datacenter.get("/v1/agent/connect/ca/roots?dc=other").expect(400).await;
    assert!(agent_route.text.contains("`other`"), "{}", agent_route.text);
    datacenter.get("/v1/connect/ca/roots?index=x").expect(400).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn configuration_updates_are_validated_and_applied() {
    let datacenter = Datacenter::begin().await;
    let path = "/v1/connect/ca/configuration";
    let before = datacenter.get(path).managed().expect(200).await;
    assert!(!before.text.contains("PrivateKey\""), "{}", before.text);

    let mut configuration = before.json();
    configuration["Config"]["LeafCertTTL"] = json!("48h");
    let changed = datacenter.put(path).managed().json(&configuration).expect(200).await;
    assert_eq!(changed.text, "");
    let after = datacenter.get(path).managed().expect(200).await;
    assert_eq!(after.json()["Config"]["LeafCertTTL"], "48h");
    assert!(after.index() > before.index());

    configuration["Config"]["LeafCertTTL"] = json!("5m");
    let refused = datacenter.put(path).managed().json(&configuration).expect(400).await;
    assert!(refused.text.starts_with("leaf cert TTL must be greater or equal than 1h0m0s"), "{}", refused.text);

    configuration["Config"] = json!({ "LeafCertTTTL": "48h" });
    let refused = datacenter.put(path).managed().json(&configuration).expect(400).await;
    assert_eq!(refused.header("x-carrack-error-code"), "unknown_field");
    assert_eq!(datacenter.get(path).managed().ok().await["Config"]["LeafCertTTL"], "48h");
}

#[tokio::test(flavor = "multi_thread")]
async fn configuration_update_with_a_stale_modify_index_is_rejected() {
    let datacenter = Datacenter::begin().await;
    let path = "/v1/connect/ca/configuration";
    let mut configuration = datacenter.get(path).managed().ok().await;
    configuration["Config"]["LeafCertTTL"] = json!("48h");
    datacenter.put(path).managed().json(&configuration).expect(200).await;

    configuration["Config"]["LeafCertTTL"] = json!("24h");
    let refused = datacenter.put(path).managed().json(&configuration).expect(409).await;
    assert_eq!((refused.code(), refused.reason()), ("conflict", "revision_mismatch"));
    assert_eq!(datacenter.get(path).managed().ok().await["Config"]["LeafCertTTL"], "48h");

    configuration["ModifyIndex"] = datacenter.get(path).managed().ok().await["ModifyIndex"].clone();
    datacenter.put(path).managed().json(&configuration).expect(200).await;

    configuration["Config"]["LeafCertTTL"] = json!("36h");
    configuration["ModifyIndex"] = json!(0);
    datacenter.put(path).managed().json(&configuration).expect(200).await;

    configuration["ModifyIndex"] = json!("soon");
    let refused = datacenter.put(path).managed().json(&configuration).expect(400).await;
    assert!(refused.text.contains("`ModifyIndex`"), "{}", refused.text);
    assert_eq!(datacenter.get(path).managed().ok().await["Config"]["LeafCertTTL"], "36h");
}

#[tokio::test(flavor = "multi_thread")]
async fn blocking_query_returns_only_on_timeout_or_a_change_to_its_table() {
    let datacenter = Datacenter::begin().await;
    let index = datacenter.get("/v1/acl/policies").managed().expect(200).await.index();

    let started_at = Instant::now();
    let waited = datacenter.get(&format!("/v1/acl/policies?index={index}&wait=200ms")).managed().expect(200).await;
    assert_eq!(waited.index(), index);
    assert!(started_at.elapsed() >= Duration::from_millis(200));

    let path = format!("/v1/acl/policies?index={index}&wait=60s");
    let blocked = datacenter.get(&path).managed().expect(200);
    let change = async {
        datacenter.until(|datacenter| datacenter.server.context().replica.status().watchers > 0).await;
        // A change to another table must not wake the query.
        datacenter.put("/v1/carrack/halt").managed().json(&json!({ "Halted": true })).ok().await;
        let policy = json!({ "Name": "new", "Rules": "operator = \"read\"" });
        datacenter.put("/v1/acl/policy").managed().json(&policy).ok().await;
    };

    let (response, ()) = tokio::join!(blocked, change);
    assert!(response.index() > index);
    assert!(response.text.contains("\"new\""));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_knows_every_key_of_the_configuration() {
    let datacenter = Datacenter::begin().await;
    let body = json!({ "Provider": "consul", "Config": { "LeafTTL": "72h" } });
    let refusal = datacenter.put("/v1/connect/ca/configuration").managed().json(&body).expect(400).await.text;
    let known = refusal.trim().split_once("valid fields are ").unwrap().1;
    assert!(known.split(", ").all(crate::cli::is_ca_config_key), "{known}");
}
