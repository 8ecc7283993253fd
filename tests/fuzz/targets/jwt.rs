//! Fuzzes login JWTs. The input is tried as a complete token, and as a header line and claims that the fuzz target
//! signs with a trusted key.

#![no_main]

use std::sync::LazyLock;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::{key::Signer, x509::pem};
use carrack_base::jwt::svid;
use carrack_fuzz::{NOW, TestSigner, accepted};
use carrack_integrations::auth::jwt::parsing::verify_token;
use libfuzzer_sys::fuzz_target;
use serde_json::{Value, json};

static SIGNER: LazyLock<TestSigner> = LazyLock::new(TestSigner::fixed);
static CONFIG: LazyLock<Value> = LazyLock::new(|| {
    let config = json!({
        "JWTValidationPubKeys": [pem::encode("PUBLIC KEY", &SIGNER.public_key().spki)],
        "JWTSupportedAlgs": ["EdDSA", "ES256", "RS256"],
        "BoundIssuer": "https://issuer.example.org",
        "BoundAudiences": ["carrack"],
        "ClaimMappings": { "sub": "subject", "/pod/name": "pod" },
        "ListClaimMappings": { "groups": "groups" },
    });

    let token = sign(br#"{"alg":"EdDSA"}"#, carrack_fuzz::LOGIN_CLAIMS.as_bytes());
    verify_token(config.clone(), &token, NOW).expect("the seed token was rejected, so fuzzing cannot reach the claims");
    config
});

fuzz_target!(|input: &[u8]| {
    let Some(newline) = input.iter().position(|byte| *byte == b'\n') else {
        let token = String::from_utf8_lossy(input);
        accepted(svid::trust_domain(&token));
        // The seed tokens are signed with keys that this auth method does not trust, so no raw input may verify.
        assert!(verify_token(CONFIG.clone(), &token, NOW).is_err(), "a token without a valid signature was accepted");
        return;
    };

    let header = &input[..newline];
    let claims = &input[newline + 1..];
    if accepted(verify_token(CONFIG.clone(), &sign(header, claims), NOW)).is_some() {
        let header: Value = serde_json::from_slice(header).expect("a header that is not JSON was accepted");
        let claims: Value = serde_json::from_slice(claims).expect("claims that are not JSON were accepted");
        assert_eq!(header["alg"], "EdDSA");
        assert_eq!(claims["iss"], CONFIG["BoundIssuer"]);
        let audiences = claims["aud"].as_array().map_or(std::slice::from_ref(&claims["aud"]), Vec::as_slice);
        assert!(audiences.contains(&json!("carrack")));
        // One hour exceeds the sum of the default leeways for a JWT's expiry and clock skew.
        let an_hour_ago = (NOW.seconds() - 3600) as f64;
        assert!(claims["exp"].as_f64().is_none_or(|expiry| expiry > an_hour_ago));
    }
});

fn sign(header: &[u8], claims: &[u8]) -> String {
    let message = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
    let signature = SIGNER.sign(message.as_bytes()).expect("failed to sign the token");
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
}
