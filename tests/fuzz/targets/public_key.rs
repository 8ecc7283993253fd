//! Public keys as SubjectPublicKeyInfo and as PEM, and the private keys that operators import.

#![no_main]

use carrack_authority::{
    key::{Der, PublicKey},
    x509::{pem, public_key::KeyNumbers},
};
use carrack_base::{
    jwt::jwk,
    keys::{aws_lc::AwsLcKeyFactory, public, secret::KeyFactory},
};
use carrack_fuzz::accepted;
use libfuzzer_sys::fuzz_target;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};

fuzz_target!(|input: &[u8]| {
    if let Some(key) = accepted(PublicKey::from_spki(input)) {
        let (_, reference) = SubjectPublicKeyInfo::from_der(input).expect("x509-parser rejects an accepted key");
        assert_eq!(key.subject_public_key(), &*reference.subject_public_key.data);
        if let KeyNumbers::Ec { x, y } = key.numbers() {
            assert_eq!(x.len(), y.len());
        }
        assert_eq!(public::expect_public(&jwk::for_oidc(&key).to_string()), Ok(()));
    }

    let text = String::from_utf8_lossy(input);
    if accepted(public::expect_public(&text)).is_some() && !text.contains('"') {
        assert!(public::blocks(&text).all(|block| !block.starts_with("-----BEGIN PRIVATE KEY-----")));
    }

    for label in ["PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"] {
        let text = pem::encode(label, &Der::from(input));
        assert!(public::expect_public(&text).is_err());
        if let Some(key) = accepted(AwsLcKeyFactory.import(&text)) {
            let again = AwsLcKeyFactory.import(&key.to_pem()).expect("failed to import an exported key");
            assert_eq!(again.expose_pkcs8(), key.expose_pkcs8());
            accepted(AwsLcKeyFactory.signer(&key));
        }
    }
});
