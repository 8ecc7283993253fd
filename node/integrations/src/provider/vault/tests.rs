//! Tests of the Vault provider against a fake with one root, whose canned responses match Vault 1.21.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use axum::{Router, body::Bytes, extract::Request, http::StatusCode, response::IntoResponse};
use carrack_authority::key::KeyKind;
use carrack_base::{keys::aws_lc::AwsLcKeyFactory, system::SystemEntropy};
use carrack_ports::NamedThreads;
use serde_json::{Value, json};

use super::{settings::Login, transit::TransitWrapper, *};
use crate::{
    key_wrapping::KeyWrapper,
    provider::{
        Adoption,
        testing::{DAY, Fixture, NOW},
    },
};

const PERMISSIONS: [&str; 4] =
    ["issuers", "issuer/default/json", "issuer/default/sign-intermediate", "issuer/default/sign-self-issued"];

/// The configuration of the fake Vault.
#[derive(Clone, Default)]
struct Fake {
    /// The root's certificate; empty: nothing is mounted.
    certificate: String,
    has_no_key: bool,
    /// The permissions of the token `weak`. The token `good` has all, and other tokens are invalid.
    permissions: Vec<&'static str>,
}

impl Fake {
    fn respond(&self, path: &str, token: &str, body: &Value) -> (u16, Value) {
        let error = |status, text: &str| (status, json!({ "errors": [text] }));
        if !path.starts_with("/v1/roots/issuer/") && !["good", "weak"].contains(&token) {
            return error(403, "2 errors occurred:\n\t* permission denied\n\t* invalid token\n\n");
        }

        match path {
            "/v1/auth/token/lookup-self" => (200, json!({ "data": { "ttl": 0 } })),
            "/v1/sys/capabilities-self" => {
                let has = |path: &str| {
                    token == "good" || self.permissions.iter().any(|permitted| path == format!("roots/{permitted}"))
                };
                let granted = |path: &Value| {
                    let path = path.as_str().unwrap();
                    (path.to_owned(), json!(if has(path) { ["list", "read", "update"].as_slice() } else { &["deny"] }))
                };
                (200, Value::Object(body["paths"].as_array().unwrap().iter().map(granted).collect()))
            }
            _ if self.certificate.is_empty() => {
                error(404, "no handler for route \"roots/issuer/default/json\". route entry not found.")
            }
            "/v1/roots/issuers?list=true" => {
                let key_info = json!({ "one": { "key_id": if self.has_no_key { "" } else { "k" } } });
                (200, json!({ "data": { "keys": ["one"], "key_info": key_info } }))
            }
            "/v1/roots/issuer/default/json" | "/v1/roots/issuer/one/json" => {
                (200, json!({ "data": { "certificate": self.certificate, "issuer_id": "one", "issuer_name": "" } }))
            }
            _ => error(500, "unable to find PKI issuer for reference"),
        }
    }

    /// Starts the fake on the test's runtime, and returns a provider that uses `token`.
    async fn provider(self, token: &str) -> VaultProvider {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());

        let handler = move |request: Request| {
            let fake = self.clone();
            async move {
                assert!(["GET", "POST"].contains(&request.method().as_str()), "{}", request.method());
                let path = request.uri().to_string();
                let token = request.headers().get("x-vault-token").map(|token| token.to_str().unwrap().to_owned());
                let body: Bytes = axum::body::to_bytes(request.into_body(), 1 << 20).await.unwrap();
                let body = serde_json::from_slice(&body).unwrap_or_default();
                let (status, response) = fake.respond(&path, &token.unwrap_or_default(), &body);
                (StatusCode::from_u16(status).unwrap(), response.to_string()).into_response()
            }
        };
        tokio::spawn(async move { axum::serve(listener, Router::new().fallback(handler)).await });

        let login = Login::Token(token.to_owned().into());
        let settings = VaultSettings { address, root_path: "roots".into(), login, ..VaultSettings::default() };
        let key_factory = Arc::new(AwsLcKeyFactory);
        let entropy = Arc::new(SystemEntropy);
        VaultProvider::new(
            "vault",
            settings,
            &ExternalProviderPorts { key_factory, entropy, workers: Arc::new(NamedThreads) },
        )
    }
}

async fn root() -> (Fixture, Root, Fake) {
    let fixture = Fixture::new();
    let root = fixture.root(KeyKind::EcP256, DAY * 3650).await;
    let certificate = pem::encode(pem::CERTIFICATE, &root.material.certificate);
    (fixture, root, Fake { certificate, ..Fake::default() })
}

#[tokio::test]
async fn unknown_or_read_only_token_fails_the_health_check() {
    let (_, root, fake) = root().await;
    let good = fake.clone().provider("good").await;
    assert_eq!(good.check_health(Some(&root)).await.unwrap(), ProviderCheck::default());

    for provider in
        [fake.clone().provider("wrong").await, Fake { has_no_key: true, ..fake.clone() }.provider("wrong").await]
    {
        let refused = provider.check_health(Some(&root)).await.unwrap_err().to_string();
        assert!(refused.contains("rejected the credentials") && !refused.contains("policy"), "{refused}");
    }

    let read_only = Fake { permissions: PERMISSIONS[..2].to_vec(), ..fake }.provider("weak").await;
    for refused in [read_only.check_health(Some(&root)).await.map(drop), read_only.check_cross_signing(&root).await] {
        let refused = refused.unwrap_err().to_string();
        assert!(refused.contains("may not update roots/issuer/+/sign-intermediate"), "{refused}");
        let (_, policy) = refused.split_once("nothing more:\n").unwrap();
        assert!(policy.lines().all(|line| line.starts_with("path \"") && line.ends_with("] }")), "{policy}");
    }
}

#[tokio::test]
async fn issuer_without_a_key_is_rejected() {
    let (fixture, root, fake) = root().await;
    let request = fixture.request(KeyKind::EcP256, DAY * 3650);

    let keyless = Fake { has_no_key: true, ..fake.clone() }.provider("good").await;
    let refused = keyless.check_next_root(&request).await.unwrap_err().to_string();
    assert!(refused.contains("is a certificate without its key"), "{refused}");
    assert!(!keyless.holds_key(&root).await.unwrap());

    let with_key = fake.provider("good").await;
    assert!(with_key.holds_key(&root).await.unwrap());
    assert!(with_key.check_next_root(&request).await.unwrap().starts_with("the root `"));
}

#[tokio::test]
async fn missing_mount_requires_permission_to_mount() {
    let request = Fixture::new().request(KeyKind::EcP256, DAY * 3650);
    let permissions = [&PERMISSIONS[..], &["root/generate/internal"]].concat();
    let refused = Fake { permissions, ..Fake::default() }.provider("weak").await.check_next_root(&request).await;
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("may not update sys/mounts/roots (which mounts the engine); "), "{refused}");
    assert!(refused.contains("path \"sys/mounts/roots\" { capabilities = [\"update\"] }\n"), "{refused}");

    assert!(
        Fake::default()
            .provider("good")
            .await
            .check_next_root(&request)
            .await
            .unwrap()
            .starts_with("a new root that is generated")
    );
}

#[tokio::test]
async fn the_default_issuer_is_adopted_only_if_it_is_newer_than_the_active_root() {
    let (fixture, root, fake) = root().await;
    let provider = fake.provider("good").await;
    for (active_since, is_adopted) in
        [(root.material.not_before.minus(DAY), true), (root.material.not_before, false), (NOW, false)]
    {
        // The trust bundle does not contain the default issuer, as after pruning.
        let mut request = fixture.request(KeyKind::EcP256, DAY * 3650);
        let other = fixture.root(KeyKind::EcP256, DAY * 3650).await.material;
        request.history.active = Some(NewRoot { provider: "vault".into(), not_before: active_since, ..other });

        let next = provider.check_next_root(&request).await.unwrap();
        assert_eq!(next.starts_with("the root `"), is_adopted, "{next}");
        request.history.adoption = Adoption::Required;
        assert_eq!(provider.check_next_root(&request).await.is_ok(), is_adopted);
    }
}

#[tokio::test]
async fn an_unusable_default_issuer_does_not_block_an_automatic_rotation() {
    let (fixture, _, fake) = root().await;
    let mut request = fixture.request(KeyKind::EcP256, DAY * 3650);
    request.history.adoption = Adoption::Optional;
    let keyless = Fake { has_no_key: true, ..fake }.provider("good").await;
    assert!(keyless.check_next_root(&request).await.unwrap().starts_with("a new root that is generated"));
}

#[tokio::test]
async fn the_provider_and_the_wrapping_key_send_each_rejected_secret_id_once() {
    let logins = Arc::new(AtomicUsize::new(0));
    let counter = logins.clone();
    let reject = move |_: Bytes| {
        counter.fetch_add(1, Ordering::Relaxed);
        async { (StatusCode::BAD_REQUEST, r#"{"errors": ["invalid role or secret ID"]}"#) }
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, Router::new().fallback(reject)).await });

    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().display().to_string();
    let key = format!("vault:Address={address},KeyName=k,AuthMethod=approle,RoleIDFile={path},SecretIDFile={path}");
    let wrapper = TransitWrapper::new(&key.parse().unwrap()).unwrap();

    let parameters = ["role_id_file_path", "secret_id_file_path"].map(|name| (name.into(), path.clone().into()));
    let login = Login::Method { kind: "approle".into(), mount: "approle".into(), parameters: parameters.into() };
    let settings = VaultSettings { address, root_path: "roots".into(), login, ..VaultSettings::default() };
    let ports = ExternalProviderPorts {
        key_factory: Arc::new(AwsLcKeyFactory),
        entropy: Arc::new(SystemEntropy),
        workers: Arc::new(NamedThreads),
    };
    let provider = VaultProvider::new("vault", settings, &ports);

    for secret_id in ["stale", "changed"] {
        std::fs::write(&path, secret_id).unwrap();
        for _ in 0..5 {
            assert!(wrapper.wrap(b"data key").await.is_err());
            assert!(provider.check_health(None).await.is_err());
        }
        assert_eq!(logins.swap(0, Ordering::Relaxed), 2, "{secret_id}");
    }
}
