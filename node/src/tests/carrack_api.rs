//! Tests of the `/v1/carrack` routes, decoded with the CLI's types.

use carrack_api::http::Listener;
use carrack_authority::{
    key::KeyKind,
    spiffe::{Identity, Name, SpiffeId},
    x509::{CertificateFacts, RequestedName, build_csr, pem},
};
use carrack_server::enroll::join_token::JoinTokenText;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::datacenter::Datacenter;

fn typed<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn csr(datacenter: &Datacenter, service: &str) -> String {
    let context = datacenter.server.context();
    let name = |text| Name::parse("name", text).unwrap();
    let id = SpiffeId::service(context.identity.trust_domain.clone(), name("dc1"), name(service));

    let key = context.issuance.key_factory.generate(KeyKind::EcP256).unwrap();
    let signer = context.issuance.key_factory.signer(&key).unwrap();
    let csr = build_csr(&*signer, &RequestedName::Leaf(&Identity::Spiffe(id))).unwrap();
    pem::encode(pem::CERTIFICATE_REQUEST, &csr)
}

#[tokio::test(flavor = "multi_thread")]
async fn status_reports_cluster_and_ca_health() {
    let datacenter = Datacenter::begin().await;
    let response = datacenter.get("/v1/carrack/status").managed().ok().await;
    let status: carrack_client::status::StatusResponse = typed(response.clone());
    assert_eq!((status.datacenter.as_str(), status.trust_domain.as_str()), ("dc1", "test.carrack"));
    assert_eq!((status.role.as_str(), status.leader.unwrap().node_name.as_str()), ("leader", "a"));
    assert!(status.clock_ready && !status.halted && status.problems.is_empty(), "{response}");
    assert!(status.applied_index > 0 && status.committed_index >= status.applied_index, "{response}");

    let ca = status.ca.unwrap();
    assert!(ca.initialized && ca.last_error.is_none());
    assert_eq!((ca.roots[0].phase.as_str(), ca.issuers[0].phase.as_str()), ("active", "live"));
    assert_eq!(Some(&ca.roots[0].id), ca.active_root_id.as_ref());

    let fields: Vec<&str> = response.as_object().unwrap().keys().map(String::as_str).collect();
    let expected = [
        "AppliedIndex",
        "Bundle",
        "Ca",
        "Causes",
        "ClockReady",
        "ClusterId",
        "CommittedIndex",
        "CurrentLeaves",
        "Datacenter",
        "FeatureLevel",
        "Halted",
        "IssuanceCount",
        "IssuanceHead",
        "IssuanceLive",
        "LastLogIndex",
        "Leader",
        "LogTime",
        "Members",
        "NodeId",
        "NodeName",
        "ProblemDetails",
        "Problems",
        "Role",
        "Secondary",
        "SnapshotIndex",
        "SnapshotTransfers",
        "Term",
        "TrustDomain",
        "Upgrade",
    ];
    assert_eq!(fields, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_are_listed_and_the_last_cannot_be_removed() {
    let datacenter = Datacenter::begin().await;
    let members: Vec<carrack_client::status::MemberEntry> =
        typed(datacenter.get("/v1/carrack/members").managed().ok().await);
    let [member] = members.as_slice() else { panic!("{members:?}") };
    assert_eq!((member.node_name.as_str(), member.role.as_str(), member.voter), ("a", "leader", true));
    assert_eq!((member.reachable, member.replication_lag), (Some(true), Some(0)));
    assert!(member.certificate_expiry.is_some());

    let refused = datacenter.delete("/v1/carrack/members/a").managed().expect(400).await;
    assert!(refused.text.contains("last server"), "{}", refused.text);
    datacenter.delete("/v1/carrack/members/1").managed().expect(400).await;
    datacenter.delete("/v1/carrack/members/99").managed().expect(404).await;
    datacenter.delete("/v1/carrack/members/absent").managed().expect(404).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn consul_endpoints_report_leader_peers_and_raft_configuration() {
    let datacenter = Datacenter::begin().await;
    let leader = datacenter.get("/v1/status/leader").ok().await;
    assert_eq!(datacenter.get("/v1/status/peers").ok().await, json!([leader]));

    let configuration = datacenter.get("/v1/operator/raft/configuration").managed().ok().await;
    let server = &configuration["Servers"][0];
    assert_eq!((&server["Node"], &server["Leader"], &server["Voter"]), (&json!("a"), &json!(true), &json!(true)));
    assert_eq!((&server["Address"], &server["ID"]), (&leader, &json!("1")));
}

#[tokio::test(flavor = "multi_thread")]
async fn join_token_contains_the_node_name_and_addresses() {
    let datacenter = Datacenter::begin().await;
    let path = "/v1/carrack/join-token";
    let created = datacenter.put(path).managed().json(&json!({ "NodeName": "b", "TTL": "30m" })).expect(200).await;
    assert_eq!(created.header("cache-control"), "no-store");
    let created: carrack_client::cluster::JoinToken = typed(created.json());
    let token: JoinTokenText = created.token.expose().parse().unwrap();
    assert_eq!((token.node_name.as_str(), created.node_name.as_str(), token.addresses.len()), ("b", "b", 1));
    assert_eq!(created.command.expose(), format!("carrack server --join {}", created.token.expose()));

    for body in
        [json!({}), json!({ "NodeName": "b c" }), json!({ "NodeName": "c", "TTL": "9999h" }), json!({ "Node": "c" })]
    {
        datacenter.put(path).managed().json(&body).expect(400).await;
    }
    datacenter.put(path).managed().json(&json!({ "NodeName": "a" })).expect(409).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn csr_is_signed_only_for_a_token_with_service_write() {
    let datacenter = Datacenter::begin().await;
    let (secret, accessor) = datacenter.service_token("web").await;
    let body = json!({ "Csr": csr(&datacenter, "web"), "Slot": "one", "TTL": "2h" });
    let path = "/v1/carrack/sign";
    let remote = Some("10.0.0.7:9");

    let signed = datacenter.put(path).token(&secret).from(remote, Listener::Https).json(&body).ok().await;
    assert!(!signed.to_string().contains("PRIVATE KEY"));
    let signed: carrack_client::ca::SignedCertificate = typed(signed);
    assert_eq!(signed.spiffe_id, "spiffe://test.carrack/ns/default/dc/dc1/svc/web");

    let leaf = pem::decode_one(&signed.cert_pem, pem::CERTIFICATE, 16_384).unwrap();
    let leaf = CertificateFacts::read(leaf.as_bytes()).unwrap();
    assert_eq!(signed.serial_number, leaf.serial.to_string());
    assert!(leaf.not_after.since(leaf.not_before).as_secs() <= 2 * 3600 + 60);
    assert_eq!(pem::decode_certificates(&signed.chain_pem).unwrap().len(), 1);
    assert_eq!(datacenter.get("/v1/connect/ca/roots?pem=1").expect(200).await.text, signed.roots_pem);

    let other = json!({ "Csr": csr(&datacenter, "api") });
    let refused = datacenter.put(path).token(&secret).json(&other).expect(403).await;
    let message =
        format!("Permission denied: token with AccessorID '{accessor}' lacks permission 'service:write' on \"api\"");
    assert_eq!(refused.text, message);

    for body in
        [json!({}), json!({ "Csr": "no pem" }), json!({ "Csr": signed.cert_pem }), json!({ "Csr": "a", "Sans": [] })]
    {
        datacenter.put(path).token(&secret).json(&body).expect(400).await;
    }
    datacenter.put(path).json(&body).expect(403).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_issuance_log_is_read_page_by_page_and_followed() {
    let datacenter = Datacenter::begin().await;
    let (secret, accessor) = datacenter.service_token("web").await;
    let sign = || async {
        let body = json!({ "Csr": csr(&datacenter, "web") });
        datacenter.put("/v1/carrack/sign").token(&secret).json(&body).ok().await
    };
    let mut serials = Vec::new();
    for _ in 0..3 {
        serials.push(sign().await["SerialNumber"].clone());
    }

    let response = datacenter.get("/v1/carrack/issuance?limit=2").managed().expect(200).await;
    let page: carrack_client::ca::IssuanceLogPage<serde_json::Value> = typed(response.json());
    assert_eq!((page.length, page.records.len()), (3, 2));
    let record = &page.records[0];
    assert_eq!((&record["Sequence"], &record["Serial"]), (&json!(1), &serials[0]));
    assert_eq!(record["Grant"], format!("token {accessor}"));

    let expected = [
        "CertificateDigest",
        "Deadline",
        "Grant",
        "Hash",
        "Holder",
        "Identity",
        "Index",
        "Issuer",
        "NotAfter",
        "NotBefore",
        "PublicKeyDigest",
        "RecordedAt",
        "Sequence",
        "Serial",
    ];
    let fields: Vec<&str> = record.as_object().unwrap().keys().map(String::as_str).collect();
    assert_eq!(fields, expected);
    let typed_record: carrack_client::ca::IssuanceEntry = typed(record.clone());
    assert_eq!(typed_record.sequence, 1);

    // A lagging reader gets the next page immediately, even if the index has not changed.
    let path = format!("/v1/carrack/issuance?after=2&index={}&wait=50s", response.index());
    let page: carrack_client::ca::IssuanceLogPage<serde_json::Value> =
        typed(datacenter.get(&path).managed().ok().await);
    assert_eq!((&page.records[0]["Serial"], &page.records[0]["Hash"]), (&serials[2], &json!(page.head)));

    let path = format!("/v1/carrack/issuance?after=3&index={}&wait=50s", response.index());
    let blocked = datacenter.get(&path).managed().ok();
    let next = async {
        datacenter.until(|datacenter| datacenter.server.context().replica.status().watchers > 0).await;
        sign().await["SerialNumber"].clone()
    };
    let (page, serial) = tokio::join!(blocked, next);
    assert_eq!(page["Records"][0]["Serial"], serial);
    datacenter.get("/v1/carrack/issuance?after=x").managed().expect(400).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn monitoring_needs_no_token_and_has_its_own_listener() {
    let datacenter = Datacenter::begin().await;
    let remote = Some("10.0.0.7:9");
    for path in ["/livez", "/readyz", "/metrics"] {
        datacenter.get(path).from(remote, Listener::Monitoring).expect(200).await;
        datacenter.get(path).expect(200).await;
    }

    let metrics = datacenter.get("/metrics").expect(200).await;
    assert!(metrics.header("content-type").starts_with("application/openmetrics-text"));
    assert!(metrics.text.contains("carrack_issuances_total"), "{}", metrics.text);

    let plain = datacenter.get("/metrics").header("accept", "text/plain;version=0.0.4").expect(200).await;
    assert_eq!(plain.header("content-type"), "text/plain; version=0.0.4; charset=utf-8");
    assert!(plain.text.contains("# TYPE carrack_issuances_total counter\n") && !plain.text.contains("# EOF"));
    datacenter.get("/v1/connect/ca/roots").from(remote, Listener::Monitoring).expect(404).await;
}
