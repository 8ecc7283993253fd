//! Requests with a suspicious address succeed, and their responses say how the address is read.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_client::header::WARNINGS;
use serde_json::json;

use super::datacenter::Datacenter;

const EXPECTED: &str = "`0x7f.1` is read as 127.0.0.1";

#[tokio::test(flavor = "multi_thread")]
async fn responses_warn_about_suspicious_addresses() {
    let datacenter = Datacenter::begin().await;

    // The server connects to some of the URLs. A bound socket that does not listen refuses those connections.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = format!("0x7f.1:{}", socket.local_addr().unwrap().port());
    let url = format!("https://{address}");

    let endpoint = json!({ "URL": url });
    let response = datacenter.put("/v1/carrack/bundles/partner.example").managed().json(&endpoint).expect(200).await;
    assert!(response.header(WARNINGS).contains(EXPECTED));

    let parts = [r#"{"alg":"RS256"}"#, r#"{"sub":"system:serviceaccount:a:b"}"#, "signature"];
    let reviewer_token = parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    for (kind, config) in [
        ("jwt", json!({ "jwks_url": url })),
        ("jwt", json!({ "OIDCDiscoveryURL": url })),
        ("kubernetes", json!({ "Host": address, "ServiceAccountJWT": reviewer_token })),
    ] {
        let body = json!({ "Name": kind, "Type": kind, "Config": config });
        let response = datacenter.put("/v1/acl/auth-method").managed().json(&body).expect(200).await;
        assert!(response.text.contains(EXPECTED), "{}", response.text);
    }
}
