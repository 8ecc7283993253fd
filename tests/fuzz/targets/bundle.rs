//! SPIFFE trust bundles. Accepted roots survive a round trip, and no accepted key verifies a forged JWT-SVID.

#![no_main]

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_fuzz::{NOW, accepted};
use carrack_host::jwt::{document, svid};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    let Some(bundle) = accepted(document::read(text)) else { return };
    if !bundle.roots.is_empty() {
        let written = document::write(&bundle.roots, [], 1).to_string();
        assert_eq!(document::read(&written).map(|again| again.roots), Ok(bundle.roots));
    }
    for key in &bundle.keys {
        for (algorithm, signature_bytes) in [("ES256", 64), ("ES384", 96), ("RS256", 256), ("PS256", 256)] {
            let header = format!(r#"{{"alg":"{algorithm}"}}"#);
            let claims = r#"{"sub":"spiffe://example.org/web","aud":"db","exp":4000000000}"#;
            let parts = [header.as_bytes(), claims.as_bytes(), &vec![1; signature_bytes]];
            let token = parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
            assert!(svid::verify(&token, key, "db", NOW).is_err());
        }
    }
});
