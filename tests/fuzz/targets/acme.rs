//! Fuzzes the parts of an ACME request: the flattened JWS, its JWK, an account binding and the CSR.

#![no_main]

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::{
    spiffe::{Identity, Name, SpiffeId},
    x509::VerifiedCsr,
};
use carrack_base::jwt::flattened::{FlattenedJws, parse_key};
use carrack_fuzz::{accepted, trust_domain};
use libfuzzer_sys::fuzz_target;
use serde_json::{Value, json};

fuzz_target!(|input: &[u8]| {
    let name = |text| Name::parse("name", text).expect("the name is valid");
    let id = SpiffeId::service(trust_domain(), name("dc1"), name("web"));
    let ordered = ["web.internal".parse().expect("the name is valid")].into();
    if let Some(csr) = accepted(VerifiedCsr::verify_for_order(input, &id, &ordered)) {
        assert_eq!(*csr.identity(), Identity::Spiffe(id));
    }

    // The input is tried as a whole request, and as the protected header of one.
    let whole = serde_json::from_slice(input).unwrap_or(Value::Null);
    let signature = URL_SAFE_NO_PAD.encode([7; 64]);
    let as_header = json!({ "protected": URL_SAFE_NO_PAD.encode(input), "payload": "e30", "signature": signature });
    for jws in [whole, as_header].iter().filter_map(|value| accepted(FlattenedJws::parse(value))) {
        assert!(accepted(jws.verify_mac(&[9; 32])).is_none(), "a binding without a valid MAC was accepted");
        let Some(key) = accepted(jws.embedded_key()) else { continue };
        let stored = serde_json::from_str(&key.0).expect("the canonical key is not JSON");
        assert_eq!(parse_key(&stored).as_ref(), Ok(&key), "one key has two canonical forms");
        accepted(jws.verify(&key));
    }
});
