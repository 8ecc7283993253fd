//! Tests of in-cluster configuration, token and CA files, and the advice on missing permissions.

use std::fs;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_base::jwt::platform_token::TOKEN_BYTES_MAX;

use super::{
    permissions::{REQUIRED_PERMISSIONS, missing_permissions_message},
    *,
};

/// `{"alg":"RS256"}`, claims, and something like a signature.
fn token_of(user: &str) -> String {
    let parts = [r#"{"alg":"RS256"}"#.to_owned(), format!(r#"{{"sub":"{user}"}}"#), "signed".into()];
    parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".")
}

#[tokio::test]
async fn in_cluster_credentials_are_reread_from_files() {
    let directory = tempfile::tempdir().unwrap();
    let pod = Pod::at(Some(("10.96.0.1", "443")), directory.path());
    assert_eq!(pod.url(), Ok("https://10.96.0.1:443".into()));
    assert_eq!(Pod::at(Some(("fd00::1", "443")), directory.path()).url(), Ok("https://[fd00::1]:443".into()));
    assert!(matches!(Pod::at(None, directory.path()).url(), Err(KubernetesError::Unavailable(_))));

    assert_eq!(pod.ca().await, Ok(None));
    assert!(matches!(pod.token().await, Err(KubernetesError::ReviewerToken(_))));

    fs::write(directory.path().join("ca.crt"), "of the cluster").unwrap();
    assert_eq!(pod.ca().await, Ok(Some("of the cluster".into())));
    for user in ["system:serviceaccount:carrack:server", "system:serviceaccount:carrack:renewed"] {
        fs::write(directory.path().join("token"), token_of(user) + "\n").unwrap();
        assert_eq!(subject(&pod.token().await.unwrap()).as_deref(), Some(user));
    }
}

#[tokio::test]
async fn token_file_without_a_jwt_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("server.key");
    for other in
        ["-----BEGIN PRIVATE KEY-----\nMHc\n-----END PRIVATE KEY-----\n", "", "a.b.c", &"a".repeat(TOKEN_BYTES_MAX + 1)]
    {
        fs::write(&path, other).unwrap();
        let refused = pod::read_token(&path).await.unwrap_err().to_string();
        assert!(refused.contains("does not contain a JWT") && !refused.contains("server.key"), "{refused}");
    }
}

#[test]
fn the_reason_for_a_refusal_is_shown_without_tokens() {
    let presented = token_of("pod");
    let reviewer = token_of("reviewer");
    let redact = |reason: &str| redact_reason(reason, [&presented, &reviewer]);

    let audiences = r#"[invalid bearer token, token audiences ["https://oidc.eks.eu-west-1.amazonaws.com/id/B7F3A9C1D5E2"] is invalid for the target audiences ["carrack"]]"#;
    assert_eq!(redact(audiences), audiences);
    let signature = presented.rsplit('.').next().unwrap();
    assert_eq!(redact(&format!("bad {presented}\n{reviewer}\u{202e}{signature}")), "bad <token> <token> <token>");
    assert_eq!(redact(&"x".repeat(10_000)).len(), REASON_CHARACTERS_MAX + "...".len());
}

#[test]
fn ca_is_accepted_as_pem_or_base64() {
    let pem = "-----BEGIN CERTIFICATE-----\nMHc=\n-----END CERTIFICATE-----";
    assert_eq!(decode_ca_pem(pem), pem);
    assert_eq!(decode_ca_pem(&base64::engine::general_purpose::STANDARD.encode(pem)), pem);
    assert_eq!(decode_ca_pem("nothing"), "nothing");
}

#[test]
fn missing_permissions_message_includes_a_manifest() {
    let text = missing_permissions_message(&REQUIRED_PERMISSIONS, &token_of("system:serviceaccount:carrack:server"));
    assert!(
        text.starts_with(
            "its service account lacks the cluster-wide permission to create tokenreviews and get serviceaccounts"
        ),
        "{text}"
    );
    assert!(text.ends_with("- kind: ServiceAccount\n  namespace: carrack\n  name: server\n"), "{text}");

    let text = missing_permissions_message(&REQUIRED_PERMISSIONS, &token_of("somebody\\nelse: true"));
    assert!(text.ends_with("  namespace: NAMESPACE\n  name: ACCOUNT\n"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn request_fails_as_busy_when_no_permit_is_available() {
    let key = rcgen::KeyPair::generate().unwrap();
    let ca = rcgen::CertificateParams::default().self_signed(&key).unwrap().pem();
    let remote = RemoteEndpoint { url: "https://localhost".into(), ca: Some(ca) };
    let server = ApiServer::new(
        &crate::auth::http_client::HttpsClientFactory,
        &remote,
        Arc::new(carrack_base::system::SystemEntropy),
    )
    .unwrap();

    let deadline = || Instant::now() + std::time::Duration::from_secs(10);
    let mut permits = Vec::new();
    for _ in 0..server::CONCURRENT_REQUESTS_MAX {
        permits.push(server.acquire_permit(deadline()).await.unwrap());
    }
    assert!(matches!(server.acquire_permit(deadline()).await, Err(KubernetesError::Busy)));

    let waiter = server.acquire_permit(deadline());
    permits.pop();
    assert!(waiter.await.is_ok());
}
