//! Leaf, issuer and server CSRs. PEM and DER give the same result, and x509-parser finds the same key.

#![no_main]

use carrack_authority::{
    key::Der,
    x509::{CsrLimits, VerifiedCsr, VerifiedIssuerCsr, VerifiedServerCsr, pem},
};
use carrack_fuzz::accepted;
use libfuzzer_sys::fuzz_target;
use x509_parser::prelude::{FromDer, X509CertificationRequest};

fuzz_target!(|input: &[u8]| {
    let limits = CsrLimits::default();
    let leaf = accepted(VerifiedCsr::verify(input, &limits));
    let text = pem::encode(pem::CERTIFICATE_REQUEST, &Der::from(input));
    assert_eq!(accepted(VerifiedCsr::verify_pem(&text, &limits)), leaf);

    let keys = [
        leaf.map(|csr| csr.public_key().clone()),
        accepted(VerifiedIssuerCsr::verify(input, &limits)).map(|csr| csr.public_key().clone()),
        accepted(VerifiedServerCsr::verify(input, &limits)).map(|csr| csr.public_key().clone()),
    ];
    let keys: Vec<_> = keys.into_iter().flatten().collect();
    assert!(keys.len() <= 1, "one CSR was accepted for two kinds of certificate");

    // The CLI passes CSR files to x509-parser without verifying them first.
    if let (Ok((_, reference)), [key]) = (X509CertificationRequest::from_der(input), &keys[..]) {
        assert_eq!(key.spki.as_bytes(), reference.certification_request_info.subject_pki.raw);
    }
});
