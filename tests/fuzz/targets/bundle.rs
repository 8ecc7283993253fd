//! SPIFFE trust bundles. Serializing and parsing an accepted bundle gives the same roots and keys, with no ignored
//! entries. No accepted key verifies a forged JWT-SVID.

#![no_main]

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_base::jwt::{document, svid};
use carrack_fuzz::{NOW, accepted};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    for read in [document::read_fetched, document::read_supplied] {
        let Some(bundle) = accepted(read(text)) else { continue };
        let stored = document::read_fetched(&bundle.to_json().to_string());
        assert_eq!(stored.ok(), Some(document::Bundle { ignored: Vec::new(), ..bundle.clone() }));

        for (algorithm, signature_bytes) in [("ES256", 64), ("ES384", 96), ("RS256", 256), ("PS256", 256)] {
            let header = format!(r#"{{"alg":"{algorithm}"}}"#);
            let claims = r#"{"sub":"spiffe://example.org/web","aud":"db","exp":4000000000}"#;
            let parts = [header.as_bytes(), claims.as_bytes(), &vec![1; signature_bytes]];
            let token = parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
            assert!(svid::verify(&token, &bundle.keys, "db", NOW).is_err());
        }
    }
});
