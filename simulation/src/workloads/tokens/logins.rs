//! Tests tokens that were created by a login. They must authorize nothing after their auth method is deleted, which
//! `no_issue_after_delete` checks.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use rand::RngExt;
use serde_json::json;
use tokio::time::sleep;

use super::{
    Worker,
    roles::{request_leaf, write},
};
use crate::{
    client::Client,
    coverage::CoveragePoint,
    invariants::observations::{ClientEvent, Observation},
};

/// The seed of the identity provider's signing key. It is fixed, so that the JWTs are the same whenever a run is
/// replayed.
const PROVIDER_KEY_SEED: [u8; 32] = [7; 32];

/// Creates an auth method and a binding rule, logs in, deletes the method, and then uses the login's token again.
pub(super) async fn run_case(worker: &mut Worker, holder: &mut Client, number: u32) {
    let service = format!("login-{}-{number}", worker.host);
    let provider_key =
        Ed25519KeyPair::from_seed_unchecked(&PROVIDER_KEY_SEED).expect("failed to derive the identity provider's key");
    let public = URL_SAFE_NO_PAD.encode(provider_key.public_key());
    let keys = json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": public }] }).to_string();

    worker.client.set_token(worker.shared.operator_token());
    let config = json!({ "JWTValidationPubKeys": [keys], "ClaimMappings": { "sub": "service" } });
    let method = json!({ "Name": service, "Type": "jwt", "MaxTokenTTL": "1h", "Config": config });
    if write(worker, "PUT", "/v1/acl/auth-method", Some(method)).await.is_none() {
        return;
    }
    let rule = json!({ "AuthMethod": service, "BindType": "service", "BindName": "${value.service}" });
    write(worker, "PUT", "/v1/acl/binding-rule", Some(rule)).await;

    // The validity period is wide enough for any simulated clock skew.
    let claims = json!({ "sub": service, "nbf": 1, "exp": 32_503_680_000_u64 }).to_string();
    let signed = [r#"{"alg":"EdDSA"}"#, &claims].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let signature = URL_SAFE_NO_PAD.encode(provider_key.sign(signed.as_bytes()));
    let login = json!({ "AuthMethod": service, "BearerToken": format!("{signed}.{signature}") });
    if let Some(token) = write(worker, "POST", "/v1/acl/login", Some(login)).await
        && let Some(secret) = token["SecretID"].as_str()
    {
        worker.shared.observe(Observation::Client(ClientEvent::secret("the token of a login", secret)));
        holder.set_token(Some(secret.to_owned()));
        request_leaf(worker, holder, &service).await;

        if write(worker, "DELETE", &format!("/v1/acl/auth-method/{service}"), None).await.is_some() {
            worker.shared.mark(CoveragePoint::AuthMethodDeleted);
        }
        request_leaf(worker, holder, &service).await;
    }

    sleep(worker.shared.scenario.think * worker.random.random_range(0..4)).await;
}
