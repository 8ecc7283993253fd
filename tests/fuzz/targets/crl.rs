//! A CRL that carrack relays must be readable by other parsers. The target signs the input, as a compromised issuer
//! could.

#![no_main]

use std::sync::LazyLock;

use carrack_authority::{
    key::Signer,
    x509::{CertificateFacts, crl::CrlContents, der},
};
use carrack_fuzz::{TestSigner, accepted, fixed_ca};
use libfuzzer_sys::fuzz_target;
use x509_parser::{prelude::FromDer, revocation_list::CertificateRevocationList};

const ED25519: &[u8] = &[0x30, 5, 6, 3, 0x2b, 0x65, 0x70];
static CA: LazyLock<(CertificateFacts, TestSigner)> = LazyLock::new(fixed_ca);

fuzz_target!(|input: &[u8]| {
    let (ca, signer) = &*CA;
    accepted(CrlContents::read_signed_by(input, ca));

    let signature = der::write(3, &[&[0], &signer.sign(input).expect("failed to sign")]);
    let crl = der::write(0x30, &[input, ED25519, &signature]);
    if let Some(contents) = accepted(CrlContents::read_signed_by(&crl, ca)) {
        let (_, parsed) = CertificateRevocationList::from_der(&crl).expect("x509-parser rejects the CRL");
        assert_eq!(parsed.iter_revoked_certificates().count(), contents.entries.len());
        assert_eq!(parsed.crl_number(), Some(&contents.number.into()));
    }
});
